package glue_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

const (
	// quietAfter is longer than the longest backoff and ConfirmWithin, and far shorter than NominateFor.
	quietAfter = 15 * time.Second
	// staleFor limits the age of what the scheduler has seen: delayed watches, slow transactions and a retry.
	staleFor = 5 * time.Second
	// slowestStop outlasts quietAfter, so that the oracle also sees a quiet cluster whose victims still stop.
	slowestStop = 25 * time.Second
)

var (
	farmTeams = []string{"lab", "shop"}
	farmNodes = []string{"a", "b", "c", "d", "e"}
)

// Teams compete for a few nodes. A round is one change or a burst of changes, after which the cluster comes to rest.
// The oracle reads only the store, and so knows nothing of reservations but their effects.
func TestPreemptionServesPodsThatStart(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFarm(t, int64(seed))
				for range 12 {
					if err := f.playRound(); err != nil {
						t.Fatalf("seed %d: %v\n%s\n%s", seed, err, f.settings, f.recorded().trace())
					}
				}
			})
		})
	}
}

// farm is a batch system with two candidates for the scheduler's lock, and a user who makes random changes.
type farm struct {
	t        *testing.T
	rng      *rand.Rand
	store    *raftstore.Store
	tasks    *table.Table[farmTask]
	nodes    *table.Table[farmNode]
	gangs    *table.Table[scheduler.Gang]
	quotas   *table.Table[scheduler.Quota]
	preempts bool
	settings string // for the report of a failure

	mu      sync.Mutex
	history farmHistory
}

func newFarm(t *testing.T, seed int64) *farm {
	store := raftstoretest.New(t, 1, raftstoretest.Seed(seed)).Leader()
	f := &farm{
		t: t, rng: rand.New(rand.NewSource(seed)), store: store, history: farmHistory{newFarmState()},
		tasks: table.New[farmTask](store, "/tasks/"), nodes: table.New[farmNode](store, "/nodes/"),
		gangs: table.New[scheduler.Gang](store, "/gangs/"), quotas: table.New[scheduler.Quota](store, "/quotas/"),
	}
	inBackground(t, f.follow)

	for _, name := range farmNodes[:2+f.rng.Intn(4)] {
		must(f.nodes.Put(t.Context(), name, farmNode{Name: name, GPUs: 8}))
	}
	f.startSchedulers()

	// Most nodes start full, or there would be little to preempt.
	f.submitFor("lab", 0)
	f.submitFor("shop", 0)
	time.Sleep(quietAfter)
	return f
}

func (f *farm) startSchedulers() {
	randomDelay := func() time.Duration { return pick(f.rng, 0, 0, 10*time.Millisecond, 200*time.Millisecond) }
	ofTasks, ofNodes, ofGangs, ofQuotas := randomDelay()/10, randomDelay(), randomDelay(), randomDelay()
	ofCommits := randomDelay() / 4

	cfg := loop.Config{
		Nodes:     delayWatch(clusterparts.Map(f.nodes.Watch, farmNode.forScheduler), ofNodes),
		Gangs:     delayWatch(f.gangs.Watch, ofGangs),
		Quotas:    delayWatch(f.quotas.Watch, ofQuotas),
		Preempt:   pick(f.rng, "", scheduler.PreemptWithinBudget, scheduler.PreemptLower, scheduler.PreemptLower),
		LostAfter: time.Second,
	}
	f.preempts = cfg.Preempt != ""
	f.settings = fmt.Sprintf("Preempt %q; delays: tasks %v, nodes %v, gangs %v, quotas %v, commits %v",
		cfg.Preempt, ofTasks, ofNodes, ofGangs, ofQuotas, ofCommits)

	tasks := glue.PodTable[farmTask]{
		Table: f.tasks,
		Pod:   farmTask.forScheduler,
		Bind:  func(task *farmTask, to scheduler.Placement) { task.Node = to.Node },
		Evict: (*farmTask).evict,
	}
	if ofTasks+ofCommits > 0 {
		tasks.Table = table.NewOn[farmTask](distantStore{f.store, ofTasks, ofCommits}, f.tasks.Prefix())
	}

	schedule := func(ctx context.Context, held *raftstore.Held) error { return glue.Schedule(ctx, held, tasks, cfg) }
	for range 2 {
		inBackground(f.t, func(ctx context.Context) error {
			err := f.store.Lead(ctx, "scheduler", nil, schedule)
			if ctx.Err() == nil {
				f.t.Errorf("a candidate has given up: %v", err)
			}
			return err
		})
	}
}

// delayWatch holds back each Put and Delete, and so all that follows them.
func delayWatch[T any](watch clusterparts.Watch[T], delay time.Duration) clusterparts.Watch[T] {
	return func(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
		return func(yield func(clusterparts.Event[T], error) bool) {
			for ev, err := range watch(ctx) {
				if delay > 0 && (ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete) {
					retry.Sleep(ctx, delay)
				}
				if !yield(ev, err) {
					return
				}
			}
		}
	}
}

