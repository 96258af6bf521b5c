package glue_test

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/membership/membershiptest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

type job struct{ Name, Node string }

func newJobs(store table.Store) glue.PodTable[job] {
	return glue.PodTable[job]{
		Table: table.NewOn[job](store, "/jobs/"),
		Pod: func(j job) (scheduler.Pod, bool) {
			requests := scheduler.Resources{"cpu": 1}
			return scheduler.Pod{Namespace: "jobs", Name: j.Name, Node: j.Node, Requests: requests}, true
		},
		Bind:  func(j *job, to scheduler.Placement) { j.Node = to.Node },
		Evict: func(j *job, _ string) { j.Node = "" },
	}
}

// onNodes returns a Config for nodes that have room for four jobs each.
func onNodes(names ...string) loop.Config {
	var nodes []scheduler.Node
	for _, name := range names {
		nodes = append(nodes, scheduler.Node{Name: name, Allocatable: scheduler.Resources{"cpu": 4}})
	}
	return loop.Config{Nodes: clusterparts.Of(scheduler.Node.Key, nodes...), LostAfter: time.Second}
}

func campaign(t *testing.T, store *raftstore.Store, cfg loop.Config) {
	inBackground(t, func(ctx context.Context) error {
		return store.Lead(ctx, "scheduler", nil, func(ctx context.Context, held *raftstore.Held) error {
			return glue.Schedule(ctx, held, newJobs(store), cfg)
		})
	})
}

func addJob(t *testing.T, store *raftstore.Store, number int) {
	must(newJobs(store).Table.Put(t.Context(), fmt.Sprint(number), job{Name: fmt.Sprint("job-", number)}))
}

func wantJobsByNode(t *testing.T, store *raftstore.Store, want map[string]int) {
	t.Helper()
	got := map[string]int{}
	for _, j := range must(clusterparts.Collect(t.Context(), newJobs(store).Table.Watch)) {
		got[j.Node]++
	}
	if !maps.Equal(got, want) {
		t.Errorf("the nodes have %v jobs, want %v", got, want)
	}
}

// overtakenStore lets something happen before the first update, which then goes on like that of a paused process.
type overtakenStore struct {
	*raftstore.Store
	overtake func()
}

func (s overtakenStore) Update(
	ctx context.Context, f func(*raftstore.Tx) error, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	s.overtake()
	return s.Store.Update(context.WithoutCancel(ctx), f, opts...)
}

func TestScheduleDropsOvertakenDecisions(t *testing.T) {
	depose := raftstore.Op{Kind: raftstore.DeleteKey, Range: &raftstore.Range{Prefix: "scheduler/"}}
	remove := raftstore.Op{Kind: raftstore.DeleteKey, Key: "/jobs/1"}
	move := raftstore.Op{Kind: raftstore.PutKey, Key: "/jobs/1", Value: []byte(`{"Name":"job","Node":"other"}`)}

	for _, c := range []struct {
		name, node string
		overtake   raftstore.Op
		want       map[string]int
		wantErr    error
	}{
		{"binding by a deposed leader", "", depose, map[string]int{"": 1}, raftstore.ErrLost},
		{"eviction by a deposed leader", "lost", depose, map[string]int{"lost": 1}, raftstore.ErrLost},
		{"binding of a deleted row", "", remove, nil, nil},
		{"binding of a bound row", "", move, map[string]int{"other": 1}, nil},
		{"eviction of a moved row", "lost", move, map[string]int{"other": 1}, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			withStore(t, func(t *testing.T, store *raftstore.Store) {
				overtake := func() { must(store.Txn(t.Context(), raftstore.Txn{Then: []raftstore.Op{c.overtake}})) }
				jobs := newJobs(overtakenStore{store, sync.OnceFunc(overtake)})
				must(jobs.Table.Put(t.Context(), "1", job{Name: "job", Node: c.node}))

				cfg := onNodes("free", "other")
				cfg.Nodes = clusterparts.Map(cfg.Nodes, func(n scheduler.Node) (scheduler.Node, bool) {
					n.Unschedulable = n.Name == "other"
					return n, true
				})

				held := must(store.Lock(t.Context(), "scheduler"))
				wantError(t, glue.Schedule(within(t, 5*time.Second), held, jobs, cfg), c.wantErr)
				wantJobsByNode(t, store, c.want)
			})
		})
	}
}

func TestScheduleOverfillsNoNodeAcrossLeaders(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 20) {
		synctest.Test(t, func(t *testing.T) {
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
			for _, store := range c.Stores() {
				campaign(t, store, onNodes("a", "b"))
			}

			for i := range 10 {
				addJob(t, c.Any(), i)

				victim := c.Names()[i%3]
				if i%2 == 0 {
					c.Partition([]string{victim})
				} else {
					c.Crash(victim)
					c.Restart(victim)
					campaign(t, c.Node(victim), onNodes("a", "b"))
				}

				time.Sleep(10 * time.Second)
				c.Heal()
			}

			wantJobsByNode(t, c.Leader(), map[string]int{"a": 4, "b": 4, "": 2})
		})
	}
}

func TestScheduleTrustsOnlyAgreedFailures(t *testing.T) {
	scale.Gate(t)

	withStore(t, func(t *testing.T, store *raftstore.Store) {
		gossip := membershiptest.New(t, 3, membershiptest.Configure(func(cfg *membership.Config) {
			cfg.Attributes.Resources = map[string]int64{"cpu": 1}
		}))
		campaign(t, store, loop.Config{
			Nodes:     glue.SchedulerNodes(gossip.Member("n0").Watch),
			LostAfter: 5 * time.Second,
		})
		for i := range 3 {
			addJob(t, store, i)
		}
		time.Sleep(time.Second)

		gossip.Partition([]string{"n0"})
		time.Sleep(30 * time.Second)
		wantJobsByNode(t, store, map[string]int{"n0": 1, "n1": 1, "n2": 1})

		gossip.Heal()
		gossip.WaitConverged()
		gossip.Crash("n2")
		time.Sleep(30 * time.Second)
		wantJobsByNode(t, store, map[string]int{"n0": 1, "n1": 1, "": 1})

		check(gossip.Member("n1").Set(func(a *membership.Attributes) { a.Draining = true }))
		time.Sleep(2 * time.Second)
		wantJobsByNode(t, store, map[string]int{"n0": 1, "": 2})
	})
}

func TestScheduleRefusesBadArguments(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		ctx, jobs := t.Context(), newJobs(store)
		held := must(store.Lock(ctx, "scheduler"))

		wantFieldError(t, glue.Schedule(ctx, nil, jobs, onNodes()), "held")
		wantFieldError(t, glue.Schedule(ctx, held, glue.PodTable[job]{}, onNodes()), "pods.Table")
		wantFieldError(t, glue.Schedule(ctx, held, jobs, loop.Config{Nodes: glue.SchedulerNodes(nil)}), "Nodes")
		wantFieldError(t, glue.Schedule(ctx, held, jobs, loop.Config{Pods: clusterparts.Of(scheduler.Pod.Key)}), "cfg")
	})
}
