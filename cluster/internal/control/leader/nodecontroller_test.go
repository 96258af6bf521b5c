package leader

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

const failover = 20 * time.Second

// pretended is a leader whose nodes are only rows and lease keys.
type pretended struct {
	*testing.T
	state.Tables
	store *raftstore.Store
	view  *view.View

	isBusy    atomic.Bool // it keeps workers waiting
	scheduler loop.Config // for the next term
	endTerm   func()
}

func pretend(t *testing.T, test func(*pretended)) {
	synctest.Test(t, func(t *testing.T) {
		p := &pretended{T: t, store: raftstoretest.New(t, 1).Leader()}
		p.Tables = state.NewTables(state.Config{Store: p.store})
		var err error

		p.view, err = view.Open(t.Context(), p.store, &p.Tables)
		if err != nil {
			t.Fatal(err)
		}
		defer p.view.Close()

		p.startTerm()
		defer func() { p.endTerm() }()
		test(p)
	})
}

// startTerm lets a new leader take over.
func (p *pretended) startTerm() {
	e := NewElection(Config{
		Store: p.store, Timings: timing.For(failover), Scheduler: &p.scheduler,
		KeepsWorkersWaiting: func(context.Context) bool { return p.isBusy.Load() },
		Repeat: func(ctx context.Context, _ string, loop func(context.Context) error) {
			_ = loop(ctx)
		},
	})

	var wg sync.WaitGroup
	wg.Go(func() { e.Campaign(p.Context(), p.view) })
	p.endTerm = func() {
		e.Resign(p.Context())
		wg.Wait()
	}
}

func (p *pretended) wrote(_ raftstore.Revision, err error) {
	p.Helper()
	if err != nil {
		p.Fatal(err)
	}
}

// join makes a worker of a name that begins with w.
func (p *pretended) join(name, id, zone string) {
	s := state.NodeStatus{
		State:    state.Up,
		ID:       id,
		Session:  p.status(name).Session + 1,
		RunsPods: true,
		Worker:   name[0] == 'w',
	}

	s.Labels, s.Resources = clusterparts.Labels{clusterparts.LabelZone: zone}, map[string]int64{"pods": 10}
	p.wrote(p.store.Put(p.Context(), schema.Leases+name, nil))
	p.wrote(table.New[state.NodeInfo](p.store, schema.Nodes).Put(p.Context(), name,
		state.NodeInfo{Name: name, Status: s}))
}

func (p *pretended) endLease(name string) { p.wrote(p.store.Delete(p.Context(), schema.Leases+name)) }

func (p *pretended) status(name string) state.NodeStatus {
	synctest.Wait()
	row, _ := p.view.Nodes.Get(name)
	return row.Value.Status
}

func (p *pretended) podAfter(d time.Duration, name string) workload.PodStatus {
	time.Sleep(d)
	row, found := p.view.Pods.Get("default/" + name)
	if !found {
		return workload.PodStatus{}
	}
	return row.Value.Status
}

func TestPodStaysOnItsNodeUntilThatIsGivenUp(t *testing.T) {
	for name, end := range map[string]func(*pretended){
		"back":      func(p *pretended) { p.join("a", "1", "") },
		"replaced":  func(p *pretended) { p.join("a", "2", "") },
		"forgotten": func(p *pretended) { p.wrote(p.Nodes.Delete(p.Context(), "a")) },
		"drained":   func(p *pretended) { p.wrote(p.Nodes.Put(p.Context(), "a", state.NodeInfo{Draining: true})) },
	} {
		t.Run(name, func(t *testing.T) {
			pretend(t, func(p *pretended) {
				p.join("a", "1", "")
				p.wrote(p.Pods.Put(p.Context(), "default/stays", workload.Pod{StayOnNode: true}))
				p.wrote(p.Pods.Put(p.Context(), "default/moves", workload.Pod{}))

				before := p.podAfter(time.Second, "stays")
				hasStayed := func(s workload.PodStatus) bool {
					return s.Node == "a" && s.Placement == before.Placement && s.Stop == ""
				}

				p.join("b", "1", "")
				p.endLease("a")

				s := p.podAfter(3*failover, "stays")
				if !hasStayed(s) || p.status("a").State != state.Lost || p.podAfter(0, "moves").Node != "b" {
					p.Fatalf("%+v on %+v", s, p.status("a"))
				}

				end(p)
				if s := p.podAfter(time.Second, "stays"); hasStayed(s) != (name == "back") {
					p.Errorf("%+v", s)
				}
			})
		})
	}
}

func TestBrakeCountsByZone(t *testing.T) {
	// A word is a zone. Of its nodes, u stays up, and the others lose their leases: B ends up braked, and L lost.
	for _, zones := range []string{"BBBu uuuu Luuu", "LLLL uuuu uuuu", "LLu uuu", "LLLuuu uuu", "B B B u", "BBBB uu"} {
		pretend(t, func(p *pretended) {
			each := func(f func(name, zone string, fate rune)) {
				for z, nodes := range strings.Fields(zones) {
					for i, fate := range nodes {
						f(fmt.Sprintf("w%d-%d", z, i), fmt.Sprint("z", z), fate)
					}
				}
			}

			each(func(name, zone string, _ rune) { p.join(name, "1", zone) })
			time.Sleep(failover) // the grace after an election
			each(func(name, _ string, fate rune) {
				time.Sleep(100 * time.Millisecond)
				if fate != 'u' {
					p.endLease(name)
				}
			})

			time.Sleep(failover / 2)
			each(func(name, _ string, fate rune) {
				if s := p.status(name); s.Braked != (fate == 'B') || (s.State == state.Lost) != (fate == 'L') {
					p.Errorf("%s: %s is %s: %s", zones, name, s.State, s.Message)
				}
			})
		})
	}
}