// distantStore delays its watches, and its transactions both before their reads and before their commits.
type distantStore struct {
	*raftstore.Store
	watchDelay, commitDelay time.Duration
}

func (s distantStore) Watch(
	ctx context.Context, r raftstore.Range, opts ...raftstore.WatchOption,
) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
	watch := func(ctx context.Context) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
		return s.Store.Watch(ctx, r, opts...)
	}
	return delayWatch(watch, s.watchDelay)(ctx)
}

func (s distantStore) Update(
	ctx context.Context, f func(*raftstore.Tx) error, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	retry.Sleep(ctx, s.commitDelay)
	return s.Store.Update(ctx, func(tx *raftstore.Tx) error {
		defer retry.Sleep(ctx, s.commitDelay)
		return f(tx)
	}, opts...)
}

// follow records each revision, and plays the agents that stop evicted tasks.
func (f *farm) follow(ctx context.Context) error {
	var agents sync.WaitGroup
	defer agents.Wait()

	for ev, err := range f.store.Watch(ctx, raftstore.Range{Prefix: "/"}) {
		if err != nil {
			return err
		}
		if ev.Op != clusterparts.Put && ev.Op != clusterparts.Delete {
			continue
		}

		f.mu.Lock()
		if last := f.history.last(); last.revision != ev.Revision {
			f.history = append(f.history, last.successor(ev.Revision))
		}
		f.history.last().apply(ev)
		task := f.history.last().tasks[ev.Key[len(f.tasks.Prefix()):]]
		f.mu.Unlock()

		if task.Stopping && ev.Key == f.tasks.Prefix()+task.Name {
			agents.Go(func() { f.stop(ctx, task) })
		}
	}
	return nil
}

// stop makes a task pending again after its grace period, unless the task has been replaced.
func (f *farm) stop(ctx context.Context, stopping farmTask) {
	if !retry.Sleep(ctx, stopping.Grace) {
		return
	}

	_, err := f.tasks.Update(ctx, stopping.Name, func(task *farmTask) error {
		if *task != stopping {
			return raftstore.ErrNotFound
		}
		task.Node, task.Stopping = "", false
		return nil
	})
	if ctx.Err() == nil && !errors.Is(err, raftstore.ErrNotFound) {
		check(err)
	}
}

// recorded returns the history up to now.
func (f *farm) recorded() farmHistory {
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.history
}

func (f *farm) playRound() error {
	if f.rng.Intn(6) > 0 {
		return f.play(f.change, pick(f.rng, 1, 1, 2, 3, 6))
	}

	// Chance alone seldom has a team preempt with a quota that is almost used up.
	team := pick(f.rng, farmTeams...)
	if err := f.play(func() { f.tightenQuota(team) }, 1); err != nil {
		return err
	}
	return f.play(func() { f.submitFor(team, 1+f.rng.Int31n(2)) }, 1)
}

// play starts and ends with a cluster at rest.
func (f *farm) play(change func(), changes int) error {
	first := len(f.recorded())
	for range changes {
		change()
		time.Sleep(pick(f.rng, 0, 0, 5*time.Millisecond, 100*time.Millisecond, time.Second, 5*time.Second))
	}

	restErr := f.awaitRest()
	history := f.recorded()
	var wasteErr error
	if changes == 1 { // a later change may take a preemptor's chance away
		wasteErr = history.checkPreemptorsStarted(first)
	}
	return errors.Join(history.checkDecisions(first), wasteErr, restErr)
}

// awaitRest checks each quiet state, until one has no task that still stops.
func (f *farm) awaitRest() error {
	for began, seen := time.Now(), 0; time.Since(began) < 4*time.Minute; {
		history := f.recorded()
		state := history.last()
		if len(history) != seen {
			seen = len(history)
			time.Sleep(max(time.Until(state.at.Add(quietAfter)), time.Until(began.Add(quietAfter))))
			continue
		}

		if err := state.checkQuiet(f.preempts); err != nil || state.count(farmTask.isStopping) == 0 {
			return err
		}
		time.Sleep(slowestStop - quietAfter)
	}
	return errors.New("the cluster does not come to rest")
}

func (f *farm) change() {
	pick(f.rng, f.submit, f.submit, f.submit, f.submitGang, f.submitGang, f.submitGang, f.changeMin, f.deleteTask,
		f.changeQuota, f.changeQuota, f.cordon, f.resize, f.deleteNode, f.depose)()
}

func (f *farm) commit(write func(*raftstore.Tx) error) { must(f.store.Update(f.t.Context(), write)) }

// randomTasks returns up to four tasks that differ only in their names and grace periods. For such a gang, any order of
// search finds a placement if there is one.
func (f *farm) randomTasks(team, group string, priority int32) []farmTask {
	gpus := pick[int64](f.rng, 2, 4, 4, 6, 8, 8)
	tasks := make([]farmTask, 1+f.rng.Intn(4))
	for i := range tasks {
		tasks[i] = farmTask{
			Team: team, Name: fmt.Sprint(group, "-", i), GPUs: gpus, Priority: priority,
			Grace: pick(f.rng, 0, 2*time.Second, 10*time.Second, 10*time.Second, slowestStop),
		}
	}
	return tasks
}

