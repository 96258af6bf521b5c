package pressure

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/internal/poddisk"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Pod is one that could be evicted.
type Pod struct {
	*workload.Pod
	Account *poddisk.Account    // what its eviction removes; nil before it has any files
	Volumes map[string]string   // what it leaves
	Usage   func() runner.Usage // as its runner measures it
}

type cause struct {
	pod *workload.Pod
	why string
}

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

// findVictim returns the first in that order. A pod whose eviction would hardly help is left alone: the cause may be
// another program of the machine. For that reason all stay, while half of the room is left, if they could not end the
// shortage together.
//
// The pod that is furthest beyond its request is the cause. Others go in its place only if that can end the shortage,
// and only until it takes the room that they have freed.
func (s *shortage) findVictim(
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

	if largest == nil || s.free >= s.least/2 && s.free+freeable < s.least {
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

	return &cause{first.Pod, explain(first.used)}
}

// trifle is an amount that makes no difference to a shortage.
func (s *shortage) trifle() int64 { return s.least / 16 }

func (m *Monitor) findMemoryCause(_ context.Context, pods []Pod) *cause {
	return m.memory.findVictim(pods, "memory", func(p Pod) int64 { return p.Usage().Memory },
		func(used int64) string { return "it used " + formatBytes(used) + " of memory" })
}

// findGrowingClaims returns a pod only when half of the room is gone. Stopping it frees nothing, but keeps the rest; so
// priority does not count. On a full disk any growth does, since it comes out of the store's reserve.
func (m *Monitor) findGrowingClaims(ctx context.Context, pods []Pod) (found *cause) {
	before, largest := m.claimsAtFirst, m.disk.trifle()
	m.claimsAtFirst = map[string]int64{}
	if m.disk.free < m.disk.trifle() {
		largest = 0
	}

	for _, p := range pods {
		size := m.measureClaims(ctx, p)
		first, known := before[p.Key()]
		if !known {
			first = size
		}

		// A claim can fill the disk between two measurements. It was no larger before than all that was on the disk.
		first = min(first, size, m.usedBeforeShortage)
		m.claimsAtFirst[p.Key()] = first
		if size-first > largest && m.disk.free < m.disk.least/2 {
			largest, found = size-first, &cause{p.Pod, "its claims grew by another " + formatBytes(size-first)}
		}
	}

	return found
}
