package glue_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// batchJob is a row of a batch system.
type batchJob struct {
	Name, Node, Gang, Zone, Script string
	GPUs                           int64
	Priority                       int32
	Evictions                      int
	Done                           bool
}

func (j batchJob) forScheduler() (scheduler.Pod, bool) {
	pod := scheduler.Pod{
		Namespace: "batch", Name: j.Name, Node: j.Node, Gang: j.Gang, Priority: j.Priority, Finished: j.Done,
		Requests: scheduler.Resources{"gpu": j.GPUs},
	}
	if j.Zone != "" {
		pod.NodeSelector = clusterparts.Labels{"zone": j.Zone}
	}
	return pod, true
}

func (j batchJob) isRunning() bool { return j.Node != "" && !j.Done }

// batchSystem has its jobs, nodes and gangs in one store.
type batchSystem struct {
	t     *testing.T
	store *raftstore.Store
	jobs  *table.Table[batchJob]
	nodes *table.Table[scheduler.Node]
	gangs *table.Table[scheduler.Gang]
}

func newBatchSystem(t *testing.T, store *raftstore.Store, nodes ...string) *batchSystem {
	b := &batchSystem{
		t: t, store: store, jobs: table.New[batchJob](store, "/jobs/"),
		nodes: table.New[scheduler.Node](store, "/nodes/"), gangs: table.New[scheduler.Gang](store, "/gangs/"),
	}
	for _, name := range nodes {
		must(b.nodes.Put(t.Context(), name, gpuNode(name, 8)))
	}
	return b
}

// gpuNode has a zone of its own.
func gpuNode(name string, gpus int64) scheduler.Node {
	return scheduler.Node{
		Name: name, Labels: clusterparts.Labels{"zone": name}, Allocatable: scheduler.Resources{"gpu": gpus},
	}
}

// schedule makes the store a candidate, and gives it time to win.
func (b *batchSystem) schedule(preempt scheduler.Preemption) {
	jobs := glue.PodTable[batchJob]{
		Table: b.jobs,
		Pod:   batchJob.forScheduler,
		Bind:  func(j *batchJob, to scheduler.Placement) { j.Node = to.Node },
		Evict: func(j *batchJob, _ string) { j.Node, j.Evictions = "", j.Evictions+1 },
	}
	cfg := loop.Config{Nodes: b.nodes.Watch, Gangs: b.gangs.Watch, Preempt: preempt, LostAfter: time.Second}

	inBackground(b.t, func(ctx context.Context) error {
		return b.store.Lead(ctx, "scheduler", nil, func(ctx context.Context, held *raftstore.Held) error {
			return glue.Schedule(ctx, held, jobs, cfg)
		})
	})
	time.Sleep(time.Second)
}

func (b *batchSystem) put(jobs ...batchJob) {
	for _, j := range jobs {
		must(b.jobs.Put(b.t.Context(), j.Name, j))
	}
}

// putGang stores a gang, and size jobs like member, named after the gang and numbered from 0.
func (b *batchSystem) putGang(size int, member batchJob) {
	gang := scheduler.Gang{Namespace: "batch", Name: member.Gang, Min: size}
	must(b.gangs.Put(b.t.Context(), gang.Key(), gang))

	for i := range size {
		member.Name = fmt.Sprint(member.Gang, i)
		b.put(member)
	}
}

func (b *batchSystem) change(name string, change func(*batchJob)) {
	must(b.jobs.Update(b.t.Context(), name, func(j *batchJob) error { change(j); return nil }))
}

func (b *batchSystem) row(name string) table.Row[batchJob] {
	return must(b.jobs.Get(b.t.Context(), name))
}

// wantRunning lets the scheduler finish, and expects these jobs, as name@node, in the order of their names.
func (b *batchSystem) wantRunning(want ...string) {
	b.t.Helper()
	time.Sleep(20 * time.Second)

	var got []string
	for row, err := range b.jobs.All(b.t.Context()) {
		if j := must(row, err).Value; j.isRunning() {
			got = append(got, j.Name+"@"+j.Node)
		}
	}

	if !slices.Equal(got, want) {
		b.t.Errorf("the running jobs are %v, want %v", got, want)
	}
}
