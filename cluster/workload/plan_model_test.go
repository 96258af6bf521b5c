package workload

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// modelCluster plays the store and the nodes for one set. Each plan is made twice, by Plan and by a planner that is
// told only the changes, and the two must agree.
type modelCluster struct {
	t       *testing.T
	rng     *rand.Rand
	in      Input
	pods    map[string]*Pod
	nodes   map[string]scheduler.Node
	planner *planner
	last    Changes
	trace   []string

	minHealthy int         // of a disruption budget; 0: there is none
	successes  map[int]int // by completion index
	check      func(Changes)
}

var modelEpoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func newModelCluster(t *testing.T, seed uint64, set Set) *modelCluster {
	m := &modelCluster{
		t:         t,
		rng:       rand.New(rand.NewPCG(seed, 1)),
		pods:      map[string]*Pod{},
		nodes:     map[string]scheduler.Node{},
		successes: map[int]int{},
		in: Input{
			Key:     "default/app",
			Owner:   "/apps/default/app",
			Created: 7,
			Now:     modelEpoch,
			History: map[string]Pod{},
		},
		check: func(Changes) {},
	}

	m.changeSet(func(s *Set) { *s = set })
	return m
}

func (m *modelCluster) failf(format string, args ...any) {
	m.t.Helper()
	for _, line := range m.trace[max(len(m.trace)-12, 0):] {
		m.t.Log(line)
	}
	set, _ := json.Marshal(m.in.Set)
	status, _ := json.Marshal(m.in.Status)
	m.t.Fatalf("%s\nset: %s\nstatus: %s", fmt.Sprintf(format, args...), set, status)
}

func (m *modelCluster) changeSet(change func(*Set)) {
	change(&m.in.Set)
	m.trace = append(m.trace, fmt.Sprintf("set: replicas %d, image %s, paused %v",
		m.in.Set.Replicas, m.in.Set.Pod.Image, m.in.Set.Paused))
	m.in.History[m.in.Set.templateHash()] = m.in.Set.Pod
	if m.planner == nil || !m.planner.fitsSet(&m.in.Set) {
		m.planner = newPlanner(&m.in.Set)
		for _, p := range m.pods {
			m.planner.pods.putPod(p)
		}
		for name, n := range m.nodes {
			m.planner.setNode(name, &n)
		}
	}
}

func (m *modelCluster) storePod(p Pod) {
	m.pods[p.Name] = &p
	m.planner.pods.putPod(&p)
}

func (m *modelCluster) removePod(name string) {
	delete(m.pods, name)
	m.planner.pods.dropPod(name)
}

func (m *modelCluster) listPods(chosen func(*Pod) bool) (pods []Pod) {
	for _, name := range slices.Sorted(maps.Keys(m.pods)) {
		if chosen(m.pods[name]) {
			pods = append(pods, *m.pods[name])
		}
	}
	return pods
}

func anyPod(*Pod) bool { return true }

func (m *modelCluster) isAvailable(p *Pod) bool {
	return p.isHealthy() && !p.Status.ReadySince.Add(m.in.Set.MinReady).After(m.in.Now)
}

func (m *modelCluster) isCurrent(p *Pod) bool { return p.Origin.Template == m.planner.hash }

func (m *modelCluster) countPods(chosen func(*Pod) bool) int { return len(m.listPods(chosen)) }

