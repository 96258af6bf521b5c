package machines

import (
	"cmp"
	"maps"
	"runtime"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// phase is how far a machine has come. Each is stored before the call that it stands for, so the next leader can repeat
// that.
type phase string

const (
	requested phase = "Requested" // Create is due
	created   phase = "Created"
	joined    phase = "Joined"
	draining  phase = "Draining"
	deleting  phase = "Deleting" // Forget and Delete are due
	deleted   phase = "Deleted"  // the record stays for a while, since a Create that seemed to fail may yet take effect
	dropped   phase = ""         // it has no record
)

// record is a machine's row in the store. It alone makes a machine the addon's: a label could be copied.
type record struct {
	Group     string   `json:"group"`
	Phase     phase    `json:"phase"`
	Tokens    []string `json:"tokens,omitempty"` // the IDs of those to delete
	WasListed bool     `json:"wasListed,omitempty"`
}

// machine is all that a plan knows of one. The durations are by the clock of this leader, and begin anew with the next.
type machine struct {
	record
	name         string
	node         cluster.NodeInfo // zero without a row
	nodeRevision raftstore.Revision
	pods         []*workload.Pod // those that a drain waits for
	hasData      bool
	isBusy       bool // a call of the Provider is under way
	isListed     bool
	missed       int // the lists in a row that have lacked it

	inPhaseFor, idleFor, lostFor time.Duration
}

func (m *machine) isKept() bool {
	_, isLabelled := m.node.Labels[LabelKeep]
	return m.hasData || isLabelled
}

func (m *machine) isInUse() bool {
	return m.isKept() || m.node.Status.State.HasLease() && (len(m.pods) > 0 || !m.node.Status.Worker)
}

// isGone trusts a lease over a list, and no single list.
func (m *machine) isGone(timeout time.Duration) bool {
	return m.missed >= 2 && (m.WasListed || m.inPhaseFor >= timeout) && !m.node.Status.State.HasLease()
}

// isAvailable is false for a node that an operator has set aside.
func (m *machine) isAvailable() bool {
	n := &m.node
	return m.Phase == joined && !m.isKept() && n.Status.State == cluster.Up && !n.Cordoned && !n.Status.Cordoned &&
		!n.IsDraining()
}

// isIdle is false for a node that an operator has cordoned, and for pods that would lose their work.
func (m *machine) isIdle(below float64) bool {
	if !m.isAvailable() {
		return false
	}

	requests := map[string]float64{scheduler.ResourcePods: float64(len(m.pods))}
	for _, p := range m.pods {
		if below < 0 || p.Gang != "" || p.Origin.Kind != workload.Deployment && p.Origin.Kind != workload.StatefulSet {
			return false
		}
		for resource, amount := range p.Requests {
			requests[resource] += float64(amount)
		}
	}

	for resource, offered := range m.node.Status.Resources {
		if amount := requests[resource]; amount > 0 && amount >= below*float64(offered) {
			return false
		}
	}

	return true
}

type transition struct {
	machine
	to  phase
	why string
}

type plan struct {
	transitions []transition
	add         map[string]int // by group
	needed      []string       // idle machines whose pods fit nowhere else
}

// planner makes one plan. It does no I/O and reads no clock.
type planner struct {
	*Config
	machines []machine
	paused   map[string]bool  // groups that have failed to deliver
	fork     *scheduler.State // the planner's to change; nil if the application places the pods

	plan
	existing, serving map[string]int // by group: what counts against Max, and towards Min
}

const (
	// A plan shares the scheduler's lock, so its simulations are bounded. The next plan goes on.
	maxAdditions   = 200 // of a group
	maxDrainTrials = 20
)

func (p planner) makePlan() (plan, error) {
	p.add, p.existing, p.serving = map[string]int{}, map[string]int{}, map[string]int{}
	var coming, empty []machine
	for _, m := range p.machines {
		next, why := p.nextPhase(&m)
		if next != m.Phase {
			p.transitions = append(p.transitions, transition{m, next, why})
		}
		if next != dropped && next != deleted {
			p.existing[m.Group]++
		}
		if m.isAvailable() && len(m.pods) == 0 {
			empty = append(empty, m)
		}

		if m.Phase == requested || m.Phase == created {
			// Also one that has just failed, so that its group is paused first.
			coming = append(coming, m)
			p.serving[m.Group]++
		} else if next == joined && m.node.Status.State != cluster.Lost {
			p.serving[m.Group]++
		}
	}

	// An empty machine counts as still coming: if a taint or a condition keeps a pod off it, the next would be no
	// better.
	err := p.planAdditions(slices.Concat(coming, empty))
	if err == nil && len(coming)+len(p.add) == 0 { // a gang leaves its first machines empty until the last has come
		p.planDrains()
	}

	return p.plan, err
}

func (p *planner) nextPhase(m *machine) (next phase, why string) {
	state, isLate := m.node.Status.State, m.inPhaseFor >= p.Timeout
	if m.isBusy {
		return m.Phase, ""
	}
	if state != "" && !m.node.Status.Worker {
		return dropped, "it has become a server"
	}

	switch m.Phase {
	case requested, created:
		switch {
		case p.isSchedulable(m), m.hasData, len(m.pods) > 0:
			return joined, "it has joined"
		case m.Phase == created && (isLate || m.isGone(p.Timeout)):
			if m.isKept() {
				return joined, "it is to be kept"
			}
			return deleting, "it has not joined"
		}
	case joined, draining:
		switch isDrained := m.Phase == draining; {
		case m.isKept():
			return joined, "it is to be kept"
		case state == "":
			return deleting, "its node was forgotten"
		case m.isGone(p.Timeout):
			return deleting, "it is gone"
		case m.lostFor >= p.Timeout && len(m.pods) == 0:
			return deleting, "its node stays lost"
		case isDrained && !m.node.Draining:
			return joined, "it was uncordoned"
		case isDrained && len(m.pods) == 0:
			return deleting, "it is drained"
		case isDrained && isLate:
			return joined, "its drain takes too long"
		}
	case deleting:
		if m.isInUse() {
			return joined, "it has come into use"
		}
	case deleted:
		if m.isListed {
			return deleting, ""
		} else if isLate && m.missed > 0 {
			return dropped, ""
		}
	}

	return m.Phase, ""
}

// isSchedulable also asks the scheduler, which may be behind the rows. Otherwise a machine would for a moment count
// neither as coming nor as there.
func (p *planner) isSchedulable(m *machine) bool {
	if isUp := m.node.Status.State == cluster.Up; !isUp || p.fork == nil {
		return isUp
	}
	n, known := p.fork.Node(m.name)
	return known && !slices.ContainsFunc(n.Taints, func(t scheduler.Taint) bool {
		return t.Key == "node.kubernetes.io/not-ready"
	})
}

// operatorsPart is what a token puts into the row of a machine's node.
func (g Group) operatorsPart() cluster.NodeInfo {
	labels := clusterparts.Labels{}
	maps.Copy(labels, g.Labels)
	labels[LabelGroup] = g.Name
	return cluster.NodeInfo{Labels: labels, Taints: g.Taints}
}

// expectNode prefers a real machine to the template: if that promises too much, one pod would bring Max machines.
func (p *planner) expectNode(g Group) cluster.NodeInfo {
	n := g.operatorsPart()
	n.Name, n.Status.State, n.Status.Resources = g.Name, cluster.Up, g.Resources
	n.Status.Labels = clusterparts.Labels{"kubernetes.io/os": runtime.GOOS, "kubernetes.io/arch": runtime.GOARCH}
	for _, m := range p.machines {
		if s := m.node.Status; m.Group == g.Name && s.State == cluster.Up && s.RunsPods {
			n.Status.Resources, n.Status.Labels = s.Resources, s.Labels
			break
		}
	}

	return n
}

func (p *planner) planAdditions(coming []machine) error {
	var shapes []scheduler.Shape
	expected := map[string]cluster.NodeInfo{}
	for _, g := range p.Groups {
		expected[g.Name] = p.expectNode(g)
		room := min(g.Max-p.existing[g.Name], maxAdditions)
		if room <= 0 || p.paused[g.Name] {
			continue
		}

		if lacking := g.Min - p.serving[g.Name]; lacking > 0 {
			p.add[g.Name] = min(lacking, room)
		}

		shapes = append(shapes, scheduler.Shape{
			Node:  expected[g.Name].ForScheduler(),
			Price: cmp.Or(g.Price, 1),
			Most:  room,
		})
	}

	if len(p.add) > 0 || len(shapes) == 0 || p.fork == nil || p.fork.Stats().Pending == 0 {
		// Those for Min may do for the pods too.
		return nil
	}

	fork := p.fork.Fork() // drains must see the machines as they are
	for _, m := range coming {
		if n, known := expected[m.Group]; known {
			n.Name = m.name
			if err := fork.SetNode(n.ForScheduler()); err != nil {
				return err
			}
		}
	}

	additions, err := fork.Provision(shapes, nil)
	for _, a := range additions {
		p.add[a.Shape] = a.Count
	}

	return err
}

// planDrains takes all empty machines at once, and others one at a time, so that no two count on the same room.
func (p *planner) planDrains() {
	isShrinking := slices.ContainsFunc(p.machines, func(m machine) bool { return m.Phase == draining })
	isDue := func(m machine) bool {
		g, known := p.findGroup(m.Group)
		return known && m.idleFor >= p.IdleAfter && m.node.Status.Worker && p.serving[m.Group] > g.Min
	}

	drain := func(m machine) {
		p.transitions, isShrinking = append(p.transitions, transition{m, draining, "it is idle"}), true
		p.serving[m.Group]--
	}

	for _, m := range p.machines {
		if len(m.pods) == 0 && isDue(m) {
			drain(m)
		}
	}

	for _, m := range p.machines {
		switch {
		case isShrinking || p.fork == nil || len(p.needed) == maxDrainTrials:
			return
		case !isDue(m):
		case len(p.fork.Drain(m.name, scheduler.MoveOptions{}).Moves) >= len(m.pods):
			drain(m)
		default:
			p.needed = append(p.needed, m.name)
		}
	}
}
