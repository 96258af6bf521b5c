package glue_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// farmTask is a row of a farm. An evicted task keeps its node for Grace, and is then pending again.
type farmTask struct {
	Team, Name, Gang, Node string
	GPUs                   int64
	Priority               int32
	Grace                  time.Duration
	Stopping               bool
	Evictions              int
}

func (t farmTask) forScheduler() (scheduler.Pod, bool) {
	return scheduler.Pod{
		Namespace: t.Team, Name: t.Name, Gang: t.Gang, Node: t.Node, Priority: t.Priority, Terminating: t.Stopping,
		Requests: scheduler.Resources{"gpu": t.GPUs},
	}, true
}

func (t *farmTask) evict(string) {
	if t.Stopping {
		return
	}

	t.Evictions++
	if t.Grace > 0 {
		t.Stopping = true
	} else {
		t.Node = ""
	}
}

func (t farmTask) isPending() bool  { return t.Node == "" }
func (t farmTask) isBound() bool    { return t.Node != "" }
func (t farmTask) isRunning() bool  { return t.isBound() && !t.Stopping }
func (t farmTask) isStopping() bool { return t.Stopping }

// resists reports whether o keeps its capacity although t preempts and waits.
func (t farmTask) resists(o farmTask) bool { return o.isRunning() && o.Priority >= t.Priority }

func (t farmTask) String() string {
	state := "pending"
	switch {
	case t.Stopping:
		state = "stopping on " + t.Node
	case t.isBound():
		state = "on " + t.Node
	}
	return fmt.Sprintf("%s/%s (%d GPUs, priority %d) %s", t.Team, t.Name, t.GPUs, t.Priority, state)
}

type farmNode struct {
	Name     string
	GPUs     int64
	Cordoned bool
}

func (n farmNode) forScheduler() (scheduler.Node, bool) {
	gpus := scheduler.Resources{"gpu": n.GPUs}
	return scheduler.Node{Name: n.Name, Unschedulable: n.Cordoned, Allocatable: gpus}, true
}

// farmState is the store at one revision.
type farmState struct {
	revision raftstore.Revision
	at       time.Time
	writes   []string // for the trace

	tasks   map[string]farmTask
	nodes   map[string]farmNode
	minimum map[string]int   // by gang
	quota   map[string]int64 // by team
}

func newFarmState() *farmState {
	return &farmState{
		at: time.Now(), tasks: map[string]farmTask{}, nodes: map[string]farmNode{},
		minimum: map[string]int{}, quota: map[string]int64{},
	}
}

func (s *farmState) successor(revision raftstore.Revision) *farmState {
	return &farmState{
		revision: revision, at: time.Now(), tasks: maps.Clone(s.tasks), nodes: maps.Clone(s.nodes),
		minimum: maps.Clone(s.minimum), quota: maps.Clone(s.quota),
	}
}

func (s *farmState) apply(ev clusterparts.Event[raftstore.KV]) {
	table, key, _ := strings.Cut(ev.Key[1:], "/")
	team, name, _ := strings.Cut(key, "/")
	if ev.Op == clusterparts.Delete {
		s.writes = append(s.writes, ev.Key+" is deleted")
		delete(s.tasks, key)
		delete(s.nodes, key)
		delete(s.quota, team)
		return
	}

	write := ev.Key
	switch table {
	case "tasks":
		s.tasks[key] = decode[farmTask](ev.Value)
		write = s.tasks[key].String()
	case "nodes":
		s.nodes[key] = decode[farmNode](ev.Value)
		write = fmt.Sprintf("node %+v", s.nodes[key])
	case "gangs":
		s.minimum[name] = decode[scheduler.Gang](ev.Value).Min
		write = fmt.Sprint(name, " has Min ", s.minimum[name])
	case "quotas":
		s.quota[team] = decode[scheduler.Quota](ev.Value).Hard["gpu"]
		write = fmt.Sprint(team, " has a quota of ", s.quota[team])
	}
	s.writes = append(s.writes, write)
}

func (s *farmState) count(matches func(farmTask) bool) (n int) {
	for _, t := range s.tasks {
		if matches(t) {
			n++
		}
	}
	return n
}

func (s *farmState) sumGPUs(matches func(farmTask) bool) (gpus int64) {
	for _, t := range s.tasks {
		if matches(t) {
			gpus += t.GPUs
		}
	}
	return gpus
}

func (s *farmState) countMembers(gang string, matches func(farmTask) bool) int {
	return s.count(func(t farmTask) bool { return t.Gang == gang && matches(t) })
}

// missing returns how many running members the task's gang lacks; 0 without a gang.
func (s *farmState) missing(t farmTask) int {
	return max(0, s.minimum[t.Gang]-s.countMembers(t.Gang, farmTask.isRunning))
}

