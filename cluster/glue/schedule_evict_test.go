package glue_test

import (
	"context"
	"iter"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// The guide's way to wait for a process: a drain marks the row, and the machine dies before it has cleared it.
func TestMarkedPodLeavesALostNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), raftstoretest.New(t, 1).Leader()
		nodes, pods := table.New[scheduler.Node](store, "/nodes/"), table.New[scheduler.Pod](store, "/pods/")
		rows := glue.PodTable[scheduler.Pod]{
			Table: pods,
			Pod:   func(p scheduler.Pod) (scheduler.Pod, bool) { return p, true },
			Bind:  func(p *scheduler.Pod, to scheduler.Placement) { p.Node = to.Node },
			EvictFor: func(p *scheduler.Pod, reason loop.Reason, _ string) {
				p.Terminating = reason != loop.NodeLost
				if reason == loop.NodeLost {
					p.Node = ""
				}
			},
		}
		go store.Lead(ctx, "scheduler", nil, func(ctx context.Context, held *raftstore.Held) error {
			return glue.Schedule(ctx, held, rows, loop.Config{Nodes: nodes.Watch})
		})

		check := func(_ any, err error) {
			if err != nil {
				t.Fatal(err)
			}
		}
		expect := func(node string, isTerminating bool) {
			t.Helper()
			time.Sleep(time.Minute)
			if row, err := pods.Get(ctx, "db"); row.Value.Node != node || row.Value.Terminating != isTerminating {
				t.Fatalf("the pod is on %q, terminating: %v, error: %v", row.Value.Node, row.Value.Terminating, err)
			}
		}

		drain := scheduler.Taint{Key: "node.kubernetes.io/unschedulable", Effect: scheduler.NoExecute}
		check(nodes.Put(ctx, "n0", scheduler.Node{Name: "n0", Taints: []scheduler.Taint{drain}}))
		check(nodes.Put(ctx, "n1", scheduler.Node{Name: "n1"}))
		check(pods.Put(ctx, "db", scheduler.Pod{Namespace: "shop", Name: "db", Node: "n0"}))
		expect("n0", true)

		check(nodes.Delete(ctx, "n0"))
		expect("n1", false)
	})
}

// The first leader evicts a pod and stops. The budget shows that only later, and the second leader's watch later still.
func TestNewLeaderSpendsNoBudgetAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), raftstoretest.New(t, 1).Leader()
		nodes, pods := table.New[scheduler.Node](store, "/nodes/"), table.New[scheduler.Pod](store, "/pods/")
		budgets := table.New[scheduler.Budget](store, "/budgets/")
		check := func(_ any, err error) {
			if err != nil {
				t.Fatal(err)
			}
		}
		allow := func(n int32) {
			b := scheduler.Budget{Namespace: "shop", Name: "all", Selector: new(clusterparts.Selector), Allowed: n}
			check(budgets.Put(ctx, b.Key(), b))
		}
		expect := func(want int) {
			t.Helper()
			rows, err := clusterparts.Collect(ctx, pods.Watch)
			check(nil, err)
			running := 0
			for _, p := range rows {
				if p.Node != "" {
					running++
				}
			}
			if running != want {
				t.Fatalf("%d pods run, want %d", running, want)
			}
		}

		var isLate atomic.Bool
		lateBudgets := func(ctx context.Context) iter.Seq2[clusterparts.Event[scheduler.Budget], error] {
			return func(yield func(clusterparts.Event[scheduler.Budget], error) bool) {
				for ev, err := range budgets.Watch(ctx) {
					for isLate.Load() && ctx.Err() == nil {
						time.Sleep(time.Second)
					}
					if !yield(ev, err) {
						return
					}
				}
			}
		}

		rows := glue.PodTable[scheduler.Pod]{
			Table: pods,
			Pod:   func(p scheduler.Pod) (scheduler.Pod, bool) { return p, true },
			Bind:  func(p *scheduler.Pod, to scheduler.Placement) { p.Node = to.Node },
			Evict: func(p *scheduler.Pod, _ string) { p.Node = "" },
		}
		lead := func(ctx context.Context) {
			_ = store.Lead(ctx, "scheduler", nil, func(ctx context.Context, held *raftstore.Held) error {
				return glue.Schedule(ctx, held, rows, loop.Config{Nodes: nodes.Watch, Budgets: lateBudgets})
			})
		}

		allow(1)
		check(nodes.Put(ctx, "n", scheduler.Node{Name: "n"}))
		for _, name := range []string{"a", "b"} {
			check(pods.Put(ctx, name, scheduler.Pod{Namespace: "shop", Name: name, Node: "n"}))
		}
		first, stop := context.WithCancel(ctx)
		go lead(first)
		time.Sleep(time.Minute)

		drain := scheduler.Taint{Key: "node.kubernetes.io/unschedulable", Effect: scheduler.NoExecute}
		check(nodes.Put(ctx, "n", scheduler.Node{Name: "n", Taints: []scheduler.Taint{drain}}))
		time.Sleep(time.Second)
		expect(1)

		stop()
		go lead(ctx)
		time.Sleep(5 * time.Second)
		isLate.Store(true)
		allow(0)
		time.Sleep(time.Minute)
		isLate.Store(false)
		time.Sleep(time.Minute)
		expect(1)

		allow(1)
		time.Sleep(time.Minute)
		expect(0)
	})
}
