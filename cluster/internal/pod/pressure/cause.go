package pressure

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Pod is one that could be evicted.
type Pod struct {
	*workload.Pod
	Account *poddisk.Account    // what its eviction removes; nil before it has any files
	Usage   func() runner.Usage // as its runner measures it
}

func (p Pod) memory() int64    { return p.Usage().Memory }
func (p Pod) processes() int64 { return p.Usage().Processes }

type cause struct {
	pod       *workload.Pod
	why       string
	inPlaceOf *workload.Pod // the pod that is furthest beyond its request, if its priority has spared it
	claim     *track        // of the claim for which the pod goes, or nil
}

// IsCritical reports whether a pod has the priority of system-cluster-critical or of system-node-critical.
func IsCritical(p *workload.Pod) bool { return p.Priority >= 2_000_000_000 }

// excess is a pod that uses more than it has asked for.
type excess struct {
	*workload.Pod
	used, beyond int64
}

// goesBefore is a kubelet's order among such pods.
func (e *excess) goesBefore(other *excess) bool {
	if e.Priority != other.Priority {
		return e.Priority < other.Priority
	}
	return e.beyond > other.beyond
}

// findVictim returns a critical pod only if no other can go, the shortage is severe, and the critical pods have enough
// beyond their requests to end it.
func (s *shortage) findVictim(
	pods []Pod, resource string, use func(Pod) int64, explain func(used int64) string,
) *cause {
	var ordinary, critical []Pod
	var ofCritical int64
	for _, p := range pods {
		if IsCritical(p.Pod) {
			critical = append(critical, p)
			ofCritical += max(use(p)-p.Requests[resource], 0)
		} else {
			ordinary = append(ordinary, p)
		}
	}

	found := s.findFirst(ordinary, resource, use, explain)
	if found != nil || !s.isSevere() || s.free+ofCritical < s.least {
		return found
	}

	return s.findFirst(critical, resource, use, explain)
}

// findFirst follows a kubelet's order. A pod whose eviction would hardly help is left alone: the cause may be
// another program of the machine. For that reason all stay, while half of the room is left, if they could not end the
// shortage together.
//
// The pod that is furthest beyond its request is the cause. Others go in its place only if that can end the shortage,
// and only until it takes the room that they have freed.
func (s *shortage) findFirst(
	pods []Pod, resource string, use func(Pod) int64, explain func(used int64) string,
) *cause {
	var all []*excess
	var largest *excess
	var freeable, freeableBefore int64
	for _, p := range pods {
		e := &excess{Pod: p.Pod, used: use(p)}
		e.beyond = e.used - p.Requests[resource]
		if e.beyond <= s.trifle() {
			continue
		}

		all, freeable = append(all, e), freeable+e.used
		if largest == nil || e.beyond > largest.beyond {
			largest = e
		}
	}

	if largest == nil || !s.isSevere() && s.free+freeable < s.least {
		return nil
	}

	first := largest
	for _, e := range all {
		if e.goesBefore(largest) {
			freeableBefore += e.used
		}
		if e.goesBefore(first) {
			first = e
		}
	}

	spared := map[placement]int64{placementOf(largest.Pod): largest.used}
	for _, p := range pods {
		if used, ok := s.spared[placementOf(p.Pod)]; ok {
			spared[placementOf(p.Pod)] = used
		}
	}

	s.spared = spared
	if s.free+freeableBefore < s.least || largest.used-spared[placementOf(largest.Pod)] > s.trifle() {
		first = largest
	}

	found := &cause{pod: first.Pod, why: explain(first.used)}
	if first != largest {
		found.inPlaceOf = largest.Pod
	}

	return found
}

// trifle is an amount that makes no difference to a shortage.
func (s *shortage) trifle() int64 { return s.least / 16 }

func (m *Monitor) findMemoryCause(_ context.Context, pods []Pod) *cause {
	return m.memory.findCauseByUse(pods, "memory", Pod.memory,
		func(used int64) string { return "it used " + formatBytes(used) + " of memory" })
}
