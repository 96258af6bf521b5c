package ingress

import (
	"maps"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// exporter is what a feeder keeps for making snapshots. The feeder's mu guards it.
type exporter struct {
	last     *snapshot                       // nil before the first
	isStale  bool                            // more than endpoints has changed since last
	inputs   map[string]bool                 // the objects that the routes or their statuses read, as of last
	services map[string]clusterparts.Service // all, with their endpoints
	changed  map[string]bool                 // the services of last that have changed since
}

func newExporter() exporter {
	return exporter{isStale: true, services: map[string]clusterparts.Service{}, changed: map[string]bool{}}
}

// mayRead reports whether the routes or their statuses may depend on the Secret, ConfigMap or Namespace with a key.
func (e *exporter) mayRead(key string) bool { return e.isStale || e.inputs[key] }

func (e *exporter) setService(s clusterparts.Service) {
	e.services[s.Key()] = s
	if e.last != nil && e.last.rows[serviceRows+s.Key()] != nil {
		e.changed[s.Key()] = true
	}
}

// deleteService leaves the row to the next sync, which makes all stale.
func (e *exporter) deleteService(key string) { delete(e.services, key) }

func (e *exporter) putService(into rows, key string) {
	if s, exists := e.services[key]; exists {
		into.put(serviceRows+key, serviceRow{Service: s, Slices: s.Slices})
	}
}

// export returns what the gateway serves, and the revision that it has reached. The snapshot is nil before the first
// sync, and is the same pointer for as long as nothing in it changes.
func (f *feeder) export() (*snapshot, uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()

	e := &f.exporter
	if !f.hasSynced || !e.isStale && len(e.changed) == 0 {
		return e.last, f.revision
	}

	var next rows
	if e.isStale {
		// It calls the application's hooks.
		err := retry.CatchPanic(func() (err error) {
			next, err = f.encodeRows()
			return err
		})
		if err != nil {
			f.log.Error("the routes cannot be saved, or sent to workers", "error", err)
			return e.last, f.revision
		}
	} else {
		next = maps.Clone(e.last.rows)
		for key := range e.changed {
			e.putService(next, key)
		}
	}

	e.isStale = false
	clear(e.changed)
	if e.last == nil || !next.equal(e.last.rows) {
		e.last = &snapshot{rows: next}
	}

	return e.last, f.revision
}

// noteInputs adds the Secrets that ACME is to fill, since the translation skips those of a refused host. It needs mu.
func (f *feeder) noteInputs(needed []string) {
	inputs := map[string]bool{}
	for _, key := range needed {
		inputs[key] = true
	}

	for _, s := range f.sources {
		if s.isServed() && asksForCertificates(s.lastValid) {
			for secret := range listSecretHosts(s.lastValid) {
				inputs["Secret/"+secret] = true
			}
		}
	}

	f.exporter.inputs = inputs
}

// encodeRows takes all routes, but only the other objects that these need. It needs mu.
func (f *feeder) encodeRows() (rows, error) {
	needed, err := kube.Dependencies(f.listObjects(), f.options)
	if err != nil {
		return nil, err
	}

	f.noteInputs(needed)

	if f.options.ExtendRoute != nil || f.options.ExtendSpec != nil { // these may lead to any service
		for key := range f.exporter.services {
			needed = append(needed, "Service/"+key)
		}
	}

	for _, class := range f.Classes {
		needed = append(needed, kube.Key("IngressClass", "", class))
	}

	all := rows{}
	for _, key := range needed {
		if service, isService := strings.CutPrefix(key, "Service/"); isService {
			f.exporter.putService(all, service)
		} else if manifest, err := f.materials[key].MarshalJSON(); err == nil { // otherwise it is missing
			all.put(objectRows+key, objectRow{Manifest: manifest})
		}
	}

	for key, s := range f.sources {
		row := objectRow{Manifest: s.manifest}
		if s.object.Err() != nil {
			row.LastValid, _ = s.lastValid.MarshalJSON() // nil if no version ever was valid
		}
		all.put(objectRows+key, row)
	}

	for token, c := range f.challenges {
		all.put(challengeRows+token, c)
	}

	all.put(boundaryRow, f.options.Boundary)
	if f.cookieKey != nil {
		all.put(cookieKeyRow, f.cookieKey)
	}

	return all, nil
}
