package engine

import "slices"

// domainCounts holds the number of matching pods in each topology domain, for one constraint. Unlike a podCounter it is
// not shared, because the eligible nodes depend on the incoming pod.
type domainCounts struct {
	podConstraint
	selfMatch bool // the incoming pod matches the constraint itself
	perNode   bool // every domain is a single node

	slotPods        []int32 // by slot: matching pods as last counted; -1: the node is not eligible
	slotDomain      []int32 // by slot
	domainPods      []int32 // by domain: matching pods
	domainNodes     []int32 // by domain: eligible nodes
	eligibleDomains int32   // domains with an eligible node
	totalPods       int64
	histogram       []int32 // for a per-node hard spread, by number of pods: domains with that many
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

// matchingAntiAffinity returns the counters of the existing anti-affinity terms that match these labels.
func (e *Engine) matchingAntiAffinity(ls *LabelSet) []*podCounter {
	if ls.antiAffinityEpoch == e.antiAffinityEpoch {
		return ls.antiAffinity
	}

	ls.antiAffinity, ls.antiAffinityEpoch = nil, e.antiAffinityEpoch
	for _, c := range e.counters {
		if c.countsOwners && c.refs > 0 && e.matchesAllTerms(c, ls) {
			ls.antiAffinity = append(ls.antiAffinity, c)
		}
	}

	slices.SortFunc(ls.antiAffinity, func(a, b *podCounter) int { return int(a.id - b.id) })
	return ls.antiAffinity
}

// buildDomainCounts computes c.counts from scratch. size must exceed every slot.
func (e *Engine) buildDomainCounts(c *topologyState, size int) {
	c.counts = nil
	for _, b := range c.Spec.constraints {
		c.counts = append(c.counts, domainCounts{podConstraint: b, selfMatch: e.matchesSelf(&b, c.Labels)})
	}

	if e.antiAffinityTerms > 0 && !c.Spec.onlyRequests {
		for _, o := range e.matchingAntiAffinity(c.Labels) {
			c.counts = append(c.counts, domainCounts{
				podConstraint: podConstraint{
					kind:        existingAntiAffinity,
					counter:     o,
					topology:    o.topology,
					topologyKey: o.topologyKey,
				},
			})
		}
	}

	for j := range c.counts {
		r := &c.counts[j]
		domains := len(e.topologies[r.topology].ids)
		r.slotPods = make([]int32, size)
		r.slotDomain = make([]int32, size)
		r.domainPods = make([]int32, domains)
		r.domainNodes = make([]int32, domains)

		r.perNode = true
		seen := make([]bool, domains)
		for i := range r.slotPods {
			r.slotPods[i] = -1
			if i < len(e.slots) && e.slots[i] != nil && e.slots[i].domains[r.topology] >= 0 {
				d := e.slots[i].domains[r.topology]
				r.perNode = r.perNode && !seen[d]
				seen[d] = true
			}
		}

		if r.perNode && r.kind == hardSpread {
			r.histogram = make([]int32, 8)
		}

		for i := range e.slots {
			r.recountNode(e, c, i, true)
		}
	}

	c.updateAggregates()
}

// recountNode updates the counts for slot i. With staticChanged it also recomputes the node's domain and eligibility.
func (r *domainCounts) recountNode(e *Engine, c *topologyState, i int, staticChanged bool) {
	n := e.slots[i]
	was, from := r.slotPods[i], r.slotDomain[i]
	now, in := int32(-1), from
	switch {
	case n == nil:
	case staticChanged:
		in = n.domains[r.topology]
		if in >= 0 && r.isEligibleNode(e, c, n) {
			now = 0
		}
	case was >= 0:
		now = 0
	}

	if now == 0 && r.counter != nil {
		now = n.podCountOf(r.counter.id)
	}
	if now > 0 && r.spread != nil && c.Spec.replaced != nil {
		now = max(now-n.countReplaced(c.Spec, r.counter), 0) // a dry run may have removed them already
	}

	r.recountReservations(n, i, now, in)
	r.setSlot(i, now, in)
}

// setSlot records that slot i has so many matching pods (-1: it is not eligible), in a domain.
func (r *domainCounts) setSlot(i int, now, in int32) {
	was, from := r.slotPods[i], r.slotDomain[i]
	if was == now && from == in {
		return
	}

	r.slotPods[i], r.slotDomain[i] = now, in
	if was >= 0 {
		r.addToDomain(from, -was, -1)
	}
	if now >= 0 {
		r.addToDomain(in, now, 1)
	}
}

func (r *domainCounts) addToDomain(d, delta, nodes int32) {
	if r.domainNodes[d] > 0 {
		r.eligibleDomains--
		r.addToHistogram(r.domainPods[d], -1)
	}

	r.domainPods[d] += delta
	r.domainNodes[d] += nodes
	r.totalPods += int64(delta)
	if r.domainNodes[d] > 0 {
		r.eligibleDomains++
		r.addToHistogram(r.domainPods[d], 1)
	}
}

func (r *domainCounts) addToHistogram(n, delta int32) {
	if r.histogram == nil {
		return
	}
	for int(n) >= len(r.histogram) {
		r.histogram = append(r.histogram, 0)
	}
	r.histogram[n] += delta
}

// isEligibleNode reports whether a node counts for the constraint. For a spread, it must have the topology keys of all
// spreads of the same kind, and pass the node inclusion policies (KEP-3094). For other constraints every node counts.
func (r *domainCounts) isEligibleNode(e *Engine, c *topologyState, n *Node) bool {
	if r.spread == nil {
		return true
	}

	for i := range c.Spec.constraints {
		if b := &c.Spec.constraints[i]; b.kind == r.kind && n.domains[b.topology] < 0 {
			return false
		}
	}

	result := e.staticResult(c.Spec, n.slot)
	return (r.spread.IgnoreAffinity || result&MatchesAffinity != 0) &&
		(!r.spread.HonorTaints || result&ToleratesTaints != 0)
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
	if r.eligibleDomains < r.spread.MinDomains || r.eligibleDomains == 0 {
		return 0
	}

	for n, domains := range r.histogram {
		if domains > 0 {
			return int32(n)
		}
	}

	least := int32(-1)
	for d, n := range r.domainNodes {
		if n > 0 && (least < 0 || r.domainPods[d] < least) {
			least = r.domainPods[d]
		}
	}

	return least
}

// checkDomain returns a domain's penalty and whether it allows one more pod. d is -1 for a node without the topology
// label.
func (r *domainCounts) checkDomain(c *topologyState, d int32) (cost int64, ok bool) {
	n := int32(0)
	if d >= 0 {
		n = r.domainPods[d]
		if r.started != nil && !r.allowsBesideReservations(c, d) {
			return 0, false
		}
	}

	switch r.kind {
	case hardSpread:
		return 0, d >= 0 && n+int32(BoolToInt(r.selfMatch))-r.globalMin <= r.spread.MaxSkew
	case requiredAffinity:
		return 0, d >= 0 && (n > 0 || c.firstOfGroup)
	case requiredAntiAffinity, existingAntiAffinity:
		return 0, n == 0
	case softSpread:
		if d < 0 {
			return 1 << 20, true
		}
		return 10 * int64(n), true
	default: // preferredAffinity
		if (n > 0) == (r.weight > 0) {
			return 0, true
		}
		return max(r.weight, -r.weight), true
	}
}

// violatedConstraint returns the first constraint that rules out a node, or nil. The caller's nominations count only on
// their own node: kube-scheduler runs its filters both with and without them.
func (e *Engine) violatedConstraint(c *topologyState, n *Node) *domainCounts {
	for i := range c.counts {
		r := &c.counts[i]
		_, ok := r.checkDomain(c, n.domains[r.topology])
		if !ok || len(n.nominated) > 0 && !r.allowsWithNominated(c, n) {
			return r
		}
	}
	return nil
}

// allowsWithNominated reports whether the constraint still holds when the node's nominated pods are counted.
func (r *domainCounts) allowsWithNominated(c *topologyState, n *Node) bool {
	d, delta := n.domains[r.topology], int32(0)
	for _, o := range n.nominated {
		delta += int32(BoolToInt(!o.HasPreempted && r.countsPod(o)))
	}

	if delta == 0 || d < 0 || r.slotPods[n.slot] < 0 {
		return true
	}

	globalMin := r.globalMin
	r.addToDomain(d, delta, 0)
	if r.kind == hardSpread {
		r.globalMin = r.computeGlobalMin()
	}

	_, ok := r.checkDomain(c, d)
	r.addToDomain(d, -delta, 0)
	r.globalMin = globalMin
	return ok
}

func (r *domainCounts) countsPod(p *Pod) bool {
	return slices.Contains(p.Labels.counters, r.counter) || slices.Contains(p.Spec.ownerCounters, r.counter)
}

func (r *domainCounts) toRefusal(n *Node) Refusal {
	detail := r.topologyKey
	if n.domains[r.topology] < 0 {
		detail = lacksLabel + detail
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

	key := e.topologyStateKey(tmpl)
	c, now := e.topologyStates[string(key)], e.logEnd()
	if c == nil || c.cursor < e.logStart || now-c.cursor > len(e.slots) || c.layoutGeneration != e.layoutGeneration {
		if len(e.topologyStates) >= maxClasses {
			clear(e.topologyStates)
		}
		c = &topologyState{Template: tmpl, cursor: now, layoutGeneration: e.layoutGeneration}
		e.buildDomainCounts(c, len(e.slots))
		e.topologyStates[string(key)] = c
	}

	for j := range c.counts {
		c.counts[j].recountChangedNodes(e, c)
	}

	c.cursor = now
	c.updateAggregates()
	return c
}

// recountChangedNodes applies the change log from c's cursor. Most entries are about pods that the constraint does not
// count, and are skipped without reading their node.
func (r *domainCounts) recountChangedNodes(e *Engine, c *topologyState) {
	own, from := allCounters, c.cursor-e.logStart
	if r.counter != nil {
		own = maskOfCounter(r.counter.id)
	}

	for i, changed := range e.changedCounters[from:] {
		if changed&own != 0 {
			entry := e.changeLog[from+i]
			r.recountNode(e, c, int(entry>>1), entry&1 != 0)
		}
	}
}

// topologyStateKey is equal for templates to which the same inter-pod constraints apply on the same nodes. It is valid
// until the next call.
func (e *Engine) topologyStateKey(tmpl Template) KeyBuilder {
	ls, b := tmpl.Labels, append(e.keyBuffer[:0], tmpl.Spec.StaticKey...)
	for i := range tmpl.Spec.constraints {
		o := &tmpl.Spec.constraints[i]
		id := int32(0)
		if o.counter != nil {
			id = o.counter.id
		}
		b.AddInts(int64(o.kind), int64(o.topology), int64(id), BoolToInt(e.matchesSelf(o, ls)))
		if s := o.spread; s != nil {
			b.AddInts(int64(s.MaxSkew), int64(s.MinDomains), BoolToInt(s.IgnoreAffinity), BoolToInt(s.HonorTaints))
		}
	}

	for _, c := range e.matchingAntiAffinity(ls) {
		b.AddInts(int64(c.id))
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
