package engine

// eligibleNodes says which nodes count for a constraint, and in which domains. It does not depend on any pod's labels,
// so the constraints of many workloads share one, and a new workload does not cost a visit to all nodes.
type eligibleNodes struct {
	spec       *Spec // of any one user
	constraint podConstraint
	cursor     int // position in the change log

	isEligible      []bool  // by slot
	slotDomain      []int32 // by slot: the domain in which it was last eligible
	domainNodes     []int32 // by domain: eligible nodes
	eligibleDomains int32   // domains with an eligible node
}

// eligibleNodesFor returns the eligibleNodes of a spec's constraint. Call catchUp before reading it.
func (e *Engine) eligibleNodesFor(sp *Spec, b podConstraint) *eligibleNodes {
	key := make(KeyBuilder, 0, 64)
	key.AddInts(int64(b.topology))
	if b.spread != nil {
		key.AddStrings(sp.InclusionKey)
		key.AddInts(BoolToInt(b.spread.IgnoreAffinity), BoolToInt(b.spread.HonorTaints))
		for _, o := range sp.constraints {
			if o.kind == b.kind {
				key.AddInts(int64(o.topology))
			}
		}
	}

	l := e.eligibility[string(key)]
	if l == nil {
		if len(e.eligibility) >= maxClasses {
			clear(e.eligibility)
			clear(e.topologyStates) // they would keep the old ones in memory
		}
		l = &eligibleNodes{spec: sp, constraint: b, cursor: -1}
		e.eligibility[string(key)] = l
	}

	return l
}

// catchUp checks the nodes whose static attributes have changed since the last call.
func (l *eligibleNodes) catchUp(e *Engine) {
	if l.cursor == e.logEnd() {
		return
	}

	l.isEligible, l.slotDomain = growTo(l.isEligible, len(e.slots)), growTo(l.slotDomain, len(e.slots))
	l.domainNodes = growTo(l.domainNodes, len(e.topologies[l.constraint.topology].ids))
	if l.cursor < e.logStart {
		for i := range e.slots {
			l.checkSlot(e, i)
		}
	} else {
		for _, entry := range e.changeLog[l.cursor-e.logStart:] {
			if entry&1 != 0 {
				l.checkSlot(e, int(entry>>1))
			}
		}
	}

	l.cursor = e.logEnd()
}

func (l *eligibleNodes) checkSlot(e *Engine, i int) {
	if l.isEligible[i] {
		l.domainNodes[l.slotDomain[i]]--
		l.eligibleDomains -= int32(BoolToInt(l.domainNodes[l.slotDomain[i]] == 0))
	}

	n := e.slots[i]
	l.isEligible[i] = n != nil && n.domains[l.constraint.topology] >= 0 && l.isEligibleNode(e, n)
	if l.isEligible[i] {
		l.slotDomain[i] = n.domains[l.constraint.topology]
		l.eligibleDomains += int32(BoolToInt(l.domainNodes[l.slotDomain[i]] == 0))
		l.domainNodes[l.slotDomain[i]]++
	}
}

// isEligibleNode reports whether a node counts for the constraint. For a spread, it must have the topology keys of all
// spreads of the same kind, and pass the node inclusion policies (KEP-3094). For other constraints every node counts.
func (l *eligibleNodes) isEligibleNode(e *Engine, n *Node) bool {
	r := &l.constraint
	if r.spread == nil {
		return true
	}

	for i := range l.spec.constraints {
		if b := &l.spec.constraints[i]; b.kind == r.kind && n.domains[b.topology] < 0 {
			return false
		}
	}

	result := e.staticResult(l.spec, n.slot)
	return (r.spread.IgnoreAffinity || result&MatchesAffinity != 0) &&
		(!r.spread.HonorTaints || result&ToleratesTaints != 0)
}

// growTo appends zeros to a slice that is shorter than length.
func growTo[T any](l []T, length int) []T {
	if len(l) >= length {
		return l
	}
	return append(l, make([]T, length-len(l))...)
}

// sparseCounts is an array of counts that takes memory only for the pages that were written. Most workloads run on few
// of the nodes. The zero value holds zeros.
type sparseCounts struct{ pages []*[pageSize]int32 }

const pageSize = 64

func (s *sparseCounts) at(i int32) int32 {
	if page := uint32(i) / pageSize; int(page) < len(s.pages) && s.pages[page] != nil {
		return s.pages[page][uint32(i)%pageSize]
	}
	return 0
}

func (s *sparseCounts) add(i, delta int32) {
	page := int(i / pageSize)
	s.pages = growTo(s.pages, page+1)
	if s.pages[page] == nil {
		s.pages[page] = new([pageSize]int32)
	}
	s.pages[page][i%pageSize] += delta
}

// reset sets all counts to 0, and keeps the memory.
func (s *sparseCounts) reset() {
	for _, page := range s.pages {
		if page != nil {
			clear(page[:])
		}
	}
}

func (s *sparseCounts) clone() sparseCounts {
	pages := make([]*[pageSize]int32, len(s.pages))
	for i, page := range s.pages {
		if page != nil {
			pages[i] = new(*page)
		}
	}
	return sparseCounts{pages}
}
