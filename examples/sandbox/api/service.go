// Package api is the sandbox service: its keys and pools, and the HTTP API that ../README.md describes. It needs only a
// cluster.Node, so its tests run on cluster.Local, without root.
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
	node        *cluster.Node
	log         *slog.Logger
	keys        *table.Table[Key]
	removeImage func(ctx context.Context, name string) error
}

// New returns the service of a server. removeImage removes a snapshot from the registry, if the snapshot is there.
func New(node *cluster.Node, removeImage func(ctx context.Context, name string) error) *Service {
	return &Service{
		node:        node,
		log:         node.Config().Logger,
		keys:        table.New[Key](node.Store, "/sandbox/keys/"),
		removeImage: removeImage,
	}
}

// Handler returns the HTTP API. Call [Service.Isolate] first.
func (s *Service) Handler(ports Ports) http.Handler {
	const box = "/v1/sandboxes/{sandbox}"

	mux := http.NewServeMux()
	for pattern, handle := range map[string]handler{
		"GET /v1/pools":     listPools,
		"GET /v1/sandboxes": listSandboxes,

		"PUT " + box:              createSandbox,
		"GET " + box:              inSandbox(showSandbox),
		"DELETE " + box:           deleteSandbox,
		"PUT " + box + "/expiry":  inSandbox(moveExpiry),
		"POST " + box + "/pause":  inSandbox(pause),
		"POST " + box + "/resume": inSandbox(resume),

		"POST " + box + "/run":                 inSandbox(runCommand),
		"GET " + box + "/commands":             inSandbox(listCommands),
		"PUT " + box + "/commands/{id}":        inSandbox(startCommand),
		"GET " + box + "/commands/{id}/output": inSandbox(followCommand),
		"POST " + box + "/commands/{id}/kill":  inSandbox(killCommand),
		"DELETE " + box + "/commands/{id}":     inSandbox(removeCommand),

		"PUT " + box + "/files/{path...}":       inSandbox(writeFile),
		"GET " + box + "/files/{path...}":       inSandbox(readFile),
		"PUT " + box + "/directories/{path...}": inSandbox(copyIn),
		"GET " + box + "/directories/{path...}": inSandbox(copyOut),

		"PUT " + box + "/ports/{port}":    inSandbox(ports.expose),
		"DELETE " + box + "/ports/{port}": inSandbox(ports.unexpose),

		"GET /v1/snapshots":               listSnapshots,
		"PUT /v1/snapshots/{snapshot}":    createSnapshot,
		"DELETE /v1/snapshots/{snapshot}": deleteSnapshot,
	} {
		mux.HandleFunc(pattern, s.serve(handle))
	}

	return mux
}

var validName = regexp.MustCompile(`^[a-z]([a-z0-9-]{0,30}[a-z0-9])?$`)

// checkName is for the names of keys, pools, sandboxes and snapshots.
func checkName(field, name string) error {
	if !validName.MatchString(name) {
		return invalid(field, "is %.40q; must be 1 to 32 lower-case letters, digits and inner hyphens, a letter first",
			name)
	}
	return nil
}

// randomName returns 26 letters and digits that nobody can guess.
func randomName() string { return strings.ToLower(rand.Text()) }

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