// planOnce makes a plan, applies it, and reports whether it changed a pod.
func (m *modelCluster) planOnce() bool {
	in := m.in
	in.Pods, in.Nodes = m.listPods(anyPod), slices.Collect(maps.Values(m.nodes))
	m.rng.Shuffle(len(in.Pods), func(i, j int) { in.Pods[i], in.Pods[j] = in.Pods[j], in.Pods[i] })

	if m.minHealthy > 0 {
		all, _ := clusterparts.NewSelector(nil)
		allowed := m.countPods((*Pod).isHealthy) - m.minHealthy
		in.Budgets = []scheduler.Budget{{Namespace: "default", Name: "b", Selector: all, Allowed: int32(allowed)}}
	}

	status := in.Status.clone()
	c, err := Plan(in)
	if err != nil || !reflect.DeepEqual(in.Status, status) ||
		len(in.Set.Pod.Labels)+len(in.Set.Pod.Env)+len(in.Set.Pod.Claims) > 0 {
		m.failf("Plan failed or changed its input: %v", err)
	}

	other := m.planner.planChanges(in, func(p *Pod) string { return spendBudgets(in.Budgets, p) })
	if !reflect.DeepEqual(c, other) {
		m.failf("the planners differ:\n%+v\n%+v", c, other)
	}

	if n := len(c.Create) + len(c.Delete); in.Limit > 0 && n > in.Limit {
		m.failf("%d changes", n)
	}

	m.trace = append(m.trace, fmt.Sprintf("plan: +%v -%v %+v %v",
		namesOf(c.Create), namesOf(c.Delete), c.Status.PodCounts, c.Status.Templates))
	m.check(c)

	for _, p := range c.Delete {
		p.Status.Stop = Delete
		if p.Status.Node == "" || p.Finished() {
			m.removePod(p.Name)
		} else {
			m.storePod(p)
		}
	}

	for _, p := range c.Create {
		if err := p.Validate(); m.pods[p.Name] != nil || err != nil {
			m.failf("%s exists or is invalid: %v", p.Name, err)
		}
		m.storePod(p)
	}

	m.in.Status, m.last = c.Status, c
	return len(c.Create)+len(c.Delete) > 0
}

func namesOf(pods []Pod) (names []string) {
	for _, p := range pods {
		names = append(names, p.Name)
	}
	return names
}

// advancePod takes a pod one step further in an untroubled life, and reports whether there was one.
func (m *modelCluster) advancePod(p Pod) bool {
	switch s := &p.Status; {
	case p.Finished():
		return false
	case s.Stop == Delete:
		m.removePod(p.Name)
		return true
	case s.Stop == Move:
		*s = PodStatus{Created: s.Created, ReadySince: s.ReadySince}
	case s.Node == "":
		s.Node, s.Phase = fmt.Sprint("n", m.rng.IntN(3)), Running
	case !s.Ready && p.Image != "bad":
		s.Ready, s.ReadySince = true, m.in.Now
	case p.Origin.Kind == Job:
		s.Phase, s.Ready, s.Exit = Succeeded, false, &Exit{Time: m.in.Now}
		m.successes[p.Origin.Index]++
	default:
		return false
	}

	m.storePod(p)
	return true
}

// troublePod makes a pod unready, moves it, or deletes it.
func (m *modelCluster) troublePod(p Pod) {
	switch s := &p.Status; m.rng.IntN(4) {
	case 0:
		s.Ready = false
	case 1:
		if s.Node != "" && s.Stop == "" && !p.Finished() {
			s.Stop = Move
		}
	case 2:
		s.Stop = Delete
		if s.Node == "" {
			m.removePod(p.Name)
			return
		}
	case 3:
		if p.Origin.Kind == Job && s.Phase == Running && s.Stop == "" {
			s.Phase, s.Ready, s.Exit = Failed, false, &Exit{Code: 1, Time: m.in.Now}
		}
	}

	m.storePod(p)
}

// runAtRandom mixes plans, the steps of pods, trouble, time and the test's own changes.
func (m *modelCluster) runAtRandom(steps int, change func()) {
	for range steps {
		pods := m.listPods(anyPod)
		switch n := m.rng.IntN(100); {
		case n < 30 || len(pods) == 0:
			m.planOnce()
		case n < 80:
			m.advancePod(pods[m.rng.IntN(len(pods))])
		case n < 85:
			m.troublePod(pods[m.rng.IntN(len(pods))])
		case n < 97:
			m.in.Now = m.in.Now.Add(time.Duration(m.rng.IntN(3000)) * time.Millisecond)
		default:
			change()
		}
	}
}

// settle lets everything take its course, and time pass only as far as the plans ask for.
func (m *modelCluster) settle() {
	for range 2000 {
		before := m.in.Status
		moved := m.planOnce() || !sameStatus(before, m.in.Status)
		for _, p := range m.listPods(anyPod) {
			moved = m.advancePod(p) || moved
		}

		if !moved && m.last.Again == 0 {
			return
		}
		if !moved {
			m.in.Now = m.in.Now.Add(m.last.Again)
		}
	}

	m.failf("it does not come to rest")
}

