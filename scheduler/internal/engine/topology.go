package engine

import "slices"

// domainCounts holds the number of matching pods in each topology domain, for one constraint. Unlike a podCounter it is
// not shared, because the eligible nodes depend on the incoming pod.
type domainCounts struct {
	podConstraint
	selfMatch bool // the incoming pod matches the constraint itself
	perNode   bool // every domain is a single node

	*eligibleNodes

	slotPods        sparseCounts // by slot: matching pods as last counted; 0 if the node is not eligible
	domainPods      sparseCounts // by domain: matching pods
	occupiedDomains int32        // domains with a matching pod
	totalPods       int64
	histogram       []int32 // for a per-node hard spread, by number of pods: occupied domains with that many
	globalMin       int32   // for a hard spread: the fewest pods in an eligible domain

	started   *domainCounts // the counts as if the preemptors had started; nil until one is counted
	isClaimed bool          // for a required affinity: a matching pod runs, or has a reservation
}

// topologyState holds the domain counts of all inter-pod constraints that apply to a template. It corresponds to the
// PreFilter state of kube-scheduler's InterPodAffinity and PodTopologySpread, but is updated incrementally.
type topologyState struct {
	Template
	cursor           int // position in the change log
	layoutGeneration uint64

	counts       []domainCounts
	firstOfGroup bool // no pod satisfies the required affinity yet, but the incoming pod does, so it may start anywhere
	needsRescore bool // an aggregate has changed that affects the scores of all nodes
}

// matchesSelf reports whether a constraint selects pods with these labels.
func (e *Engine) matchesSelf(b *podConstraint, ls *LabelSet) bool {
	if b.spread != nil {
		return b.spread.Selector.Matches(ls.Labels)
	}
	return e.matchesAllTerms(b.counter, ls)
}

// matchingAntiAffinity returns the constraints that the existing anti-affinity terms put on pods with these labels.
func (e *Engine) matchingAntiAffinity(ls *LabelSet) []podConstraint {
	if e.antiAffinityTerms == 0 {
		return nil
	}
	if ls.antiAffinityEpoch == e.antiAffinityEpoch {
		return ls.antiAffinity
	}

	ls.antiAffinity, ls.antiAffinityEpoch = nil, e.antiAffinityEpoch
	for label := range ls.scopedLabels {
		u := e.byLabel[label]
		if u == nil { // ls was released
			continue
		}
		for _, c := range u.counters {
			if c.countsOwners && c.refs > 0 && e.matchesAllTerms(c, ls) {
				ls.antiAffinity = append(ls.antiAffinity, podConstraint{
					kind: requiredAntiAffinity, counter: c,
					topology: c.topology, topologyKey: c.matchers[0].TopologyKey,
				})
			}
		}
	}

	slices.SortFunc(ls.antiAffinity, func(a, b podConstraint) int { return int(a.counter.id - b.counter.id) })
	return ls.antiAffinity
}

// buildDomainCounts computes c.counts from scratch.
func (e *Engine) buildDomainCounts(c *topologyState) {
	c.counts = nil
	if !c.Spec.onlyRequests {
		for _, b := range slices.Concat(c.Spec.constraints, e.matchingAntiAffinity(c.Labels)) {
			c.counts = append(c.counts, domainCounts{
				podConstraint: b, selfMatch: e.matchesSelf(&b, c.Labels), eligibleNodes: e.eligibleNodesFor(c.Spec, b),
			})
		}
	}

	e.recountAllNodes(c)
}

// recountAllNodes computes the numbers in c.counts from the pod counters, without the change log.
func (e *Engine) recountAllNodes(c *topologyState) {
	c.cursor, c.layoutGeneration = e.logEnd(), e.layoutGeneration
	for j := range c.counts {
		r := &c.counts[j]
		r.slotPods.reset()
		r.domainPods.reset()
		r.occupiedDomains, r.totalPods, r.histogram = 0, 0, nil
		r.started, r.isClaimed = nil, false

		r.perNode = e.isPerNode(r.topology)
		r.catchUp(e)
		if r.counter == nil {
			continue
		}

		for n := range r.counter.concernedNodes {
			if n.Known {
				r.recountNode(e, c, int32(n.slot))
			}
		}
	}

	c.updateAggregates()
}

