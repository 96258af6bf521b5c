package ingress

import (
	"bytes"
	"encoding/json"
	"maps"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// snapshot is all that a gateway needs to serve the cluster's routes, and no more. A node saves its snapshot, and a
// server sends its snapshot to workers. A snapshot is immutable.
type snapshot struct{ rows rows }

// noGateway is the snapshot of a worker that is to run no gateway.
var noGateway = &snapshot{}

// rows are JSON values by key. Files and other nodes have them, so their keys and forms must not change.
type rows map[string]json.RawMessage

const (
	objectRows    = "object/"    // by kube.Key: an objectRow
	serviceRows   = "service/"   // by namespace/name: a serviceRow
	challengeRows = "challenge/" // by token: a challenge
	cookieKeyRow  = "cookie-key" // bytes; missing if the application has a key of its own
	boundaryRow   = "boundary"   // a kube.Boundary with the recorded owners; an earlier version has none

	secretRows = objectRows + "Secret/"
)

// minCookieKey is the length that package gateway requires.
const minCookieKey = 16

type objectRow struct {
	Manifest  json.RawMessage `json:"manifest"`
	LastValid json.RawMessage `json:"lastValid,omitempty"` // only if Manifest is invalid
}

type serviceRow struct {
	Service clusterparts.Service          `json:"service"`
	Slices  []*clusterparts.EndpointSlice `json:"slices,omitempty"` // the JSON of a service lacks them
}

// put leaves out a value that has no JSON. The values come from rows of the store, so there is none.
func (r rows) put(key string, value any) {
	if data, err := json.Marshal(value); err == nil {
		r[key] = data
	}
}

func (r rows) equal(other rows) bool {
	return maps.EqualFunc(r, other, func(a, b json.RawMessage) bool { return bytes.Equal(a, b) })
}

// changesSince returns the rows that are new or different, and the keys that are gone.
func (r rows) changesSince(old rows) (changed rows, deleted []string) {
	changed = rows{}
	for key, value := range r {
		if !bytes.Equal(old[key], value) {
			changed[key] = value
		}
	}

	for key := range old {
		if _, stays := r[key]; !stays {
			deleted = append(deleted, key)
		}
	}

	return changed, deleted
}

// cookieKey returns nil if there is no valid key.
func (r rows) cookieKey() (key []byte) {
	if json.Unmarshal(r[cookieKeyRow], &key) != nil || len(key) < minCookieKey {
		return nil
	}
	return key
}

// listServices returns the keys of the services, namespace/name.
func (r rows) listServices() (services []string) {
	for key := range r {
		if service, isService := strings.CutPrefix(key, serviceRows); isService {
			services = append(services, service)
		}
	}
	return services
}
