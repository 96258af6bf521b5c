package registry

import (
	"bytes"
	"context"
	"crypto/sha256"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

const wantedCopies = 3

// nodeSet has the cluster's nodes by name.
type nodeSet map[string]nodeInfo

type nodeInfo struct {
	state state.NodeState
	zone  string
}

// readNodes reads this node's replica, which is as new as the caller's last read.
func (r *Registry) readNodes(ctx context.Context) (nodeSet, error) {
	nodes := nodeSet{}
	for row, err := range r.node.Nodes.All(ctx, raftstore.Local()) {
		if err != nil {
			return nil, err
		}
		nodes[row.Key] = nodeInfo{row.Value.Status.State, row.Value.AllLabels()[clusterparts.LabelZone]}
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
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return s[name].state == "" || s[name].state == state.Lost })
}

// rank orders the nodes that are up as places for a blob: its holders, then one node of each further zone, then the rest. Within those
// it is by rendezvous hash, so that nodes that copy one blob at the same time choose the same.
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
	for _, name := range slices.SortedFunc(maps.Keys(weights), func(a, b string) int { return bytes.Compare(weights[a], weights[b]) }) {
		if zone := s[name].zone; zones[zone] {
			rest = append(rest, name)
		} else {
			zones[zone], ranked = true, append(ranked, name)
		}
	}
	return append(ranked, rest...)
}
