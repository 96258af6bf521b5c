// Package api is the sandbox service. Its core keeps keys, pools, sandboxes and snapshots. Two sets of routes call the
// core: the files v1*.go serve ../API.md, and the files e2b*.go serve ../E2B.md. The package needs only a cluster.Node,
// so its tests run on cluster.Local, without root.
package api

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"net/http"
	"regexp"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// namespace has the pools and the pods of all keys.
const namespace = "sandboxes"

// Service keeps all its state in the cluster's store, so any number of them can work at once, on any servers.
type Service struct {
	// ListImages returns the images of the cluster's registry, with which the snapshots are compared after a restore.
	// Set it before the first call. Default: they are not compared.
	ListImages func(context.Context) ([]Image, error)

	node        *cluster.Node
	log         *slog.Logger
	keys        *table.Table[Key]
	locations   *table.Table[location] // by the IDs of sandboxes
	limiter     *limiter
	removeImage func(ctx context.Context, name string) error
}

// New returns the service of a server. removeImage removes a snapshot from the registry, if the snapshot is there.
func New(node *cluster.Node, removeImage func(ctx context.Context, name string) error) *Service {
	return &Service{
		node:        node,
		log:         node.Config().Logger,
		keys:        table.New[Key](node.Store, "/sandbox/keys/"),
		locations:   table.New[location](node.Store, "/sandbox/ids/"),
		limiter:     newLimiter(),
		removeImage: removeImage,
	}
}

// Handler returns the HTTP API, which also serves visitors of sandboxes' ports. Call [Service.Isolate] first.
// Handler also starts to encrypt the rows of earlier releases, and to keep the ports of revoked keys closed. Both end
// with the node at the latest.
func (s *Service) Handler(ports Ports) http.Handler {
	go s.sealAll()
	go s.keepRevokedPortsClosed()

	return s.withVisitors(ports, s.withE2B(ports, s.serveV1(ports)))
}

var validName = regexp.MustCompile(`^[a-z]([a-z0-9-]{0,30}[a-z0-9])?$`)

// validSnapshotName has the characters of E2B's names. The name is part of no pod, host or image.
var validSnapshotName = regexp.MustCompile(`^[a-z0-9_-]{1,64}$`)

func checkSnapshotName(field, name string) error {
	if !validSnapshotName.MatchString(name) {
		return invalid(field, "is %.70q; must be 1 to 64 lower-case letters, digits, hyphens and underscores", name)
	}
	return nil
}

// checkName is for the names of keys, pools and sandboxes.
func checkName(field, name string) error {
	if !validName.MatchString(name) {
		return invalid(field, "is %.40q; must be 1 to 32 lower-case letters, digits and inner hyphens, a letter first",
			name)
	}
	return nil
}

// randomName returns 26 letters and digits that nobody can guess.
func randomName() string { return strings.ToLower(rand.Text()) }

// newName makes up a valid name.
func newName() string { return "x" + randomName() }

// namesTx returns the keys of the rows with a prefix. The transaction is repeated if a row is added meanwhile.
func namesTx(tx *raftstore.Tx, prefix string) (names []string) {
	for row := range tx.Range(raftstore.Range{Prefix: prefix, KeysOnly: true}) {
		names = append(names, strings.TrimPrefix(row.Key, prefix))
	}
	return names
}

// values returns the values of all rows of a table.
func values[T any](ctx context.Context, t *table.Table[T]) ([]T, error) {
	all := []T{}
	for row, err := range t.All(ctx) {
		if err != nil {
			return nil, fmt.Errorf("reading %s: %w", t.Prefix(), err)
		}
		all = append(all, row.Value)
	}

	return all, nil
}
