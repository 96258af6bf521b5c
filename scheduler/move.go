package scheduler

import (
	"cmp"
	"slices"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// Move relocates a pod: it is evicted from one node and then placed on another.
type Move struct {
	Pod      PodRef
	From, To string
}

// Moves is a proposal; the State is unchanged. If the moves are made in order, none violates a constraint or
// overcommits a node.
type Moves struct {
	Moves   []Move
	Emptied []string             // nodes that are left with only DaemonSet pods
	Stuck   map[PodRef]Diagnosis // pods that should move but cannot
}

// MoveOptions limit what may be moved.
type MoveOptions struct {
	Most     int               // maximum number of moves; 0: unlimited
	Stays    func(PodRef) bool // reports pods that must not move, such as those moved recently; may be nil
	KeepNode func(string) bool // reports nodes that Consolidate must not empty; may be nil
}

// moveSimulation tries a sequence of moves as tentative changes.
type moveSimulation struct {
	*sharedState
	opts     MoveOptions
	explains bool                 // the caller wants to know why pods are stuck, which costs a visit to all nodes
	received map[*engine.Node]int // number of pods moved to each node
	result   Moves
	isOver   bool // the last rollback leaves the result alone

	constraints engine.BoundConstraints // nil until a pod is to move
	penalty     int64                   // by how much the moves have raised the penalties of all pods
}

// simulateMoves runs f in a simulation and returns the moves that it found.
func (s *State) simulateMoves(opts MoveOptions, f func(*moveSimulation)) Moves {
	s.lockForSimulation()
	defer s.endSimulation()

	m := &moveSimulation{
		sharedState: s.sharedState,
		opts:        opts,
		explains:    true,
		received:    map[*engine.Node]int{},
		result:      Moves{Stuck: map[PodRef]Diagnosis{}},
	}

	f(m)
	m.isOver = true
	return m.result
}

func isMovable(p *engine.Pod) bool {
	spec := compiledSpecOf(p.Spec)
	return !p.Terminating && !p.EvictionPlanned && !spec.pinned && spec.pod.DaemonSet == ""
}

// movablePods returns the pods that must move for a node to be empty, largest first.
func (m *moveSimulation) movablePods(n *engine.Node) []*engine.Pod {
	pods := slices.DeleteFunc(slices.Clone(n.Pods), func(p *engine.Pod) bool { return !isMovable(p) })
	size := func(p *engine.Pod) int64 { return m.eng.PodSize(p.Spec) }
	slices.SortFunc(pods, func(a, b *engine.Pod) int {
		return cmp.Or(cmp.Compare(size(b), size(a)), comparePods(a, b))
	})

	return pods
}

// blocked returns the diagnosis of a pod that must not move.
func (m *moveSimulation) blocked(reason string) *Diagnosis {
	return &Diagnosis{Nodes: len(m.nodes), Refused: map[Refusal]int{{FilterBudget, reason}: len(m.nodes)}}
}

// tryMove moves a pod to the best other node. It returns nil on success, or else the reason.
func (m *moveSimulation) tryMove(p *engine.Pod) (why *Diagnosis) {
	if m.opts.Most > 0 && len(m.result.Moves) >= m.opts.Most {
		return m.blocked("as many were moved as may be")
	}
	if m.opts.Stays != nil && m.opts.Stays(podRefOf(p)) {
		return m.blocked("it stays")
	}
	if fieldPaths(compiledSpecOf(p.Spec).pod.Unread).affectsPlacement() {
		return m.blocked("some of its constraints are unread")
	}

	if m.constraints == nil {
		m.constraints = m.eng.ReadBoundConstraints()
	}

	savepoint, from := m.savepoint(), m.eng.Node(p.Node)
	before := m.eng.PenaltyAround(m.constraints, p, from)
	m.assumeRemoved(p)
	if m.eng.ExceedsBudget(p) {
		m.rollbackTo(savepoint)
		return m.blocked("its disruption budget is used up")
	}

	n, device := m.selectTarget(p)
	if n == nil || n.Name == p.Node {
		var d Diagnosis
		if m.explains {
			d = m.diagnoseTemplate(p.Template)
		}
		m.rollbackTo(savepoint)
		return &d
	}

	m.assumePod(p, p.Template, n, device)
	m.constraints.Move(p, from, n)
	gain := before - m.eng.PenaltyAround(m.constraints, p, n)
	m.penalty -= gain
	m.received[n]++
	m.result.Moves = append(m.result.Moves, Move{podRefOf(p), p.Node, n.Name})

	m.logChange(undoEntry{account: func(int32) {
		if !m.isOver {
			m.constraints.Move(p, n, from)
			m.penalty += gain
			m.received[n]--
			m.result.Moves = m.result.Moves[:len(m.result.Moves)-1]
		}
	}})
	return nil
}

// selectTarget returns the best node for a pod that was removed from its node. A member of a gang with Required stays
// in its domain.
func (m *moveSimulation) selectTarget(p *engine.Pod) (*engine.Node, int32) {
	g, from := m.gangs[gangKeyOf(p)], m.nodes[p.Node]
	if g == nil || !g.Required || from == nil {
		return m.eng.SelectNode(p.Template)
	}

	label := g.Within[len(g.Within)-1]
	var near []*engine.Node
	for _, n := range m.eng.Nodes() {
		if m.nodes[n.Name].Labels[label] == from.Labels[label] {
			near = append(near, n)
		}
	}

	return m.eng.SelectNodeAmong(p.Template, near)
}

// Drain finds other nodes for a node's pods, as far as disruption budgets currently allow. DaemonSet pods stay.
func (s *State) Drain(node string, opts MoveOptions) Moves {
	return s.simulateMoves(opts, func(m *moveSimulation) {
		n := m.eng.Node(node)
		if n == nil || !n.Known {
			return
		}

		m.constraints = engine.BoundConstraints{} // its pods move whatever that costs, so no other node is visited
		m.assumeCordoned(n)
		for _, p := range m.movablePods(n) {
			if why := m.tryMove(p); why != nil {
				m.result.Stuck[podRefOf(p)] = *why
			}
		}

		if len(m.result.Stuck) == 0 {
			m.result.Emptied = []string{node}
		}
	})
}

// Consolidate empties as many nodes as it can, least loaded first, by moving their pods to other nodes that are in use.
// A node is left alone unless all its pods fit elsewhere, and the constraints and preferences of all pods are in sum
// met no worse. After the moves are made, a second call finds none.
func (s *State) Consolidate(opts MoveOptions) Moves {
	fork, all, last := s.Fork(), Moves{}, map[PodRef]int{}
	for {
		round := fork.consolidateOnce(opts)
		if len(round.Moves) == 0 {
			slices.Sort(all.Emptied)
			all.Moves = slices.DeleteFunc(all.Moves, func(m Move) bool { return m.To == "" })
			return all
		}

		all.Emptied = append(all.Emptied, round.Emptied...)
		all.Moves = slices.Grow(all.Moves, len(round.Moves))
		for _, m := range round.Moves {
			if at, twice := last[m.Pod]; twice && !fork.dependsOnOtherPods(m.Pod) {
				// Merge two moves of one pod into the later one.
				m.From, all.Moves[at].To = all.Moves[at].From, ""
			}
			last[m.Pod] = len(all.Moves)
			all.Moves = append(all.Moves, m)
		}

		fork.applyMoves(round)
		if opts.Most > 0 {
			opts.Most -= len(round.Moves)
			if opts.Most <= 0 {
				opts.Most, opts.Stays = 1, func(PodRef) bool { return true }
			}
		}
	}
}

// dependsOnOtherPods reports whether inter-pod constraints may involve the pod.
func (s *State) dependsOnOtherPods(ref PodRef) bool {
	s.lockForRead()
	defer s.mu.Unlock()
	return s.eng.DependsOnOtherPods(s.lookupPod(ref).Template)
}

// applyMoves rebinds the pods and charges their disruption budgets.
func (s *State) applyMoves(moves Moves) {
	s.lockForWrite()
	defer s.mu.Unlock()
	for _, m := range moves.Moves {
		next := *s.lookupPod(m.Pod)
		s.chargeBudgets(&next, true)
		next.HasMoved = true
		s.rebindPod(&next, Placement{Node: m.To})
	}
}

func (s *State) consolidateOnce(opts MoveOptions) Moves {
	return s.simulateMoves(opts, func(m *moveSimulation) {
		m.explains = false

		type candidate struct {
			n    *engine.Node
			size int64 // sum over its movable pods
		}

		var all []candidate
		for _, n := range m.eng.Nodes() {
			c := candidate{n: n}
			for _, p := range n.Pods {
				c.size += engine.BoolToInt(isMovable(p)) * m.eng.PodSize(p.Spec)
			}
			if c.size == 0 {
				m.assumeCordoned(n)
			} else if opts.KeepNode == nil || !opts.KeepNode(n.Name) {
				all = append(all, c)
			}
		}

		slices.SortStableFunc(all, func(a, b candidate) int { return cmp.Compare(a.size, b.size) })
		for _, c := range all {
			if m.received[c.n] == 0 { // a node that received pods is left for the next round
				m.tryEmptyNode(c.n)
			}
		}
	})
}

// tryEmptyNode moves all pods off a node, or none. Rebalance would reverse moves that raise the penalties.
func (m *moveSimulation) tryEmptyNode(n *engine.Node) {
	savepoint, penalty := m.savepoint(), m.penalty
	m.assumeCordoned(n)
	isStuck := slices.ContainsFunc(m.movablePods(n), func(p *engine.Pod) bool { return m.tryMove(p) != nil })
	if !isStuck && m.penalty <= penalty {
		m.result.Emptied = append(m.result.Emptied, n.Name)
		return
	}

	m.rollbackTo(savepoint)
}

// Rebalance moves pods whose node is no longer feasible for them, and pods for which another node has a lower penalty
// (preferences, PreferNoSchedule taints, soft spreads), unless other pods would lose as much by that. Utilization is
// not considered.
func (s *State) Rebalance(opts MoveOptions) Moves {
	return s.simulateMoves(opts, func(m *moveSimulation) {
		for _, n := range m.eng.Nodes() {
			for _, p := range m.movablePods(n) {
				if why := m.rebalancePod(p, n); why != nil {
					m.result.Stuck[podRefOf(p)] = *why
				}
			}
		}
	})
}

// rebalancePod moves a pod off its node n if it should move. It returns the reason if it should, but cannot.
func (m *moveSimulation) rebalancePod(p *engine.Pod, n *engine.Node) (why *Diagnosis) {
	savepoint := m.savepoint()
	m.assumeRemoved(p)
	here, fits := m.eng.NodePenalty(p.Template, n)
	shouldMove, mustMove := !fits, false
	if !fits { // a broken spread or affinity is part of the penalty, since a move can break those of other pods
		filter := Filter(m.eng.FilterNode(p.Template, n).Filter)
		mustMove = filter != "" && filter != FilterSpread && filter != FilterAffinity
	} else if here > 0 && here > m.eng.LeastPenalty(p.Template) {
		if to, _ := m.selectTarget(p); to != nil {
			there, _ := m.eng.NodePenalty(p.Template, to)
			shouldMove = there < here
		}
	}

	m.rollbackTo(savepoint)
	if !shouldMove {
		return nil
	}

	penalty := m.penalty
	why = m.tryMove(p)
	if why != nil || mustMove || m.penalty < penalty {
		return why
	}
	m.rollbackTo(savepoint)
	return m.blocked("other pods would lose as much as it gains")
}