func (m *modelCluster) expectRolledOut(replicas int) {
	m.t.Helper()
	current := m.countPods(func(p *Pod) bool { return m.isCurrent(p) && m.isAvailable(p) })
	s := m.in.Status
	if len(m.pods) != replicas || current != replicas || s.State != Complete || s.Available != replicas {
		m.failf("at rest: %d pods, %d of them updated and available; want %d", len(m.pods), current, replicas)
	}
}

func (m *modelCluster) changeImage(s *Set) {
	s.Pod.Image = []string{"1", "2", "3", "bad"}[m.rng.IntN(4)]
}

func (m *modelCluster) randomAmount() Amount {
	return []Amount{0, 0, 1, 2, Percent(10), Percent(34), Percent(100)}[m.rng.IntN(7)]
}

// eachModel runs a test for many seeds. One unit is one history of some 300 steps.
func eachModel(t *testing.T, kind Kind, test func(*modelCluster)) {
	for seed := range scale.Seeds(t, scale.ForRace(200, 40)) {
		m := newModelCluster(t, seed, Set{Kind: kind})
		m.trace = []string{fmt.Sprint("seed ", seed)}
		m.in.Limit = []int{0, 0, 1, 3}[m.rng.IntN(4)]
		m.changeSet(func(s *Set) {
			s.Pod.AtMostOne = m.rng.IntN(4) == 0
			if kind != Job {
				s.MinReady = time.Duration(m.rng.IntN(3)) * time.Second
			}
		})

		test(m)
	}
}

// checkUpdateKeeps fails if a plan takes available or ready pods away so that fewer than floor are left, or breaks the
// budget.
func (m *modelCluster) checkUpdateKeeps(c Changes, floor int) {
	available, healthy := 0, 0
	for _, p := range c.Delete {
		if m.isAvailable(&p) {
			available++
		}
		if p.isHealthy() {
			healthy++
		}
	}

	if left := m.countPods(m.isAvailable) - available; available > 0 && left < floor {
		m.failf("%d pods stay available, want %d", left, floor)
	}
	if left := m.countPods((*Pod).isHealthy) - healthy; healthy > 0 && left < max(floor, m.minHealthy) {
		m.failf("%d pods stay healthy; the strategy wants %d, and the budget %d", left, floor, m.minHealthy)
	}
}

func TestDeploymentKeepsItsLimits(t *testing.T) {
	scale.Gate(t)

	eachModel(t, Deployment, func(m *modelCluster) {
		replicas := 1 + m.rng.IntN(12)
		m.changeSet(func(s *Set) {
			s.Replicas, s.MaxUnavailable = replicas, m.randomAmount()
			if !s.Pod.AtMostOne {
				s.MaxSurge = m.randomAmount()
			}
		})

		surge := m.in.Set.MaxSurge.resolve(replicas, true)
		unavailable := m.in.Set.MaxUnavailable.resolve(replicas, false)
		if m.in.Set.MaxSurge == 0 && m.in.Set.MaxUnavailable == 0 {
			surge, unavailable = (replicas+3)/4, replicas/4
			if m.in.Set.Pod.AtMostOne {
				surge = 0
			}
		}

		if surge+unavailable == 0 {
			unavailable = 1
		}

		m.minHealthy = m.rng.IntN(2) * (replicas - 1)
		m.check = func(c Changes) {
			m.checkUpdateKeeps(c, replicas-unavailable)
			if active := m.countPods((*Pod).isActive) + len(c.Create) - len(c.Delete); active > replicas+surge {
				m.failf("%d pods, want at most %d", active, replicas+surge)
			}
			if m.in.Set.Pod.AtMostOne && len(c.Create) > 0 && len(m.pods)+len(c.Create) > replicas {
				m.failf("%d pods may run at once", len(m.pods)+len(c.Create))
			}
		}

		m.runAtRandom(300, func() { m.changeSet(m.changeImage) })
		m.changeSet(func(s *Set) { s.Pod.Image = "last" })
		m.settle()
		m.expectRolledOut(replicas)
	})
}

