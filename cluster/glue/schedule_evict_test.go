package glue_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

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