// recountNode updates the counts for slot i. It requires a counter.
func (r *domainCounts) recountNode(e *Engine, c *topologyState, i int32) {
	n, now := e.slots[i], int32(0)
	if r.isEligible[i] {
		now = n.podCountOf(r.counter.id)
	}
	if now > 0 && r.spread != nil && c.Spec.replaced != nil {
		now -= n.countReplaced(c.Spec, r.counter)
	}

	r.recountReservations(c.Spec, n, i, now)
	r.setSlot(i, now)
}

// setSlot records that slot i has so many matching pods.
func (r *domainCounts) setSlot(i, now int32) {
	if delta := now - r.slotPods.at(i); delta != 0 {
		r.slotPods.add(i, delta)
		r.addToDomain(r.slotDomain[i], delta)
	}
}

// addToDomain changes the number of matching pods in a domain.
func (r *domainCounts) addToDomain(d, delta int32) {
	was := r.domainPods.at(d)
	r.domainPods.add(d, delta)
	r.totalPods += int64(delta)
	r.accountDomain(was, -1)
	r.accountDomain(was+delta, 1)
}

// accountDomain records that one more domain (delta 1) or one fewer (delta -1) has this many pods.
func (r *domainCounts) accountDomain(pods, delta int32) {
	if pods == 0 {
		return
	}

	r.occupiedDomains += delta
	if r.perNode && r.kind == hardSpread {
		r.histogram = growTo(r.histogram, int(pods)+1)
		r.histogram[pods] += delta
	}
}

// updateAggregates recomputes the global minimums and firstOfGroup.
func (c *topologyState) updateAggregates() {
	near, firstOfGroup := false, true
	for i := range c.counts {
		r := &c.counts[i]
		if r.started != nil && r.updateStartedAggregates() {
			c.needsRescore = c.needsRescore || r.perNode
		}

		switch r.kind {
		case hardSpread:
			if globalMin := r.computeGlobalMin(); globalMin != r.globalMin {
				r.globalMin = globalMin
				c.needsRescore = c.needsRescore || r.perNode
			}
		case requiredAffinity:
			near, firstOfGroup = true, firstOfGroup && r.selfMatch && r.totalPods == 0
		}
	}

	firstOfGroup = near && firstOfGroup
	if firstOfGroup != c.firstOfGroup {
		c.firstOfGroup, c.needsRescore = firstOfGroup, true
	}
}

// computeGlobalMin returns the fewest pods in an eligible domain, or 0 if there are fewer than MinDomains domains.
func (r *domainCounts) computeGlobalMin() int32 {
	if r.eligibleDomains < r.spread.MinDomains {
		return 0
	}
	return r.fewestPods()
}

// fewestPods returns the fewest pods in an eligible domain, or 0 if there is none.
func (r *domainCounts) fewestPods() int32 {
	if r.occupiedDomains < r.eligibleDomains || r.eligibleDomains == 0 {
		return 0
	}

	for n, domains := range r.histogram {
		if domains > 0 {
			return int32(n)
		}
	}

	least := int32(-1)
	for d, n := range r.domainNodes {
		if pods := r.domainPods.at(int32(d)); n > 0 && (least < 0 || pods < least) {
			least = pods
		}
	}

	return least
}

// checkDomain returns a domain's penalty and whether it allows one more pod. d is -1 for a node without the topology
// label.
func (r *domainCounts) checkDomain(c *topologyState, d int32) (cost int64, ok bool) {
	n := int32(0)
	if d >= 0 {
		n = r.domainPods.at(d)
		if r.started != nil && !r.allowsBesideReservations(c, d) {
			return 0, false
		}
	}

	switch r.kind {
	case hardSpread:
		return 0, d >= 0 && n+int32(BoolToInt(r.selfMatch))-r.globalMin <= r.spread.MaxSkew
	case requiredAffinity:
		return 0, d >= 0 && (n > 0 || c.firstOfGroup)
	case nearGang:
		return 0, n > 0
	case requiredAntiAffinity:
		return 0, n == 0
	default:
		if r.kind == softSpread && d < 0 {
			return lacksLabelPenalty, true
		}
		return r.penaltyFor(int64(n)), true
	}
}

// lacksLabelPenalty is what a soft spread charges a node without its topology label.
const lacksLabelPenalty = 1 << 20