// slotsOn returns how many tasks like t fit on a node, beside the tasks that hold their capacity.
func (s *farmState) slotsOn(node string, t farmTask, holds func(farmTask) bool) int {
	if s.nodes[node].Cordoned {
		return 0
	}
	used := s.sumGPUs(func(o farmTask) bool { return o.Node == node && holds(o) })
	return int(max(0, s.nodes[node].GPUs-used) / t.GPUs)
}

// fitsNodes reports whether the nodes take a pending task, with as many members as its gang lacks.
func (s *farmState) fitsNodes(t farmTask, holds func(farmTask) bool) bool {
	slots := 0
	for node := range s.nodes {
		slots += s.slotsOn(node, t, holds)
	}
	return slots >= max(1, s.missing(t)) && s.countMembers(t.Gang, farmTask.isPending) >= s.missing(t)
}

// fitsQuota is like fitsNodes, for the team's quota.
func (s *farmState) fitsQuota(t farmTask, holds func(farmTask) bool) bool {
	limit, isLimited := s.quota[t.Team]
	used := s.sumGPUs(func(o farmTask) bool { return o.Team == t.Team && holds(o) })
	return !isLimited || used+int64(max(1, s.missing(t)))*t.GPUs <= limit
}

// mayStart reports whether a task can start once it has preempted, and all that stop are gone.
func (s *farmState) mayStart(t farmTask) bool {
	return t.isPending() && s.fitsNodes(t, t.resists) && s.fitsQuota(t, t.resists)
}

// checkQuiet checks that no task waits beside capacity that it may use, and that no gang is half bound.
func (s *farmState) checkQuiet(preempts bool) error {
	isAtRest := s.count(farmTask.isStopping) == 0
	for _, name := range slices.Sorted(maps.Keys(s.tasks)) {
		t := s.tasks[name]
		_, hasNode := s.nodes[t.Node]
		// A gang with too few pods is left alone, since its owner may still be creating them.
		isHalfBound := s.missing(t) > 0 && s.countMembers(t.Gang, farmTask.isPending) >= s.missing(t)
		mayTry := t.isPending() && s.fitsQuota(t, farmTask.isBound)

		switch {
		case t.isRunning() && !hasNode:
			return fmt.Errorf("%v stays on a lost node", t)
		case t.isRunning() && isHalfBound && isAtRest:
			return fmt.Errorf("%v stays in a half bound gang", t)
		case mayTry && s.fitsNodes(t, farmTask.isBound) && (isAtRest || !preempts || !s.mayYield(t)):
			return fmt.Errorf("%v waits beside free capacity", t)
		case mayTry && preempts && isAtRest && s.fitsNodes(t, t.resists):
			return fmt.Errorf("%v waits although it can preempt", t)
		}
	}
	return nil
}

// mayYield reports whether a reservation that can still be used may be in the way of t. That of t itself counts if t
// is in a gang, whose members wait for each other's victims.
func (s *farmState) mayYield(t farmTask) bool {
	return s.count(func(o farmTask) bool {
		return (o != t || t.Gang != "") && o.Priority >= t.Priority && s.mayStart(o)
	}) > 0
}

// farmHistory has a state for each revision that has changed a table.
type farmHistory []*farmState

func (h farmHistory) last() *farmState { return h[len(h)-1] }

func (h farmHistory) trace() string {
	var text strings.Builder
	for _, s := range h[1:] {
		fmt.Fprintf(&text, "%9v r%d: %s\n", s.at.Sub(h[0].at), s.revision, strings.Join(s.writes, "; "))
	}
	return text.String()
}

// decisions returns the tasks that the i-th state has bound, and those that it has evicted as they were before.
func (h farmHistory) decisions(i int) (bound, evicted []farmTask) {
	for name, t := range h[i].tasks {
		switch old := h[i-1].tasks[name]; {
		case old.isPending() && t.isBound():
			bound = append(bound, t)
		case t.Evictions > old.Evictions:
			evicted = append(evicted, old)
		}
	}
	return bound, evicted
}

// anyView reports whether f holds for something that the scheduler may have seen before the i-th state. Its watches
// are independent. But gangs go with the tasks, because a Min is a premise of each decision about the members.
func (h farmHistory) anyView(i int, f func(*farmState) bool) bool {
	oldest := i - 1
	for oldest > 0 && h[i].at.Sub(h[oldest].at) < staleFor {
		oldest--
	}

	recent := h[oldest:i]
	sameNodes := func(a, b *farmState) bool { return maps.Equal(a.nodes, b.nodes) }
	sameQuota := func(a, b *farmState) bool { return maps.Equal(a.quota, b.quota) }
	ofNodes := slices.CompactFunc(slices.Clone(recent), sameNodes)
	ofQuota := slices.CompactFunc(slices.Clone(recent), sameQuota)

	for _, s := range slices.Backward(recent) {
		for _, n := range ofNodes {
			for _, q := range ofQuota {
				if f(&farmState{tasks: s.tasks, minimum: s.minimum, nodes: n.nodes, quota: q.quota}) {
					return true
				}
			}
		}
	}
	return false
}

