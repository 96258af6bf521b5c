package registry

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const wantedCopies = 3

// nodeSet has the cluster's servers by name. A worker keeps no blobs.
type nodeSet map[string]nodeInfo

type nodeInfo struct {
	state    state.NodeState
	zone     string
	isWorker bool
}

const serversIndex = "servers"

// serverCache finds the few servers among thousands of nodes. It is opened when it is first needed.
type serverCache struct {
	opening chans.Locks
	rows    any // a *table.Cache[nodeInfo], which each importer would compile again if it could reach it
}

func (c *serverCache) close() {
	if rows, isOpen := c.rows.(*table.Cache[nodeInfo]); isOpen {
		_ = rows.Close() // it never fails
	}
}

func (r *Registry) openServerCache(ctx context.Context) error {
	if r.servers.rows != nil {
		return nil
	}

	nodes := table.New(r.node.Store, r.node.Nodes.Prefix(), table.Index[nodeInfo]{
		Name: serversIndex,
		Keys: func(n nodeInfo) []string {
			if n.isWorker || n.state == "" {
				return nil
			}
			return []string{serversIndex}
		},
	})

	nodes.Codec.Decode = func(data []byte, n *nodeInfo) error {
		var row state.NodeInfo
		err := json.Unmarshal(data, &row)
		*n = nodeInfo{row.Status.State, row.AllLabels()[clusterparts.LabelZone], row.Status.Worker}
		return err
	}

	rows, err := table.OpenCache(ctx, nodes)
	if err != nil {
		return fmt.Errorf("reading the nodes: %w", err)
	}

	r.servers.rows = rows
	return nil
}

// readNodes is as new as the caller's last read. It must run within [Registry.call].
func (r *Registry) readNodes(ctx context.Context) (nodeSet, error) {
	if err := r.servers.opening.With(ctx, "", func() error { return r.openServerCache(ctx) }); err != nil {
		return nil, err
	}

	rows, nodes := r.servers.rows.(*table.Cache[nodeInfo]), nodeSet{}
	if err := rows.WaitRevision(ctx, r.node.Store.Revision()); err != nil {
		return nil, err
	}

	for _, row := range rows.By(serversIndex, serversIndex) {
		nodes[row.Key] = row.Value
	}

	return nodes, nil
}

func answers(s state.NodeState) bool { return s == state.Up || s == state.Starting }

func (s nodeSet) isUp(name string) bool { return answers(s[name].state) }

func (s nodeSet) names() []string { return slices.Sorted(maps.Keys(s)) }

// up returns those of the names that should answer.
func (s nodeSet) up(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !s.isUp(name) })
}

// keeping returns those of the names whose copies count: they are up, or expected back.
func (s nodeSet) keeping(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return s[name].state == "" || s[name].state == state.Lost
	})
}

// rank orders the nodes that are up as places for a blob: its holders, then one node of each further zone, then the
// rest. Within those it is by rendezvous hash, so that nodes that copy one blob at the same time choose the same.
func (s nodeSet) rank(id digest.Digest, holders []string) []string {
	ranked, zones, weights := s.up(holders), map[string]bool{}, map[string][]byte{}
	for _, name := range ranked {
		zones[s[name].zone] = true
	}

	for _, name := range s.up(s.names()) {
		if !slices.Contains(holders, name) {
			weights[name] = new(sha256.Sum256([]byte(id.String() + name)))[:]
		}
	}

	var rest []string
	for _, name := range slices.SortedFunc(maps.Keys(weights), func(a, b string) int {
		return bytes.Compare(weights[a], weights[b])
	}) {
		if zone := s[name].zone; zones[zone] {
			rest = append(rest, name)
		} else {
			zones[zone], ranked = true, append(ranked, name)
		}
	}

	return append(ranked, rest...)
}
