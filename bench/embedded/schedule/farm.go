package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

const (
	podsPerNode  = 8
	podsPerWrite = 100
	gracePeriod  = 10 * time.Second
)

// job is a row that needs one GPU.
type job struct {
	Name, Node string
	Priority   int32
	Stopping   bool
}

func (j job) forScheduler() (scheduler.Pod, bool) {
	return scheduler.Pod{
		Namespace: "batch", Name: j.Name, Node: j.Node, Priority: j.Priority, Terminating: j.Stopping,
		Requests: scheduler.Resources{"gpu": 1},
	}, true
}

// farm is a batch system on one store in memory, with just enough nodes for its pods.
type farm struct {
	t     *testing.T
	pods  int
	store *raftstore.Store
	jobs  *table.Table[job]
	nodes *table.Table[scheduler.Node]

	stopsSlowly       atomic.Bool // an evicted job keeps its node for gracePeriod
	bindings, stopped atomic.Int64
	background        sync.WaitGroup
}

func newFarm(t *testing.T, pods int) *farm {
	store := raftstoretest.New(t, 1).Leader()
	f := &farm{
		t: t, pods: pods, store: store,
		jobs: table.New[job](store, "/jobs/"), nodes: table.New[scheduler.Node](store, "/nodes/"),
	}
	for i := range pods / podsPerNode {
		f.addNode(fmt.Sprint("node", i))
	}

	t.Cleanup(f.background.Wait)
	f.start("scheduling", func(ctx context.Context) error { return store.Lead(ctx, "scheduler", nil, f.schedule) })
	f.start("watching the jobs", f.followJobs)
	time.Sleep(time.Second)
	return f
}

// start runs work until the scenario is over.
func (f *farm) start(what string, work func(context.Context) error) {
	ctx := f.t.Context()
	f.background.Go(func() {
		if err := work(ctx); err != nil && ctx.Err() == nil {
			f.t.Errorf("%s: %v", what, err)
		}
	})
}

func (f *farm) schedule(ctx context.Context, held *raftstore.Held) error {
	jobs := glue.PodTable[job]{
		Table: f.jobs,
		Pod:   job.forScheduler,
		Bind:  func(j *job, to scheduler.Placement) { j.Node = to.Node },
		Evict: func(j *job, _ string) {
			j.Stopping = f.stopsSlowly.Load()
			if !j.Stopping {
				j.Node = ""
			}
		},
	}
	cfg := loop.Config{Nodes: f.nodes.Watch, LostAfter: time.Second, Preempt: scheduler.PreemptLower}
	return glue.Schedule(ctx, held, jobs, cfg)
}

// followJobs counts the bindings, and plays the agents that stop evicted jobs.
func (f *farm) followJobs(ctx context.Context) error {
	for ev, err := range f.jobs.Watch(ctx) {
		switch {
		case err != nil:
			return err
		case ev.Op == clusterparts.Put && ev.Value.Stopping:
			f.start("stopping a job", func(ctx context.Context) error { return f.stop(ctx, ev.Value) })
		case ev.Op == clusterparts.Put && ev.Value.Node != "":
			f.bindings.Add(1)
		}
	}
	return nil
}

// stop makes a job pending again after its grace period.
func (f *farm) stop(ctx context.Context, j job) error {
	if !retry.Sleep(ctx, gracePeriod) {
		return ctx.Err()
	}

	f.stopped.Add(1)
	j.Node, j.Stopping = "", false
	_, err := f.jobs.Put(ctx, j.Name, j)
	return err
}

func (f *farm) addNode(name string) {
	node := scheduler.Node{Name: name, Allocatable: scheduler.Resources{"gpu": podsPerNode}}
	_, err := f.nodes.Put(f.t.Context(), name, node)
	check(f.t, err)
}

func (f *farm) submit(pods int, priority int32) {
	for first := 0; first < pods; first += podsPerWrite {
		_, err := f.store.Update(f.t.Context(), func(tx *raftstore.Tx) error {
			for i := range podsPerWrite {
				j := job{Name: fmt.Sprintf("job-%d-%d", priority, first+i), Priority: priority}
				if err := f.jobs.PutTx(tx, j.Name, j); err != nil {
					return err
				}
			}
			return nil
		})
		check(f.t, err)
	}
}

// awaitBindings counts from the start of the farm.
func (f *farm) awaitBindings(want int) {
	deadline := time.Now().Add(10 * time.Minute)
	for f.bindings.Load() < int64(want) && time.Now().Before(deadline) {
		time.Sleep(100 * time.Millisecond)
	}

	if got := f.bindings.Load(); got != int64(want) {
		f.t.Fatalf("%d pods were bound, want %d", got, want)
	}
}

func (f *farm) fill() {
	f.submit(f.pods, 0)
	f.awaitBindings(f.pods)
}

// loseQuarter adds a node for each that it deletes, so that all lost pods are placed again.
func (f *farm) loseQuarter() {
	lost := f.pods / podsPerNode / 4
	for i := range lost {
		_, err := f.nodes.Delete(f.t.Context(), fmt.Sprint("node", 4*i))
		check(f.t, err)
		f.addNode(fmt.Sprint("spare", i))
	}
	f.awaitBindings(f.pods + lost*podsPerNode)
}

func (f *farm) preemptQuarter() {
	urgent := f.pods / 4
	f.stopsSlowly.Store(true)
	f.submit(urgent, 10)
	f.awaitBindings(f.pods + urgent)

	if stopped := f.stopped.Load(); stopped != int64(urgent) {
		f.t.Fatalf("%d pods were stopped for %d preemptors", stopped, urgent)
	}
}