func TestBrakeOfAZoneHoldsOnlyWorkersAndEnds(t *testing.T) {
	pretend(t, func(p *pretended) {
		for i := range 5 {
			p.join(fmt.Sprint("w", i), "1", "a")
			p.join(fmt.Sprint("n", i), "1", "b")
		}

		p.join("s", "1", "a")
		time.Sleep(failover)
		for _, name := range []string{"w0", "w1", "w2", "w3", "s"} {
			p.endLease(name)
			time.Sleep(100 * time.Millisecond)
		}

		time.Sleep(9 * failover)
		if !p.status("w0").Braked || p.status("s").State != state.Lost {
			p.Errorf("the worker: %+v; the server: %+v", p.status("w0"), p.status("s"))
		}

		time.Sleep(2 * failover)
		if p.status("w0").State != state.Lost {
			p.Errorf("in the end: %+v", p.status("w0"))
		}
	})
}

func TestWorkersGetTimeToFindAnotherServer(t *testing.T) {
	scale.Gate(t)

	pretend(t, func(p *pretended) {
		expectGrace := func(after string, want time.Duration, meanwhile func()) {
			p.join("w", "1", "")
			p.endLease("w")

			began := time.Now()
			for ; p.status("w").State == state.Up && time.Since(began) < 10*failover; time.Sleep(time.Second) {
				meanwhile()
			}

			if took := time.Since(began); (took - want).Abs() > 2*time.Second {
				p.Errorf("after %s the worker is Down in %v, want %v", after, took, want)
			}

			time.Sleep(failover)
		}

		p.join("leader", "1", "")
		p.join("s", "1", "")
		expectGrace("an election", failover, func() {})
		expectGrace("nothing", 0, func() {})
		p.join("s", "1", "")
		expectGrace("a server's restart", failover, func() {})
		p.endLease("s")
		expectGrace("a server's death", failover, func() {})
		p.join("s", "1", "")
		expectGrace("restarts without end", minGraceLimit*failover, func() { p.join("s", "1", "") })

		// Each time that a worker comes back for the first time, more may be in the queue.
		const others = 10
		for i := range others {
			p.join(fmt.Sprint("w", i), "1", "")
		}

		rounds := 0
		bringBackAnother := func() {
			rounds++
			if rounds%10 == 0 {
				p.join(fmt.Sprint("w", rounds/10%others), "1", "")
			}
		}

		p.join("s", "1", "")
		expectGrace("a restart, while others come back", minGraceLimit*failover, bringBackAnother)
		time.Sleep(failover)
		expectGrace("nothing, while others come back", 0, bringBackAnother)

		p.join("s", "1", "")
		expectGrace("a restart, while one keeps coming back", failover, func() { p.join("w0", "1", "") })

		p.isBusy.Store(true)
		expectGrace("nothing, at a busy server", 0, func() {})
		p.join("s", "1", "")
		expectGrace("a restart, at a busy server", minGraceLimit*failover, func() {})
	})
}

func (p *pretended) setState(name string, to state.NodeState) {
	p.wrote(table.New[state.NodeInfo](p.store, schema.Nodes).Update(p.Context(), name, func(i *state.NodeInfo) error {
		i.Status.State = to
		return nil
	}))
}

// loseFleet makes workers that all lose their leases as a server restarts.
func (p *pretended) loseFleet(size int) (workers []string) {
	p.join("s", "1", "")
	for i := range size {
		workers = append(workers, fmt.Sprint("w", i))
		p.join(workers[i], "1", "")
	}

	time.Sleep(2 * failover)
	p.join("s", "1", "")
	for _, name := range workers {
		p.endLease(name)
	}

	return workers
}

func (p *pretended) expectUp(when string, workers []string) {
	p.Helper()
	for _, name := range workers {
		if s := p.status(name); s.State != state.Up {
			p.Fatalf("%s, %s is %s", when, name, s.State)
		}
	}
}

func TestALeaderThatTakesWorkersBackCallsNoneDown(t *testing.T) {
	scale.Gate(t)

	pretend(t, func(p *pretended) {
		workers := p.loseFleet(150)

		p.isBusy.Store(true)
		time.Sleep(4 * failover)
		p.expectUp("while the leader loads", workers)
		p.isBusy.Store(false)

		p.setState("s", state.Starting)
		time.Sleep(4 * failover)
		p.expectUp("while another server loads", workers)
		p.setState("s", state.Up)

		dead := workers[0]
		for batch := range slices.Chunk(workers[1:], 25) {
			time.Sleep(failover * 8 / 10)
			p.expectUp("while the queue moves", workers)
			for _, name := range batch {
				p.join(name, "1", "")
			}
		}

		time.Sleep(failover * 11 / 10)
		p.expectUp("in the end", workers[1:])
		if s := p.status(dead); s.State != state.Down {
			p.Errorf("a Failover after the last of the others, the dead worker is %s", s.State)
		}
	})
}

func TestTheGraceOfWorkersIsBounded(t *testing.T) {
	for missing, want := range map[int]time.Duration{1: 3 * failover, 101: 13 * failover, 10_000: 40 * failover} {
		synctest.Test(t, func(t *testing.T) {
			r, began := newRecovery(failover), time.Now()
			for i := range missing {
				r.graceOf(fmt.Sprint("w", i), began, false)
			}

			for r.graceOf("w0", began, false) > 0 {
				if wait := r.graceOf("w0", began, true); wait > 0 && time.Since(began) >= 3*failover {
					t.Fatalf("a drained worker waits for more than %v", time.Since(began))
				}
				time.Sleep(time.Second)
				r.prolong()
			}

			if took := time.Since(began); took != want {
				t.Errorf("one of %d missing workers is Down after %v, want %v", missing, took, want)
			}
		})
	}
}