// penaltyFor returns the penalty of a domain with so many matching pods.
func (r *domainCounts) penaltyFor(pods int64) int64 {
	switch {
	case r.kind == softSpread:
		return 10 * pods
	case r.weight < 0:
		return -r.weight * pods
	case pods == 0:
		return r.weight
	default:
		return 0
	}
}

// leastPenalty returns a lower bound for penaltyOn of the feasible nodes.
func (c *topologyState) leastPenalty() (sum int64) {
	for i := range c.counts {
		switch r := &c.counts[i]; r.kind {
		case softSpread:
			sum += r.penaltyFor(int64(r.fewestPods()))
		case preferredAffinity:
			sum += min(r.penaltyFor(0), r.penaltyFor(r.totalPods))
		}
	}
	return min(sum, lacksLabelPenalty) // a feasible node is eligible for the spreads, unless it lacks a label
}

// violatedConstraint returns the first constraint that rules out a node, or nil. The caller's nominations count only on
// their own node: kube-scheduler runs its filters both with and without them.
func (e *Engine) violatedConstraint(c *topologyState, n *Node) *domainCounts {
	for i := range c.counts {
		if r := &c.counts[i]; !r.allowsNode(c, n) {
			return r
		}
	}
	return nil
}

// penaltyOn returns the sum of the constraints' penalties for a node, and whether all allow it.
func (c *topologyState) penaltyOn(n *Node) (cost int64, ok bool) {
	for i := range c.counts {
		r := &c.counts[i]
		more, ok := r.checkDomain(c, n.domains[r.topology])
		if !ok {
			return 0, false
		}
		cost += more
	}
	return cost, true
}

// allowsNode reports whether the constraint holds on a node, also when the caller's nominations there are counted.
func (r *domainCounts) allowsNode(c *topologyState, n *Node) bool {
	d, delta := n.domains[r.topology], int32(0)
	if _, ok := r.checkDomain(c, d); !ok {
		return false
	}

	for _, o := range n.nominated {
		delta += int32(BoolToInt(!o.HasPreempted && r.countsPod(o)))
	}

	if delta == 0 || d < 0 || !r.isEligible[n.slot] {
		return true
	}

	globalMin := r.globalMin
	r.addToDomain(d, delta)
	if r.kind == hardSpread {
		r.globalMin = r.computeGlobalMin()
	}

	_, ok := r.checkDomain(c, d)
	r.addToDomain(d, -delta)
	r.globalMin = globalMin
	return ok
}

func (b *podConstraint) countsPod(p *Pod) bool {
	return slices.Contains(p.Labels.counters, b.counter) || slices.Contains(p.Spec.ownerCounters, b.counter)
}

func (r *domainCounts) toRefusal(n *Node) Refusal {
	detail := r.topologyKey
	if n.domains[r.topology] < 0 {
		detail = LacksLabel + detail
	}

	switch r.kind {
	case hardSpread:
		return Refusal{FilterSpread, detail}
	case requiredAffinity:
		return Refusal{FilterAffinity, detail}
	default:
		return Refusal{FilterAntiAffinity, detail}
	}
}

// topologyStateFor returns the up-to-date topologyState of a template. Templates that differ only in their requests
// share one.
func (e *Engine) topologyStateFor(tmpl Template) *topologyState {
	if !e.DependsOnOtherPods(tmpl) {
		return &e.noConstraints
	}

	e.refreshDerivedState()
	key := e.topologyStateKey(tmpl)
	c := e.topologyStates[string(key)]
	if c == nil {
		if len(e.topologyStates) >= e.maxSmallCaches() {
			clear(e.topologyStates)
		}
		c = &topologyState{Template: tmpl}
		e.topologyStates[string(key)] = c
		e.buildDomainCounts(c)
	} else {
		e.updateTopologyState(c)
	}

	e.TrimChangeLog()
	return c
}

// updateTopologyState brings a topologyState up to date, in the cheaper of two ways.
func (e *Engine) updateTopologyState(c *topologyState) {
	if c.cursor < e.logStart || e.logEnd()-c.cursor > c.recountCost() || c.layoutGeneration != e.layoutGeneration {
		e.recountAllNodes(c)
		return
	}
	e.updateDomainCounts(c)
	c.cursor = e.logEnd()
}

