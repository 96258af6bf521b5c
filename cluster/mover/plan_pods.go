package mover

import (
	"context"
	"iter"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podorigin"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

func collect[T any](rows iter.Seq2[table.Row[T], error]) (map[string]T, error) {
	all := map[string]T{}
	for row, err := range rows {
		if err != nil {
			return nil, err
		}
		all[row.Key] = row.Value
	}
	return all, nil
}

func (p *planner) readTables(ctx context.Context) (err error) {
	p.nodes, err = collect(p.Nodes.All(ctx))
	if err != nil {
		return err
	}

	p.claims, err = collect(p.Claims.All(ctx))
	if err != nil {
		return err
	}

	p.volumes, err = collect(p.PersistentVolumes.All(ctx))
	if err != nil {
		return err
	}

	p.classes, err = collect(p.StorageClasses.All(ctx))
	if err != nil {
		return err
	}

	for _, node := range p.nodes {
		if node.Status.RunsPods && node.Status.State.HasLease() {
			_ = p.placements.SetNode(node.ForScheduler()) // its row was validated
		}
	}

	return p.readPods(ctx)
}

func (p *planner) readPods(ctx context.Context) error {
	for row, err := range p.Pods.All(ctx) {
		if err != nil {
			return err
		}

		pod := &row.Value
		if pod.Finished() {
			continue
		}

		p.place(pod, pod.Status.Node)
		for _, key := range claimKeysOf(pod) {
			p.users[key] = append(p.users[key], pod)
		}
	}

	return nil
}

// checkPodsReturn fails if a transfer from a node would delete any of the pods for good.
func (s server) checkPodsReturn(ctx context.Context, pods []*workload.Pod, from string) error {
	evicted := slices.DeleteFunc(slices.Clone(pods), func(pod *workload.Pod) bool { return pod.Status.Node != from })
	lost, err := podorigin.FindLostByEviction(ctx, evicted, func(ctx context.Context, key string) (bool, error) {
		return podorigin.HasController(ctx, s.Store, key)
	})
	if err != nil || len(lost) == 0 {
		return err
	}

	slices.Sort(lost)
	return errorOf(ErrInUse, "nothing would replace the pods %s", strings.Join(lost, ", "))
}

func claimKeysOf(pod *workload.Pod) (keys []string) {
	for _, name := range pod.Claims {
		keys = append(keys, pod.Namespace+"/"+name)
	}
	return keys
}

// ownerOf returns the node that has the data of a claim, or "" unless this package can move that.
func (p *planner) ownerOf(key string) string {
	status := p.claims[key].Status
	switch v := p.volumes[status.Volume]; {
	case status.Deleting, p.claims[key].PodUID != "": // a pod that moves gets a new ephemeral claim
		return ""
	case isBuiltIn(v):
		return v.Node
	}

	return status.Node
}

func refOf(pod *workload.Pod) scheduler.PodRef {
	return scheduler.PodRef{Namespace: pod.Namespace, Name: pod.Name}
}

// place leaves out what only the cluster's own scheduler knows the meaning of.
func (p *planner) place(pod *workload.Pod, node string) {
	placed := pod.ForScheduler()
	placed.Node, placed.Terminating = node, false
	placed.Claims, placed.Gates = nil, nil
	placed.Gang, placed.Profile = "", ""
	if node != pod.Status.Node {
		placed.Share.Device = 0
	}

	_ = p.placements.SetPod(placed) // its row was validated
}

// placeGroup puts the group's pods on a node, as far as they fit there.
func (p *planner) placeGroup(g group, node cluster.NodeInfo) error {
	switch {
	case !node.Status.RunsPods:
		return errorOf(ErrNoTarget, "node %s runs no pods", node.Name)
	case node.IsDraining():
		return errorOf(ErrNoTarget, "node %s is being drained", node.Name)
	}

	for _, member := range g.parts {
		class := p.classes[p.claims[member.Claim].Status.Class]
		if !selects(class.Nodes, node) || !selects(p.volumes[member.Volume].Nodes, node) {
			return errorOf(ErrNoTarget, "the class or the volume of %s excludes node %s", member.Claim, node.Name)
		}
	}

	for _, pod := range g.pods {
		if why := p.describeMisfit(g, pod, node); why != "" {
			return errorOf(ErrNoTarget, "the pod %s could not run on %s: %s", pod.Key(), node.Name, why)
		}
		p.place(pod, node.Name)
	}

	return nil
}

func (p *planner) describeMisfit(g group, pod *workload.Pod, node cluster.NodeInfo) string {
	if objections := p.placements.ExplainNode(refOf(pod), node.Name); len(objections) > 0 {
		return objections[0].String()
	}
	if pod.Image != "" && node.Status.RefusesImages && p.nodes[g.from].Status.RunsImages {
		return "the node runs no images"
	}

	for _, key := range claimKeysOf(pod) {
		if slices.ContainsFunc(g.parts, func(member part) bool { return member.Claim == key }) {
			continue
		}

		status := p.claims[key].Status
		v := p.volumes[status.Volume]
		if owner := status.Node + v.Node; owner != "" && owner != node.Name || !selects(v.Nodes, node) {
			return "its claim " + key + " is out of reach there"
		}
	}

	return ""
}

func selects(terms []scheduler.NodeTerm, node cluster.NodeInfo) bool {
	return len(terms) == 0 || slices.ContainsFunc(terms, func(t scheduler.NodeTerm) bool {
		return t.Matches(node.Name, node.AllLabels())
	})
}
