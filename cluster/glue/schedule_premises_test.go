package glue_test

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

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// hookedStore runs the transactions of a table through a function.
type hookedStore struct {
	*raftstore.Store
	update func(f func(*raftstore.Tx) error, commit func(func(*raftstore.Tx) error) error) error
}

func (s hookedStore) Update(
	ctx context.Context, f func(*raftstore.Tx) error, opts ...raftstore.WriteOption,
) (rev raftstore.Revision, _ error) {
	err := s.update(f, func(f func(*raftstore.Tx) error) (err error) {
		rev, err = s.Store.Update(ctx, f, opts...)
		return err
	})
	return rev, err
}

// overtaken returns the system with a scheduler whose first transaction is overtaken: before it reads, or if isLate
// between its checks and its commit.
func (b *batchSystem) overtaken(isLate bool, overtake func()) *batchSystem {
	var hasBegun atomic.Bool
	done := make(chan struct{})
	once := func() {
		if !hasBegun.Swap(true) {
			overtake()
			close(done)
		}
	}

	update := func(f func(*raftstore.Tx) error, commit func(func(*raftstore.Tx) error) error) error {
		if hasBegun.Load() {
			<-done // or this transaction could read between two steps of overtake
		}
		if !isLate {
			once()
		}
		return commit(func(tx *raftstore.Tx) error {
			defer once()
			return f(tx)
		})
	}

	hooked := *b
	hooked.jobs = table.NewOn[batchJob](hookedStore{b.store, update}, "/jobs/")
	return &hooked
}

type overtaking struct {
	name   string
	change func(*batchSystem)
	want   []string
}

func changeJob(name string, change func(*batchJob)) func(*batchSystem) {
	return func(b *batchSystem) { b.change(name, change) }
}

func replaceJob(j batchJob) func(*batchSystem) {
	return func(b *batchSystem) {
		must(b.jobs.Delete(b.t.Context(), j.Name))
		b.put(j)
	}
}

func changeNode(change func(*scheduler.Node)) func(*batchSystem) {
	return func(b *batchSystem) {
		must(b.nodes.Update(b.t.Context(), "a", func(n *scheduler.Node) error { change(n); return nil }))
	}
}

// runOvertakings starts each case with the jobs on or beside the node "a".
func runOvertakings(t *testing.T, jobs []batchJob, preempt scheduler.Preemption, cases []overtaking) {
	for _, c := range cases {
		for _, isLate := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, late %v", c.name, isLate), func(t *testing.T) {
				withStore(t, func(t *testing.T, store *raftstore.Store) {
					b := newBatchSystem(t, store, "a")
					b.put(jobs...)
					b.overtaken(isLate, func() { c.change(b) }).schedule(preempt)
					b.wantRunning(c.want...)

					if row, _ := b.jobs.Get(t.Context(), "victim"); row.Value.isRunning() && row.Value.Evictions > 0 {
						t.Error("a job that still fits was evicted")
					}
				})
			})
		}
	}
}

func TestBindingNeedsItsPremises(t *testing.T) {
	jobs := []batchJob{{Name: "old", Node: "a", GPUs: 4}, {Name: "new", GPUs: 4}}
	onlyOld := []string{"old@a"}

	runOvertakings(t, jobs, "", []overtaking{
		{"nothing of weight", changeJob("new", func(j *batchJob) { j.Script = "x" }), []string{"new@a", "old@a"}},
		{"the pod shrinks", changeJob("new", func(j *batchJob) { j.GPUs = 2 }), []string{"new@a", "old@a"}},
		{"the pod grows", changeJob("new", func(j *batchJob) { j.GPUs = 8 }), onlyOld},
		{"the pod selects another node", changeJob("new", func(j *batchJob) { j.Zone = "b" }), onlyOld},
		{"the pod becomes invalid", changeJob("new", func(j *batchJob) { j.GPUs, j.Zone = 8, "no label" }), onlyOld},
		{"the pod joins a gang", changeJob("new", func(j *batchJob) { j.Gang = "g" }), onlyOld},
		{"the row is another pod", changeJob("new", func(j *batchJob) { j.Name, j.GPUs = "x", 8 }), onlyOld},
		{"the pod is made again", replaceJob(batchJob{Name: "new", GPUs: 8}), onlyOld},
		{"a pod on the node grows", changeJob("old", func(j *batchJob) { j.GPUs = 8 }), onlyOld},
		{"the node shrinks", changeNode(func(n *scheduler.Node) { *n = gpuNode("a", 4) }), onlyOld},
		{"the node is cordoned", changeNode(func(n *scheduler.Node) { n.Unschedulable = true }), onlyOld},
		{"the node is replaced", func(b *batchSystem) {
			must(b.nodes.Delete(b.t.Context(), "a"))
			must(b.nodes.Put(b.t.Context(), "a", gpuNode("a", 4)))
		}, onlyOld},
	})
}