func TestDeploymentSurvivesScalingAndPauses(t *testing.T) {
	scale.Gate(t)

	eachModel(t, Deployment, func(m *modelCluster) {
		m.changeSet(func(s *Set) {
			s.Replicas, s.Strategy, s.History = 5, []Strategy{"", Recreate}[m.rng.IntN(2)], m.rng.IntN(3)-1
		})

		m.check = func(c Changes) {
			for _, p := range c.Create {
				mixed := slices.ContainsFunc(m.listPods(anyPod), func(o Pod) bool {
					return o.Origin.Template != p.Origin.Template
				})

				if mixed && m.in.Set.Strategy == Recreate && !m.in.Set.Paused && m.isCurrent(&p) &&
					m.countPods(m.isCurrent) == 0 {
					m.failf("%s starts beside pods of another template", p.Name)
				}

				known := slices.ContainsFunc(m.in.Status.Templates, func(t TemplateStatus) bool {
					return t.Hash == p.Origin.Template
				})

				if m.in.Set.Paused && !known {
					m.failf("%s rolls out during a pause", p.Name)
				}
			}
		}

		m.runAtRandom(300, func() {
			m.changeSet([]func(*Set){
				m.changeImage,
				func(s *Set) { s.Replicas = m.rng.IntN(12) },
				func(s *Set) { s.Paused = !s.Paused },
			}[m.rng.IntN(3)])
		})

		m.changeSet(func(s *Set) { s.Pod.Image, s.Paused = "last", false })
		m.settle()
		m.expectRolledOut(m.in.Set.Replicas)
		if kept := len(m.in.Status.Templates) - 1; kept > countOrDefault(m.in.Set.History, 10) {
			m.failf("%d earlier templates are kept", kept)
		}
	})
}

func TestStatefulSetKeepsItsOrder(t *testing.T) {
	scale.Gate(t)

	eachModel(t, StatefulSet, func(m *modelCluster) {
		set := &m.in.Set
		m.changeSet(func(s *Set) {
			s.Replicas = 4
			s.Unordered = m.rng.IntN(3) == 0
			s.FirstOrdinal = m.rng.IntN(2) * 3
			s.MaxUnavailable = Amount(m.rng.IntN(3))
			s.Claims = []Claim{{Name: "data"}}
		})

		m.check = func(c Changes) {
			wanted := func(p *Pod) bool { return p.Origin.Index < set.FirstOrdinal+set.Replicas }
			for i, p := range c.Create {
				before := m.countPods(func(o *Pod) bool { return o.Origin.Index < p.Origin.Index && m.isAvailable(o) })
				if !set.Unordered && before != p.Origin.Index-set.FirstOrdinal || !wanted(&p) ||
					p.Name != fmt.Sprint("app-", p.Origin.Index) {
					m.failf("%s starts with %d available before it", p.Name, before)
				}
				if c.CreateClaims[i].Name != "data-"+p.Name || p.Claims[0] != "data-"+p.Name {
					m.failf("%s has the claims %v", p.Name, p.Claims)
				}
			}

			for _, p := range c.Delete {
				later := m.countPods(func(o *Pod) bool { return o.Origin.Index > p.Origin.Index })
				if !wanted(&p) && !set.Unordered && later > 0 ||
					wanted(&p) && (m.isCurrent(&p) || p.Origin.Index < set.FirstOrdinal+set.Partition) {
					m.failf("%s is deleted, with %d after it", p.Name, later)
				}
			}

			c.Delete = slices.DeleteFunc(slices.Clone(c.Delete), func(p Pod) bool { return !wanted(&p) })
			m.checkUpdateKeeps(c, set.Replicas-max(int(set.MaxUnavailable), 1))
		}

		m.runAtRandom(300, func() {
			m.changeSet([]func(*Set){
				m.changeImage,
				func(s *Set) { s.Replicas = m.rng.IntN(7) },
				func(s *Set) { s.Partition = m.rng.IntN(4) },
			}[m.rng.IntN(3)])
		})

		m.changeSet(func(s *Set) { s.Pod.Image, s.Partition = "last", 0 })
		m.settle()
		m.expectRolledOut(set.Replicas)
	})
}