// maxSmallCaches limits the caches whose entries do not grow with the nodes. It leaves room for every spec, since the
// queue asks about all waiting ones in turn.
func (e *Engine) maxSmallCaches() int { return 4*maxClasses + len(e.specs) }

// recountCost estimates how many entries of the change log can be skipped in the time of recountAllNodes.
func (c *topologyState) recountCost() int {
	cost := 512
	for i := range c.counts {
		if counter := c.counts[i].counter; counter != nil {
			cost += 16 * (len(counter.nodes) + len(counter.reservedNodes))
		}
	}
	return cost
}

// updateDomainCounts applies the change log from c's cursor, which the caller then advances.
func (e *Engine) updateDomainCounts(c *topologyState) {
	for j := range c.counts {
		r := &c.counts[j]
		r.catchUp(e)
		if r.counter != nil {
			r.recountChangedNodes(e, c)
		}
	}
	c.updateAggregates()
}

// recountChangedNodes applies the change log from c's cursor. Most entries are about pods that the constraint does not
// count, and are skipped without reading their node.
func (r *domainCounts) recountChangedNodes(e *Engine, c *topologyState) {
	own, from := maskOfCounter(r.counter.id), c.cursor-e.logStart
	for i, changed := range e.changedCounters[from:] {
		if changed&own != 0 {
			r.recountNode(e, c, e.changeLog[from+i]>>1)
		}
	}
}

// topologyStateKey is equal for templates to which the same inter-pod constraints apply on the same nodes. It is valid
// until the next call.
func (e *Engine) topologyStateKey(tmpl Template) KeyBuilder {
	ls, b := tmpl.Labels, append(e.keyBuffer[:0], tmpl.Spec.InclusionKey...)
	for i := range tmpl.Spec.constraints {
		o := &tmpl.Spec.constraints[i]
		id := int32(0)
		if o.counter != nil {
			id = o.counter.id
		}
		b.AddInts(int64(o.kind), int64(o.topology), int64(id), o.weight, BoolToInt(e.matchesSelf(o, ls)))
		if s := o.spread; s != nil {
			b.AddInts(int64(s.MaxSkew), int64(s.MinDomains), BoolToInt(s.IgnoreAffinity), BoolToInt(s.HonorTaints))
		}
	}

	for _, c := range e.matchingAntiAffinity(ls) {
		b.AddInts(int64(c.counter.id))
	}

	if tmpl.Spec.CountsOnOthers && tmpl.Spec.Gang != "" { // see recountReservations
		b.AddInts(-2)
		b.AddStrings(tmpl.Spec.Gang)
	}
	if tmpl.Spec.replaced != nil {
		b.AddInts(-1) // no counter's ID
		b.AddStrings(tmpl.Spec.replaced...)
	}

	e.keyBuffer = b
	return b
}

// topology is a node label that some constraint uses as its topology key.
type topology struct {
	key string
	ids map[string]int32 // label value to domain ID

	perNode   bool   // see isPerNode
	checkedAt uint64 // the layoutGeneration of perNode
}

func (e *Engine) topologyID(key string) int {
	for i := range e.topologies {
		if e.topologies[i].key == key {
			return i
		}
	}

	i := len(e.topologies)
	e.topologies = append(e.topologies, topology{key: key, ids: map[string]int32{}})
	for _, n := range e.slots {
		if n != nil {
			n.domains = append(n.domains, e.domainID(i, n))
		}
	}

	return i
}

// isPerNode reports whether no two nodes share a domain. After a node's deletion it may still say no.
func (e *Engine) isPerNode(topology int) bool {
	t := &e.topologies[topology]
	if t.checkedAt != e.layoutGeneration {
		t.checkedAt, t.perNode = e.layoutGeneration, true
		seen := make([]bool, len(t.ids))
		for _, n := range e.byName {
			if d := n.domains[topology]; d >= 0 {
				t.perNode, seen[d] = t.perNode && !seen[d], true
			}
		}
	}

	return t.perNode
}

// domainID returns the ID of the node's domain in a topology, or -1 if the node lacks the label.
func (e *Engine) domainID(key int, n *Node) int32 {
	t := &e.topologies[key]
	v, ok := n.labels[t.key]
	if !ok {
		return -1
	}

	id, known := t.ids[v]
	if !known {
		id = int32(len(t.ids))
		t.ids[v] = id
	}

	return id
}
