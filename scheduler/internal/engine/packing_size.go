package engine

import (
	"cmp"
	"iter"
	"math"
	"math/bits"
	"slices"
)

const (
	largeRequestPrice = 8   // per unit of the request, once the demand for its nodes reaches their number
	largeRequestPower = 8   // keeps the nodes cheap until then
	demandDeviations  = 2.5 // the safety margin on a number of arrivals, in standard deviations

	maxLargeRequests  = 64 // the bits of a largeRequestSet
	maxUnseenRequests = 8

	anyNodeSet = -1
)

// sizePrices keeps nodes free for large requests, those that need most of a node. Like a node selector, such a request
// fits only some nodes, and these become expensive as they become scarce. Unlike a label, a node's size is lost to the
// first small pod, and large requests are too rare for their average to predict them. So the price follows an upper
// bound of the demand, and the largest idle nodes are priced even if no pod has needed them yet.
type sizePrices struct {
	requests []largeRequest
	fitting  []largeRequestSet // by slot
}

type largeRequest struct {
	workloadEntry
	rivals int // pods of the workload that fit only on nodes where this request fits, its own included
	nodes  int // on which it fits
	price  float32
}

// largeRequestSet has one bit for each element of sizePrices.requests.
type largeRequestSet uint64

func (s largeRequestSet) indexes() iter.Seq[int] {
	return func(yield func(int) bool) {
		for rest := uint64(s); rest != 0 && yield(bits.TrailingZeros64(rest)); rest &= rest - 1 {
		}
	}
}

// newSizePrices finds the large requests of the model's workload, and counts their supply and demand.
func newSizePrices(m *packingModel, nodes []packedNode) *sizePrices {
	all := append(unseenRequests(nodes), largeRequestsOf(m, nodes)...)
	s := &sizePrices{requests: all[:min(len(all), maxLargeRequests)], fitting: make([]largeRequestSet, len(nodes))}
	alsoFitting := slices.Repeat([]largeRequestSet{math.MaxUint64}, len(s.requests)) // on all nodes of each request
	for slot := range nodes {
		s.updateSupply(m, slot, &nodes[slot].free)
		for i := range s.fitting[slot].indexes() {
			alsoFitting[i] &= s.fitting[slot]
		}
	}

	for i, r := range s.requests {
		if r.nodes == 0 {
			alsoFitting[i] = 1 << i
		}
		for j := range alsoFitting[i].indexes() {
			s.requests[j].rivals += r.Count
		}
	}

	return s
}

// unseenRequests returns the largest requests that nodes without used devices could take.
func unseenRequests(nodes []packedNode) (unseen []largeRequest) {
	var idle []nodeRemainder
	for i := range nodes {
		if n := &nodes[i]; n.size.Devices > 0 && n.free.Devices == n.size.Devices {
			idle = append(idle, n.free)
		}
	}

	for len(idle) > 0 && len(unseen) < maxUnseenRequests {
		largest := slices.MaxFunc(idle, func(a, b nodeRemainder) int {
			return cmp.Or(cmp.Compare(a.Devices, b.Devices), cmp.Compare(a.CPU, b.CPU), cmp.Compare(a.Memory, b.Memory))
		})

		unseen = append(unseen, largeRequest{
			workloadEntry: workloadEntry{packingRequest: largest.nearlyWholeRequest()},
		})

		idle = slices.DeleteFunc(idle, func(f nodeRemainder) bool {
			d := f.nearlyWholeRequest()
			return largest.fitsRequest(&d)
		})
	}

	return unseen
}

// nearlyWholeRequest leaves 3 percent of CPU and memory, because machines of one kind differ a little.
func (f *nodeRemainder) nearlyWholeRequest() packingRequest {
	return packingRequest{
		CPU:     f.CPU - f.CPU/32,
		Memory:  f.Memory - f.Memory/32,
		Devices: f.Devices,
		NodeSet: anyNodeSet,
	}
}

// largeRequestsOf returns the requests for whole devices that fit only once on most of the nodes that are large enough,
// those with the most devices first.
func largeRequestsOf(m *packingModel, nodes []packedNode) (large []largeRequest) {
	sizes := map[nodeRemainder]int{}
	for i := range nodes {
		sizes[nodes[i].size]++
	}

	for _, p := range m.pods {
		if p.Devices == 0 {
			continue
		}

		once, several := 0, 0
		for size, n := range sizes {
			if copies := size.countCopies(&p.packingRequest); copies == 1 {
				once += n
			} else if copies > 1 {
				several += n
			}
		}

		if once > several {
			large = append(large, largeRequest{workloadEntry: p})
		}
	}

	slices.SortStableFunc(large, func(a, b largeRequest) int { return cmp.Compare(b.Devices, a.Devices) })
	return large
}

// updateSupply records the remainder of the node in a slot, which is zero if there is none.
func (s *sizePrices) updateSupply(m *packingModel, slot int, f *nodeRemainder) {
	for i := range s.fitting[slot].indexes() {
		s.requests[i].nodes--
	}

	s.fitting[slot] = 0
	for i := range s.requests {
		r := &s.requests[i]
		if f.fitsRequest(&r.packingRequest) &&
			(r.NodeSet == anyNodeSet || m.allowsNodeType(r.NodeSet, int(f.NodeType))) {
			s.fitting[slot] |= 1 << i
			r.nodes++
		}
	}
}

// updatePrices compares each request's nodes with the rivals that may arrive until all devices are allocated.
func (s *sizePrices) updatePrices(m *packingModel) {
	workloadsToCome := m.idleSupply() / max(m.requestedMilli, 1)
	for i := range s.requests {
		r := &s.requests[i]
		// One margin for how well the past shows the rate, and one for how the future varies at that rate.
		demand := poissonUpperBound(float64(poissonUpperBound(float64(r.rivals+1)) * workloadsToCome))
		scarcity := min(demand/float64(max(r.nodes, 1)), 1)
		r.price = float32(largeRequestPrice * r.deviceMilli() * raiseBySquaring(scarcity, largeRequestPower))
	}
}

func poissonUpperBound(mean float64) float64 { return mean + float64(demandDeviations*math.Sqrt(mean)) }

// displacementCost returns the prices of the requests that no longer fit on the node in a slot, with remainder f, once
// d is placed there. deviceFree is as for afterPlacing.
func (s *sizePrices) displacementCost(slot int, f *nodeRemainder, d *packingRequest, deviceFree int16) (cost float32) {
	if s.fitting[slot] == 0 {
		return 0
	}

	after := f.afterPlacing(d, deviceFree)
	for i := range s.fitting[slot].indexes() {
		if r := &s.requests[i]; !after.fitsRequest(&r.packingRequest) {
			cost += r.price
		}
	}

	return cost
}
