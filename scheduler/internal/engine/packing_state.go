package engine

import (
	"cmp"
	"maps"
	"math"
	"slices"
)

// packingState connects the engine to a packingModel. It records the arriving pods, from which the model is trained,
// and what the model knows of each node.
type packingState struct {
	cpu, memory, device int // resource IDs

	model           *packingModel
	sizes           *sizePrices // nil under Fragmentation, or if it must be rebuilt
	arrivals        map[arrivalKey]int
	specByStaticKey map[string]*Spec // one representative of the arrivals with each key
	arrivalCount    int
	retrainAt       int // the arrivalCount at which the model is trained again

	nodeSets    []*Spec          // by node set: a spec whose static filters pass exactly those nodes; nil: all nodes
	nodeTypeIDs map[string]int16 // keyed by the node sets that a node belongs to
	nodes       []packedNode     // by slot
	staleSlots  []int32          // slots that changed since syncPackedNodes
}

// arrivalKey is the part of a pod that matters to the model.
type arrivalKey struct {
	packingRequest
	staticKey string
}

type packedNode struct {
	size    nodeRemainder // without any pods
	free    nodeRemainder
	value   remainderValue
	present bool
}

// packingOutcome is a node's value before and after placing a pod. Prices are applied later.
type packingOutcome struct {
	from, to   remainderValue
	deviceFree int16 // free thousandths of the device that gets the share
}

const (
	firstTrainingSize = 64
	trainingWindow    = 1 << 15 // in pods; older arrivals count for less
)

// RecordArrival records a new pending pod for training the packing model.
func (e *Engine) RecordArrival(sp *Spec) {
	ps := e.packing
	if ps == nil {
		return
	}
	if ps.specByStaticKey[sp.StaticKey] == nil {
		ps.specByStaticKey[sp.StaticKey] = sp
	}
	ps.arrivals[arrivalKey{e.packingRequestOf(sp), sp.StaticKey}]++
	ps.arrivalCount++
}

func clampToInt32(n int64) int32 { return int32(min(max(n, 0), math.MaxInt32)) }

func (e *Engine) packingRequestOf(sp *Spec) packingRequest {
	ps := e.packing
	d := packingRequest{
		CPU:     clampToInt32(sp.RequestFor(ps.cpu)),
		Memory:  clampToInt32(sp.RequestFor(ps.memory) >> 20),
		Devices: int16(min(sp.RequestFor(ps.device), 1<<14)),
	}
	if int(sp.Share.Resource) == ps.device {
		d.Share = int16(sp.Share.Milli)
	}

	return d
}

// maybeRetrainModel builds a new model once enough pods have arrived since the last one was built.
func (e *Engine) maybeRetrainModel() {
	ps := e.packing
	if ps.model != nil && ps.arrivalCount < ps.retrainAt {
		return
	}

	ps.retrainAt = 1
	if ps.arrivalCount > 0 {
		ps.retrainAt = max(firstTrainingSize, min(4*ps.arrivalCount, ps.arrivalCount+trainingWindow))
	}

	workload := ps.summarizeArrivals()
	if prior := e.priorRequests(workload, int16(len(ps.nodeSets))); len(prior) > 0 {
		workload = append(workload, prior...)
		ps.nodeSets = append(ps.nodeSets, nil)
	}
	ps.model = newPackingModel(workload, len(ps.nodeSets), e.opts.Objective == Fragmentation)

	// All that was derived from the old model is stale.
	ps.nodes = nil
	ps.sizes = nil
	ps.staleSlots = nil
	for i := range e.slots {
		ps.staleSlots = append(ps.staleSlots, int32(i))
	}
	clear(e.classes)

	if ps.arrivalCount > 2*trainingWindow {
		ps.decayArrivals()
	}
}