// replaceGroup deletes all former tasks of the group.
func (f *farm) replaceGroup(tx *raftstore.Tx, group string, tasks []farmTask) {
	for _, task := range tasks {
		check(f.tasks.PutTx(tx, task.Name, task))
	}
	for i := len(tasks); i < 4; i++ {
		check(f.tasks.DeleteTx(tx, fmt.Sprint(group, "-", i)))
	}
}

func (f *farm) submit() { f.submitFor(pick(f.rng, farmTeams...), f.rng.Int31n(3)) }

// submitFor replaces the team's tasks of that priority.
func (f *farm) submitFor(team string, priority int32) {
	group := fmt.Sprint(team, priority)
	tasks := f.randomTasks(team, group, priority)
	f.commit(func(tx *raftstore.Tx) error {
		f.replaceGroup(tx, group, tasks)
		return nil
	})
}

// randomGang returns one of two gangs, so that gangs are often submitted again.
func (f *farm) randomGang() scheduler.Gang {
	team := pick(f.rng, farmTeams...)
	return scheduler.Gang{Namespace: team, Name: team + "gang", Min: 1 + f.rng.Intn(4)}
}

func (f *farm) submitGang() {
	gang := f.randomGang()
	members := f.randomTasks(gang.Namespace, gang.Name, pick[int32](f.rng, 0, 1, 2, 2))
	gang.Min = max(1, len(members)-pick(f.rng, 0, 0, 0, 1))
	for i := range members {
		members[i].Gang = gang.Name
	}

	f.commit(func(tx *raftstore.Tx) error {
		f.replaceGroup(tx, gang.Name, members)
		return f.gangs.PutTx(tx, gang.Key(), gang)
	})
}

func (f *farm) changeMin() {
	gang := f.randomGang()
	must(f.gangs.Put(f.t.Context(), gang.Key(), gang))
}

func (f *farm) deleteTask() {
	group := pick(f.rng, farmTeams...) + pick(f.rng, "0", "1", "2", "gang")
	name := fmt.Sprint(group, "-", f.rng.Intn(2))
	f.commit(func(tx *raftstore.Tx) error { return f.tasks.DeleteTx(tx, name) })
}

func (f *farm) changeQuota() {
	f.setQuota(pick(f.rng, farmTeams...), pick[int64](f.rng, 0, 0, 0, 4, 8, 12, 16, 24))
}

func (f *farm) tightenQuota(team string) {
	used := f.recorded().last().sumGPUs(func(t farmTask) bool { return t.Team == team && t.isBound() })
	f.setQuota(team, used+8)
}

// setQuota deletes the quota if gpus is 0.
func (f *farm) setQuota(team string, gpus int64) {
	quota := scheduler.Quota{Namespace: team, Name: "q", Hard: scheduler.Resources{"gpu": gpus}}
	f.commit(func(tx *raftstore.Tx) error {
		if gpus == 0 {
			return f.quotas.DeleteTx(tx, quota.Key())
		}
		return f.quotas.PutTx(tx, quota.Key(), quota)
	})
}

// randomNode prefers the nodes that are likely to be reserved, and those of gangs.
func (f *farm) randomNode() string {
	names := slices.Clone(farmNodes)
	for _, task := range f.recorded().last().tasks {
		if task.Stopping {
			names = append(names, slices.Repeat([]string{task.Node}, 8)...)
		} else if task.Gang != "" && task.isBound() {
			names = append(names, task.Node)
		}
	}

	slices.Sort(names)
	return pick(f.rng, names...)
}

// editNode adds the node if it is missing.
func (f *farm) editNode(edit func(*farmNode)) {
	name := f.randomNode()
	node, exists := f.recorded().last().nodes[name]
	if exists {
		edit(&node)
	} else {
		node = farmNode{Name: name, GPUs: 8}
	}
	must(f.nodes.Put(f.t.Context(), name, node))
}

func (f *farm) cordon() { f.editNode(func(n *farmNode) { n.Cordoned = !n.Cordoned }) }

func (f *farm) resize() {
	gpus := pick[int64](f.rng, 4, 7, 8, 12)
	f.editNode(func(n *farmNode) { n.GPUs = gpus })
}

func (f *farm) deleteNode() {
	name := f.randomNode()
	f.commit(func(tx *raftstore.Tx) error { return f.nodes.DeleteTx(tx, name) })
}

// depose also leaves a mark for the trace.
func (f *farm) depose() {
	must(f.store.Txn(f.t.Context(), raftstore.Txn{Then: []raftstore.Op{
		{Kind: raftstore.DeleteKey, Range: &raftstore.Range{Prefix: "scheduler/"}},
		{Kind: raftstore.PutKey, Key: "/leader/deposed"},
	}}))
}
