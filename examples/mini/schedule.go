package main

import (
	"context"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// schedule places the tasks. It runs on the node that has won the election.
func (n *node) schedule(ctx context.Context, held *raftstore.Held) error {
	tasks := glue.PodTable[Task]{
		Table: n.tasks,
		Pod:   Task.forScheduler,
		Bind:  func(t *Task, to scheduler.Placement) { t.Node = to.Node },
		Evict: func(t *Task, _ string) { t.Node, t.Addr, t.Boot = "", netip.Addr{}, "" },
	}

	return glue.Schedule(ctx, held, tasks, loop.Config{
		Nodes:     glue.SchedulerNodes(n.members.Watch),
		Scheduler: scheduler.Config{Objective: scheduler.LeastAllocated},
		LostAfter: 10 * time.Second,
		Logger:    n.log,
		Pending: func(task scheduler.PodRef, why scheduler.Diagnosis) {
			n.log.Info("task stays pending", "task", task.String(), "reason", why.String())
		},
	})
}