// summarizeArrivals returns the 512 most frequent requests, and numbers the sets of nodes that they select anew.
func (ps *packingState) summarizeArrivals() []workloadEntry {
	arrivals := slices.SortedFunc(maps.Keys(ps.arrivals), func(a, b arrivalKey) int {
		return cmp.Or(
			cmp.Compare(ps.arrivals[b], ps.arrivals[a]),
			cmp.Compare(a.CPU, b.CPU),
			cmp.Compare(a.Memory, b.Memory),
			cmp.Compare(a.Devices, b.Devices),
			cmp.Compare(a.Share, b.Share),
			cmp.Compare(a.staticKey, b.staticKey),
		)
	})
	arrivals = arrivals[:min(len(arrivals), 512)]

	ps.nodeSets = nil
	nodeSetIDs := map[string]int16{}
	ps.nodeTypeIDs = map[string]int16{}

	var workload []workloadEntry
	for _, a := range arrivals {
		set, known := nodeSetIDs[a.staticKey]
		if !known {
			set = int16(len(ps.nodeSets))
			nodeSetIDs[a.staticKey] = set
			ps.nodeSets = append(ps.nodeSets, ps.specByStaticKey[a.staticKey])
		}
		entry := workloadEntry{packingRequest: a.packingRequest, Count: ps.arrivals[a]}
		entry.NodeSet = set
		workload = append(workload, entry)
	}

	return workload
}

// decayArrivals halves all counts, so that the model follows a changing workload, and forgets the specs that no
// arrival refers to any more.
func (ps *packingState) decayArrivals() {
	ps.arrivalCount = 0
	for a, n := range ps.arrivals {
		ps.arrivals[a] = n / 2
		if n < 2 {
			delete(ps.arrivals, a)
		}
		ps.arrivalCount += n / 2
	}
	ps.retrainAt = ps.arrivalCount + trainingWindow

	used := map[string]bool{}
	for a := range ps.arrivals {
		used[a.staticKey] = true
	}
	maps.DeleteFunc(ps.specByStaticKey, func(staticKey string, _ *Spec) bool { return !used[staticKey] })
}

// markSlotStale records that the node in a slot has changed. The receiver may be nil.
func (ps *packingState) markSlotStale(slot int) {
	if ps == nil {
		return
	}
	if len(ps.staleSlots) > 1<<16 { // nothing was scheduled for a long time
		slices.Sort(ps.staleSlots)
		ps.staleSlots = slices.Compact(ps.staleSlots)
	}
	ps.staleSlots = append(ps.staleSlots, int32(slot))
}

// syncPackedNodes updates the model for the nodes that have changed.
func (e *Engine) syncPackedNodes() {
	ps := e.packing
	for len(ps.nodes) < len(e.slots) {
		ps.nodes, ps.sizes = append(ps.nodes, packedNode{}), nil
	}

	for _, i := range ps.staleSlots {
		old := &ps.nodes[i]
		now := packedNode{present: e.slots[i] != nil}
		if now.present {
			now.size, now.free = ps.remainderFromAmounts(e.slots[i].allocatableOf), e.remainderOf(int(i))
		}
		if old.present == now.present && old.size == now.size && old.free == now.free {
			continue
		}

		if old.present {
			ps.model.addSupply(old.free, -1)
		}

		if now.present {
			ps.model.addSupply(now.free, 1)
			now.value = ps.model.cachedValue(now.free)
		}

		if old.size != now.size {
			ps.sizes = nil
		} else if ps.sizes != nil {
			ps.sizes.updateSupply(ps.model, int(i), &now.free)
		}

		*old = now
	}

	ps.staleSlots = ps.staleSlots[:0]
}

// updateSizePrices makes ps.sizes current. It requires syncPackedNodes.
func (ps *packingState) updateSizePrices() {
	if ps.model.fragmentationOnly {
		return
	}
	if ps.sizes == nil {
		ps.sizes = newSizePrices(ps.model, ps.nodes)
	}
	ps.sizes.updatePrices(ps.model)
}

