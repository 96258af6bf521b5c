package glue

import (
	"fmt"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/taintkey"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/scheduler"
)

// SchedulerNodes turns a watch of members, such as Members.Watch, into the Nodes of the scheduler's loop. A node has
// its member's Labels and Taints, and the member's Resources as Allocatable.
//
// A node gets no new pods, and keeps those that it has, if its member
//   - is Cordoned, or has a taint that does not parse;
//   - has Conditions: DiskPressure becomes the taint node.kubernetes.io/disk-pressure:NoSchedule, and so on;
//   - is Suspect, or has Failed in a view that is Degraded or not Agreed: node.kubernetes.io/unreachable:NoSchedule.
//
// A Draining member has the taint node.kubernetes.io/unschedulable:NoExecute, so the loop evicts its pods as fast as
// its Budgets allow.
//
// Any other member that is down is missing from the watch, and the loop evicts its pods after LostAfter. Keep LostAfter
// above ten probe intervals, which an observer that is cut off needs to notice that nobody agrees. The last member that
// is up has nobody to agree with, and so keeps the pods of a failed member in place until Members.Forget.
//
// Gossip cannot tell a dead machine from a partitioned one, so an evicted pod may still run.
func SchedulerNodes(members clusterparts.Watch[membership.Member]) clusterparts.Watch[scheduler.Node] {
	if members == nil {
		return nil // which its consumer refuses
	}
	return clusterparts.Map(members, toSchedulerNode)
}

func toSchedulerNode(m membership.Member) (scheduler.Node, bool) {
	isInDoubt := m.State == membership.Failed && (m.Degraded || !m.Agreed)
	if !m.State.Up() && !isInDoubt {
		return scheduler.Node{}, false
	}

	node := scheduler.Node{
		Name:          m.Name,
		Labels:        maps.Clone(m.Attributes.Labels),
		Allocatable:   maps.Clone(m.Attributes.Resources),
		Unschedulable: m.Attributes.Cordoned || m.Attributes.Draining,
	}

	for i, text := range m.Attributes.Taints {
		taint, err := scheduler.ParseTaint(text)
		if err != nil { // the member meant to keep some pods away
			node.Unschedulable = true
			node.Unread = append(node.Unread, fmt.Sprintf("Attributes.Taints[%d]", i))
			continue
		}
		node.Taints = append(node.Taints, taint)
	}

	for _, condition := range slices.Sorted(maps.Keys(m.Attributes.Conditions)) {
		addConditionTaint(&node, condition, scheduler.NoSchedule)
	}
	if m.State != membership.Alive {
		addConditionTaint(&node, "Unreachable", scheduler.NoSchedule)
	}
	if m.Attributes.Draining {
		addConditionTaint(&node, "Unschedulable", scheduler.NoExecute)
	}

	return node, true
}

// addConditionTaint adds no taint twice, which would make the node invalid.
func addConditionTaint(node *scheduler.Node, condition string, effect scheduler.Effect) {
	key := taintkey.OfCondition(condition)
	isSame := func(t scheduler.Taint) bool { return t.Key == key && t.Effect == effect }
	if !slices.ContainsFunc(node.Taints, isSame) {
		node.Taints = append(node.Taints, scheduler.Taint{Key: key, Effect: effect})
	}
}

// NetworkNodes turns a watch of members, such as Members.Watch, into the nodes for the trackers of service and
// netpolicy. A node has its member's Labels and at least one address; the first is that of gossip. A member that has
// failed or stopped remains a node, since its pods may still serve. A member that has Left does not.
//
// Like Members.Watch, the watch is not synced while a member with seeds has met no other member.
func NetworkNodes(members clusterparts.Watch[membership.Member]) clusterparts.Watch[clusterparts.Node] {
	if members == nil {
		return nil // which its consumer refuses
	}
	return clusterparts.Map(members, toNetworkNode)
}

func toNetworkNode(m membership.Member) (clusterparts.Node, bool) {
	if m.State == membership.Left || !m.Addr.IsValid() {
		return clusterparts.Node{}, false
	}
	return clusterparts.Node{Name: m.Name, Labels: maps.Clone(m.Attributes.Labels), Addrs: m.Addrs()}, true
}