func TestDaemonSetFollowsTheNodes(t *testing.T) {
	scale.Gate(t)

	eachModel(t, DaemonSet, func(m *modelCluster) {
		m.changeSet(func(s *Set) {
			s.Pod.NodeSelector = (clusterparts.Labels{"edge": "yes"})
			if m.rng.IntN(2) == 0 && !s.Pod.AtMostOne {
				s.MaxSurge = 2
			}
		})

		changeNode := func() {
			n := scheduler.Node{Name: fmt.Sprint("n", m.rng.IntN(8)), Labels: clusterparts.Labels{"edge": "yes"}}
			switch m.rng.IntN(8) {
			case 0:
				delete(m.nodes, n.Name)
				m.planner.setNode(n.Name, nil)
				return
			case 1:
				n.Labels = nil
			case 2:
				n.Taints = []scheduler.Taint{{Key: "broken", Effect: scheduler.NoExecute}}
			case 3:
				n.Unschedulable = true
			}

			m.nodes[n.Name] = n
			m.planner.setNode(n.Name, &n)
		}

		fits := func(node string) bool { return m.nodes[node].Labels != nil && m.nodes[node].Taints == nil }
		countFitting := func() int {
			return len(slices.DeleteFunc(slices.Collect(maps.Keys(m.nodes)), func(n string) bool { return !fits(n) }))
		}

		for range 8 {
			changeNode()
		}

		m.check = func(c Changes) {
			for _, p := range c.Create {
				there := m.countPods(func(o *Pod) bool {
					return o.Origin.Node == p.Origin.Node && (m.in.Set.MaxSurge == 0 || o.isActive() && m.isCurrent(o))
				})
				if !fits(p.Origin.Node) || there > 0 {
					m.failf("%s is for %s, which has %d", p.Name, p.Origin.Node, there)
				}
			}

			c.Delete = slices.DeleteFunc(slices.Clone(c.Delete), func(p Pod) bool { return !fits(p.Origin.Node) })
			if m.in.Set.MaxSurge == 0 {
				m.checkUpdateKeeps(c, countFitting()-1)
			}
		}

		m.runAtRandom(300, func() {
			if m.rng.IntN(2) == 0 {
				changeNode()
			} else {
				m.changeSet(m.changeImage)
			}
		})

		m.changeSet(func(s *Set) { s.Pod.Image = "last" })
		m.settle()
		m.expectRolledOut(countFitting())
	})
}

func TestJobDoesEachCompletionOnce(t *testing.T) {
	scale.Gate(t)

	eachModel(t, Job, func(m *modelCluster) {
		set := &m.in.Set
		m.changeSet(func(s *Set) {
			s.Completions = 1 + m.rng.IntN(20)
			s.Parallelism = 1 + m.rng.IntN(5)
			s.Indexed = m.rng.IntN(2) == 0
			s.Retries = m.rng.IntN(4)
			s.Backoff = time.Second
		})

		countSuccesses := func() (n int) {
			for _, times := range m.successes {
				n += times
			}
			return n
		}

		m.check = func(c Changes) {
			running := m.countPods((*Pod).isActive) + len(c.Create)
			if len(c.Create) > 0 && (running > min(set.Parallelism, set.Completions-countSuccesses()) || set.Paused ||
				c.Status.Failed > set.Retries) {
				m.failf("%d pods run, and %d have succeeded", running, countSuccesses())
			}
		}

		m.runAtRandom(300, func() { m.changeSet(func(s *Set) { s.Paused = m.rng.IntN(3) == 0 }) })
		m.changeSet(func(s *Set) { s.Paused = false })
		m.settle()

		s := m.in.Status
		if m.countPods((*Pod).isActive) > 0 || s.Succeeded != countSuccesses() ||
			(s.State == JobFailed) != (s.Failed > set.Retries) {
			m.failf("at rest, with %d successes", countSuccesses())
		}
		if s.State != JobFailed && (s.State != Complete || s.Succeeded != set.Completions ||
			set.Indexed && len(m.successes) != set.Completions) {
			m.failf("successes by index: %v", m.successes)
		}
	})
}