// checkDecisions judges each binding and eviction from the given state on.
func (h farmHistory) checkDecisions(first int) error {
	for i := first; i < len(h); i++ {
		bound, evicted := h.decisions(i)
		for _, t := range bound {
			if err := h.checkBinding(i, t); err != nil {
				return fmt.Errorf("r%d: %v: %w", h[i].revision, t, err)
			}
		}

		for _, t := range evicted {
			if !h.anyView(i, func(s *farmState) bool { return s.mustLeave(t) || len(s.preemptorsOf(t)) > 0 }) {
				return fmt.Errorf("r%d: %v is evicted, but no task can start in its place", h[i].revision, t)
			}
		}
	}
	return nil
}

func (h farmHistory) checkBinding(i int, t farmTask) error {
	used := h[i].sumGPUs(func(o farmTask) bool { return o.Team == t.Team && o.isBound() })
	isWithinQuota := func(s *farmState) bool {
		limit, isLimited := s.quota[t.Team]
		return !isLimited || used <= limit
	}

	switch node := h[i].nodes[t.Node]; {
	case h[i].missing(t) > 0:
		return fmt.Errorf("the gang is bound below its Min of %d", h[i].minimum[t.Gang])
	case node.Cordoned || h[i].sumGPUs(func(o farmTask) bool { return o.Node == t.Node }) > node.GPUs:
		return fmt.Errorf("it does not fit on %+v", node)
	case !h.anyView(i, isWithinQuota):
		return fmt.Errorf("the team exceeds its quota with %d GPUs", used)
	}
	return nil
}

// mustLeave reports whether a bound task has lost its node, or too much of its gang.
func (s *farmState) mustLeave(t farmTask) bool {
	_, hasNode := s.nodes[t.Node]
	return !hasNode || s.missing(t) > 0
}

// preemptorsOf returns the tasks that may start on the victim's node. A gang goes as a whole, so the nodes of the
// victim's fellows count too.
func (s *farmState) preemptorsOf(victim farmTask) (preemptors []farmTask) {
	for _, t := range s.tasks {
		isInTheWay := func(o farmTask) bool {
			isVictim := o.Name == victim.Name || victim.Gang != "" && o.Gang == victim.Gang
			return isVictim && o.isBound() && s.slotsOn(o.Node, t, t.resists) > 0
		}
		if t.Priority > victim.Priority && s.mayStart(t) && s.count(isInTheWay) > 0 {
			preemptors = append(preemptors, t)
		}
	}
	return preemptors
}

// checkPreemptorsStarted is for a round with one change. Each time that a node is cleared, some task of a higher
// priority must start for it. That fails if preemptors exceed a quota together, and if a reservation ends early, so
// that a victim returns and is evicted again.
func (h farmHistory) checkPreemptorsStarted(first int) error {
	for priority := range int32(2) {
		started, cleared, forGangs := 0, 0, 0
		isClearing := map[string]bool{} // by node, until its next binding
		for i := first; i < len(h); i++ {
			bound, evicted := h.decisions(i)
			for _, t := range bound {
				delete(isClearing, t.Node)
				if t.Priority > priority {
					started++
				}
			}

			for _, t := range evicted {
				switch {
				case t.Priority < priority || h[i-1].mustLeave(t) || h.isOvertaken(i, t):
				case t.Gang != "": // one preemptor can cost a gang all its nodes
					forGangs = 1
				case !isClearing[t.Node]:
					isClearing[t.Node] = true
					cleared++
				}
			}
		}

		cleared = max(cleared, forGangs)
		if cleared > started {
			return fmt.Errorf("from r%d on, %d nodes were cleared for %d tasks above priority %d",
				h[first].revision, cleared, started, priority)
		}
	}
	return nil
}

// isOvertaken reports whether a task that outranks a preemptor of the victim may have taken its reservation. Such a
// task starts on the victim's node, or got its chance only after the eviction in the i-th state.
func (h farmHistory) isOvertaken(i int, victim farmTask) bool {
	before := h[i-1]
	preemptors := before.preemptorsOf(victim)
	for later := i; later < len(h); later++ {
		bound, _ := h.decisions(later)
		for _, t := range bound {
			old := before.tasks[t.Name]
			hadChance := before.mayStart(old) && before.fitsQuota(old, farmTask.isBound)
			// A gang that loses one reservation may lose all.
			isOvertaken := func(o farmTask) bool {
				return o.Priority < t.Priority && (!hadChance || t.Node == victim.Node || o.Gang != "")
			}
			if slices.ContainsFunc(preemptors, isOvertaken) {
				return true
			}
		}
	}
	return false
}