func TestEvictionNeedsItsPremises(t *testing.T) {
	jobs := []batchJob{{Name: "victim", Node: "a", GPUs: 8}, {Name: "urgent", GPUs: 4, Priority: 1}}
	spared := []string{"victim@a"}

	runOvertakings(t, jobs, scheduler.PreemptLower, []overtaking{
		{"nothing of weight", changeJob("victim", func(j *batchJob) { j.Script = "x" }), []string{"urgent@a"}},
		{"the victim gains priority", changeJob("victim", func(j *batchJob) { j.Priority = 2 }), spared},
		{"the victim is made again", replaceJob(batchJob{Name: "victim", Node: "a", GPUs: 8, Priority: 2}), spared},
		{"the victim shrinks", changeJob("victim", func(j *batchJob) { j.GPUs = 4 }), []string{"urgent@a", "victim@a"}},
		{"the preemptor is deleted", func(b *batchSystem) { must(b.jobs.Delete(b.t.Context(), "urgent")) }, spared},
	})
}

// The job that grows has been bound since the other's transaction began.
func TestBindingConflictsWithALatecomerThatGrows(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		b := newBatchSystem(t, store, "a")
		b.put(batchJob{Name: "x", GPUs: 4}, batchJob{Name: "y", GPUs: 4})

		var calls atomic.Int32
		update := func(f func(*raftstore.Tx) error, commit func(func(*raftstore.Tx) error) error) error {
			turn := time.Duration(calls.Add(1))
			return commit(func(tx *raftstore.Tx) error {
				time.Sleep(turn * time.Millisecond)
				defer time.Sleep(turn * 100 * time.Millisecond)
				return f(tx)
			})
		}

		hooked := *b
		hooked.jobs = table.NewOn[batchJob](hookedStore{store, update}, "/jobs/")
		var scheduling sync.WaitGroup
		scheduling.Go(func() { hooked.schedule("") })

		first := "x"
		for b.row(first).Value.Node == "" {
			first = map[string]string{"x": "y", "y": "x"}[first]
			time.Sleep(time.Millisecond)
		}

		b.change(first, func(j *batchJob) { j.GPUs = 8 })
		scheduling.Wait()
		b.wantRunning(first + "@a")
	})
}

// A write with an unknown outcome is applied after the loop has heard of its failure.
func TestRoomIsKeptWhileAnOutcomeIsUnknown(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		b := newBatchSystem(t, store, "a")
		b.put(batchJob{Name: "first", GPUs: 8})

		var calls atomic.Int32
		applied := make(chan struct{})
		update := func(f func(*raftstore.Tx) error, commit func(func(*raftstore.Tx) error) error) error {
			if calls.Add(1) > 1 { // the log is in order
				return commit(func(tx *raftstore.Tx) error {
					defer func() { <-applied }()
					return f(tx)
				})
			}

			checked := make(chan struct{})
			go func() {
				defer close(applied)
				check(commit(func(tx *raftstore.Tx) error {
					defer time.Sleep(time.Second)
					defer close(checked)
					return f(tx)
				}))
			}()

			<-checked
			b.put(batchJob{Name: "second", GPUs: 8, Priority: 1}) // it would get free room before the first
			time.Sleep(100 * time.Millisecond)
			return raftstore.ErrUnknownOutcome
		}

		hooked := *b
		hooked.jobs = table.NewOn[batchJob](hookedStore{store, update}, "/jobs/")
		hooked.schedule("")
		b.wantRunning("first@a")
	})
}

