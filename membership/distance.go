package membership

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// RTT returns the round-trip time to a member. The result is a moving average of probes if the member answered a probe
// in the last five minutes, and otherwise an estimate as in Distance. ok is false if neither is known, and for this
// member itself. In a cluster of n members, each is probed once every n probe intervals.
func (m *Members) RTT(name string) (d time.Duration, ok bool) {
	x, ok := m.Member(name)
	if !ok {
		return 0, false
	}
	return m.inbox().estimateRTT(m.ownWireName(), wireName(name, x.Boot))
}

// Distance estimates the round-trip time between any two members from their network coordinates. Expect an error of 10
// %, more if routes take detours, and a few milliseconds between neighbours. If one of the two is this member, the
// result equals RTT.
//
// ok is false if a equals b, or if a coordinate is not known yet. A joining member knows all coordinates after about 15
// probe intervals, a cluster that starts all at once after about 100. Other members learn a new member's coordinate
// when they probe it.
func (m *Members) Distance(a, b string) (d time.Duration, ok bool) {
	x, okA := m.Member(a)
	y, okB := m.Member(b)
	if !okA || !okB {
		return 0, false
	}
	return m.inbox().estimateRTT(wireName(a, x.Boot), wireName(b, y.Boot))
}

// Nearest returns the n other live members with the lowest RTT, nearest first, or all of them if n < 0. Members with an
// unknown RTT come last, sorted by name.
func (m *Members) Nearest(n int) []Member {
	all := slices.DeleteFunc(m.All(), func(x Member) bool { return !x.State.Up() || x.Name == m.cfg.Name })
	far := map[string]time.Duration{}
	for _, x := range all {
		d, ok := m.inbox().estimateRTT(m.ownWireName(), wireName(x.Name, x.Boot))
		if !ok {
			d = math.MaxInt64
		}
		far[x.Name] = d
	}

	slices.SortStableFunc(all, func(a, b Member) int { return cmp.Compare(far[a.Name], far[b.Name]) })
	if n >= 0 {
		all = all[:min(n, len(all))]
	}

	return all
}

func (in *inbox) estimateRTT(a, b string) (time.Duration, bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.coordinates.estimateRTT(a, b)
}