func (ps *packingState) remainderFromAmounts(amountOf func(resource int) int64) nodeRemainder {
	return nodeRemainder{
		CPU:     clampToInt32(amountOf(ps.cpu)),
		Memory:  clampToInt32(amountOf(ps.memory) >> 20),
		Devices: int16(min(max(amountOf(ps.device), 0), 1<<14)),
	}
}

func (e *Engine) remainderOf(i int) (f nodeRemainder) {
	n, ps := e.slots[i], e.packing
	f = ps.remainderFromAmounts(n.Free)
	for at, left := range n.freeShares(ps.device) {
		if at < len(f.Shares) {
			f.Shares[at] = int16(left)
		}
	}

	takes := make([]byte, len(e.packing.nodeSets))
	for k, sp := range e.packing.nodeSets {
		takes[k] = byte(BoolToInt(sp == nil || n.Static.CheckStatic(sp)&PassesStatic != 0))
	}

	kind, known := e.packing.nodeTypeIDs[string(takes)]
	if !known {
		kind = e.packing.model.addNodeType(takes)
		e.packing.nodeTypeIDs[string(takes)] = kind
	}

	f.NodeType = kind
	return f
}

// packingOutcomeOf evaluates placing a pod of the class on slot i, on the device that wastes the least.
func (e *Engine) packingOutcomeOf(c *equivalenceClass, i int) (v packingOutcome) {
	ps := e.packing
	at := &ps.nodes[i]

	d := c.request
	v.from = at.value
	if d.Share == 0 {
		v.to = ps.model.cachedValue(at.free.afterPlacing(&d, 0))
		return v
	}

	v.deviceFree = WholeDevice
	least := float32(math.Inf(1))
	consider := func(on int16) {
		to := ps.model.cachedValue(at.free.afterPlacing(&d, on))
		if to.Waste < least {
			least, v.to, v.deviceFree = to.Waste, to, on
		}
	}

	last := int16(0)
	for _, left := range slices.Backward(at.free.Shares[:]) {
		if left >= d.Share && left != last {
			last = left
			consider(left)
		}
	}

	if at.free.Devices > d.Devices {
		consider(WholeDevice)
	}

	return v
}

// bestPackedNode returns the cheapest feasible node at the current prices, and the device for the pod's share.
func (e *Engine) bestPackedNode(c *equivalenceClass) (*Node, int32) {
	ps := e.packing
	ps.updateSizePrices()

	cellPenalty := make([]int64, len(c.cells)) // infeasible if the cell is ruled out
	for i := range c.cells {
		cellPenalty[i] = infeasible
		if cost, ok := c.checkCell(&c.cells[i]); ok {
			cellPenalty[i] = scoreOfPenalty(cost)
		}
	}

	best, least, cheapest := -1, infeasible, float32(0)
	for i, n := range e.slots {
		v := c.score[i]
		if n == nil || v == infeasible {
			continue
		}

		if c.positions != nil {
			add := cellPenalty[c.positions[i].cell]
			if add == infeasible {
				continue
			}
			v += add
		}

		if best >= 0 && v/penaltyUnit > least/penaltyUnit {
			continue
		}

		outcome := &c.outcomes[i]
		cost := placementCost(&outcome.from, &outcome.to, ps.model.pricesFor(ps.nodes[i].free.NodeType))

		preferred := best < 0 || v/penaltyUnit < least/penaltyUnit
		if ps.sizes != nil && (preferred || cost <= cheapest) {
			cost += ps.sizes.displacementCost(i, &ps.nodes[i].free, &c.request, outcome.deviceFree)
		}
		if preferred || cost < cheapest ||
			cost == cheapest && (v < least || v == least && e.nameRank[i] < e.nameRank[best]) {
			best, least, cheapest = i, v, cost
		}
	}

	if best < 0 {
		return nil, 0
	}

	n := e.slots[best]
	if sh := c.Spec.Share; sh.Milli > 0 {
		return n, n.deviceWithFree(sh, int32(c.outcomes[best].deviceFree))
	}

	return n, 0
}
