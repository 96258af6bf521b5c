package mover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/mover/internal/filetree"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// planner decides where claims go, and changes nothing. Its decisions count for its later ones.
type planner struct {
	server

	nodes   map[string]cluster.NodeInfo
	claims  map[string]workload.Claim
	volumes map[string]workload.PersistentVolume
	classes map[string]workload.StorageClass
	users   map[string][]*workload.Pod // by claim

	// placements is the scheduler's view without claims, which would tie each pod to the node that it is to leave.
	placements *scheduler.State
	taken      map[string]filetree.Usage // by node
}

// group is claims of one node that go to the same node, and the pods that use them.
type group struct {
	from  string
	parts []part
	pods  []*workload.Pod
}

func (s server) newPlanner(ctx context.Context) (*planner, error) {
	placements, err := scheduler.New(scheduler.Config{})
	if err != nil {
		return nil, err
	}

	p := &planner{
		server:     s,
		users:      map[string][]*workload.Pod{},
		placements: placements,
		taken:      map[string]filetree.Usage{},
	}

	if err := p.readTables(ctx); err != nil {
		return nil, fmt.Errorf("reading the cluster's state: %w", err)
	}

	return p, nil
}

// groupAround returns the claims with the given keys, and all claims of their node that share a pod with those. A pod
// whose claims are on two nodes could run on neither.
func (p *planner) groupAround(ctx context.Context, from string, keys ...string) (group, error) {
	g := group{from: from}
	for i := 0; i < len(keys); i++ {
		for _, pod := range p.users[keys[i]] {
			if slices.Contains(g.pods, pod) {
				continue
			}

			g.pods = append(g.pods, pod)
			for _, key := range claimKeysOf(pod) {
				if p.ownerOf(key) == from && from != "" && !slices.Contains(keys, key) {
					keys = append(keys, key)
				}
			}
		}
	}

	for _, key := range slices.Sorted(slices.Values(keys)) {
		located, node, err := p.locate(ctx, key)
		if errors.Is(err, errUnbound) && from == "" {
			err = nil
		}
		if err == nil && node != from {
			err = errorOf(raftstore.ErrConflict, "it has moved meanwhile")
		}
		if err != nil {
			return g, fmt.Errorf("claim %s: %w", key, err)
		}

		g.parts = append(g.parts, located)
	}

	return g, nil
}

// groupAll returns all claims of a node. Those without a pod stay together, since a later pod may need several.
func (p *planner) groupAll(ctx context.Context, from string) (groups []group, _ error) {
	var seeds [][]string
	var unused []string
	for _, key := range slices.Sorted(maps.Keys(p.claims)) {
		switch {
		case p.ownerOf(key) != from:
		case len(p.users[key]) == 0:
			unused = append(unused, key)
		default:
			seeds = append(seeds, []string{key})
		}
	}

	if len(unused) > 0 {
		seeds = append(seeds, unused)
	}

	isGrouped := map[string]bool{}
	for _, keys := range seeds {
		if isGrouped[keys[0]] {
			continue
		}

		g, err := p.groupAround(ctx, from, keys...)
		if err != nil {
			return nil, err
		}

		for _, member := range g.parts {
			isGrouped[member.Claim] = true
		}
		groups = append(groups, g)
	}

	return groups, nil
}

// planMove returns a transfer that has yet to be stored. to is "" if any node will do.
func (p *planner) planMove(ctx context.Context, g group, to string) (record, error) {
	if err := p.checkUp(g.from); err != nil {
		return record{}, err
	}

	for i, member := range g.parts {
		if p.claims[member.Claim].PodUID != "" {
			return record{}, errorOf(ErrNoTarget, "the claim %s is ephemeral, and ends with a move", member.Claim)
		}

		a, err := p.askNode(ctx, g.from, request{Op: opMeasure, Place: member.Place})
		if err != nil {
			return record{}, fmt.Errorf("claim %s on %w", member.Claim, err)
		}

		const most = 1 << 50 // so that sums of a worker's figures cannot overflow
		g.parts[i].Usage = filetree.Usage{
			Bytes: min(max(a.Usage.Bytes, 0), most),
			Files: min(max(a.Usage.Files, 0), most),
		}
	}

	to, err := p.chooseTarget(ctx, g, to)
	return p.newRecord(KindMove, g.from, to, g.parts), err
}

func (p *planner) checkUp(name string) error {
	switch node, exists := p.nodes[name]; {
	case !exists:
		return errorOf(ErrUnavailable, "the cluster has no node %.63q", name)
	case node.Status.State != cluster.Up || node.Status.Cluster != p.Store.Stats().Cluster:
		return errorOf(ErrUnavailable, "node %s is not up", name)
	}
	return nil
}

// checkServers refuses a transfer that the next leader might not carry on. A server that is down cannot be asked.
func (p *planner) checkServers(ctx context.Context) error {
	for _, name := range slices.Sorted(maps.Keys(p.nodes)) {
		if status := p.nodes[name].Status; status.Worker || status.State != cluster.Up {
			continue
		}
		if _, err := p.askNode(ctx, name, request{Op: opHello}); err != nil {
			return err
		}
	}

	return nil
}

// chooseTarget returns the node that the scheduler likes best, of those that take the group and have room for it.
func (p *planner) chooseTarget(ctx context.Context, g group, wanted string) (string, error) {
	if wanted != "" {
		return wanted, p.tryTarget(ctx, g, wanted)
	}

	if len(g.pods) == 0 { // so that cordons and taints count
		g.pods = []*workload.Pod{{Namespace: "kube-system", Name: "next-pod-of-a-claim"}}
		p.place(g.pods[0], "")
	}

	const mostReasons = 3
	reasons := []string{"no other node can take the claim " + g.parts[0].Claim}
	for _, name := range p.rankNodes(g) {
		err := p.tryTarget(ctx, g, name)
		if err == nil || ctx.Err() != nil {
			return name, err
		}
		if len(reasons) <= mostReasons {
			reasons = append(reasons, err.Error())
		}
	}

	return "", errorOf(ErrNoTarget, "%s", strings.Join(reasons, "; "))
}

// rankNodes has the nodes that refuse the pod last, since they still have a reason to give.
func (p *planner) rankNodes(g group) (names []string) {
	isListed := map[string]bool{g.from: true}
	add := func(name string) {
		if !isListed[name] {
			isListed[name] = true
			names = append(names, name)
		}
	}

	for _, rating := range p.placements.Rank(refOf(g.pods[0]), len(p.nodes)) {
		add(rating.Node)
	}
	for _, name := range slices.Sorted(maps.Keys(p.nodes)) {
		add(name)
	}

	return names
}

// tryTarget counts the group's pods and bytes for the node, if it returns nil.
func (p *planner) tryTarget(ctx context.Context, g group, name string) error {
	if err := p.checkUp(name); err != nil {
		return err
	}

	need := p.taken[name]
	for _, member := range g.parts {
		need.Bytes += member.need().Bytes
		need.Files += member.need().Files
	}

	err := p.placeGroup(g, p.nodes[name])
	if err == nil {
		_, err = p.askNode(ctx, name, request{Op: opRoom, Place: g.parts[0].Place, Need: need})
	}

	if err != nil {
		for _, pod := range g.pods {
			p.place(pod, pod.Status.Node)
		}
		return err
	}

	p.taken[name] = need
	return nil
}