func TestGangIsBoundInOneTransaction(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		b := newBatchSystem(t, store, "a", "b")
		b.schedule("")
		b.putGang(300, batchJob{Gang: "g"}) // more than a batch
		time.Sleep(time.Second)

		first := b.row("g0")
		for row, err := range b.jobs.All(t.Context()) {
			if must(row, err).Value.Node == "" || row.Revision != first.Revision {
				t.Fatalf("the gang has the rows %+v and %+v", first, row)
			}
		}
	})
}

func TestGangThatExceedsATransactionIsBound(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		b := newBatchSystem(t, store, "a")
		b.putGang(3, batchJob{Gang: "g", GPUs: 1, Script: strings.Repeat("x", 400<<10)})
		b.schedule("")
		b.wantRunning("g0@a", "g1@a", "g2@a")
	})
}

func TestNextSchedulerCompletesOrUndoesAGang(t *testing.T) {
	for gpus, want := range map[int64][]string{4: {"g0@a", "g1@a", "other@a"}, 5: {"other@a"}} {
		withStore(t, func(t *testing.T, store *raftstore.Store) {
			b := newBatchSystem(t, store, "a")
			b.putGang(2, batchJob{Gang: "g", GPUs: 2})
			b.change("g0", func(j *batchJob) { j.Node = "a" })
			b.put(batchJob{Name: "other", Node: "a", GPUs: gpus})

			b.schedule("")
			b.wantRunning(want...)
		})
	}
}

func TestFinishedMembersCountTowardsTheMinimum(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		b := newBatchSystem(t, store, "a", "b", "c")
		b.putGang(3, batchJob{Gang: "g", GPUs: 8})
		b.schedule("")
		b.wantRunning("g0@a", "g1@b", "g2@c")

		b.change("g0", func(j *batchJob) { j.Done = true })
		must(b.nodes.Delete(t.Context(), "b"))
		b.wantRunning("g1@a", "g2@c")
	})
}

func TestNewSchedulerKeepsTheOrderOfArrival(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		b := newBatchSystem(t, store, "a")
		order := []string{"m", "z", "a", "k"}
		for _, name := range order {
			b.put(batchJob{Name: name, GPUs: 8})
		}
		b.change("m", func(j *batchJob) { j.Script = "changed last" })

		b.schedule("")
		for _, name := range order {
			b.wantRunning(name + "@a")
			b.change(name, func(j *batchJob) { j.Done = true })
		}
	})
}

func TestNodeWhoseStoreHangsGetsNoPods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		hung := c.Follower().Stats().Name
		b := newBatchSystem(t, c.Leader(), hung)
		b.put(batchJob{Name: "before", GPUs: 1})
		b.schedule("")

		resume := make(chan struct{})
		c.Disk(hung).Intercept(func(disk.Op) disk.Fault { <-resume; return disk.Fault{} })
		must(b.store.Put(t.Context(), "any", nil))
		problem := raftstore.QuorumProblem{Cause: raftstore.CauseDisk, Node: hung}
		c.Until("the quorum names the disk", func() bool { return slices.Contains(b.store.Quorum().Problems, problem) })

		b.put(batchJob{Name: "during", GPUs: 1})
		b.wantRunning("before@" + hung)

		close(resume)
		b.wantRunning("before@"+hung, "during@"+hung)
	})
}

func TestNodesOfAnotherStore(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		b := newBatchSystem(t, store)
		b.nodes = newBatchSystem(t, raftstoretest.New(t, 1).Leader(), "a").nodes
		b.put(batchJob{Name: "j", GPUs: 1})
		b.schedule("")
		b.wantRunning("j@a")
	})
}
