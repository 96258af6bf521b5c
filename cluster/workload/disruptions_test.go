package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/scheduler"
)

// budgetRace has three servers on a slow network. Two sets with three pods each share a budget that allows one
// disruption, for which evictions on all servers, rollouts and drains compete.
type budgetRace struct {
	*testing.T
	stores []*raftstore.Store
	tables Tables
	wg     sync.WaitGroup
	terms  atomic.Int64
}

const (
	racingPods     = 6
	racingInterval = 200 * time.Millisecond // all contenders try at each multiple of it
	evictionReason = "eviction"
	drainReason    = "drain"
)

func TestEvictionsRolloutsAndDrainsSpendOneBudget(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		for _, from := range c.Names() {
			for _, to := range c.Names() {
				c.Delay(from, to, 3*time.Millisecond)
			}
		}

		r := &budgetRace{T: t, stores: c.Stores(), tables: NewTables(c.Leader(), nil)}
		all, _ := clusterparts.NewSelector(nil)
		since, err := r.tables.Budgets.Put(t.Context(), "default/b", Budget{
			Selector:     all,
			MinAvailable: racingPods - 1,
		})
		if err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		r.wg.Go(func() { r.runPods(ctx) })
		r.wg.Go(func() { r.rollSets(ctx) })
		for _, store := range r.stores {
			r.wg.Go(func() { r.leadInTurns(ctx, store) })
			r.wg.Go(func() { r.evictPods(ctx, store) })
		}

		r.judgeHistory(ctx, since)
		cancel()
		r.wg.Wait()
	})
}

// judgeHistory checks each revision in which a healthy pod is told to stop, until all contenders have had some turns.
func (r *budgetRace) judgeHistory(ctx context.Context, since raftstore.Revision) {
	turns := min(4+scale.N(20), 30)
	decode, healthy := NewPodDecoder(), map[string]bool{}
	stops := map[string]int{} // by message; a rollout leaves none
	for batch, err := range r.stores[0].History(ctx, raftstore.Range{Prefix: podPrefix}, since) {
		if err != nil {
			r.Errorf("after %d terms and the stops %v: %v", r.terms.Load(), stops, err)
			return
		}
		if min(stops[evictionReason], stops[drainReason], stops[""], int(r.terms.Load())) >= turns {
			return
		}

		for _, change := range batch.Changes {
			p, err := decode(change.KV.Value)
			if err == nil && p.isHealthy() {
				healthy[change.KV.Key] = true
				continue
			}
			if !healthy[change.KV.Key] {
				continue
			}

			delete(healthy, change.KV.Key)
			stops[p.Status.Message]++
			if len(healthy) < racingPods-1 {
				r.Errorf("%s (%q) leaves %d healthy pods", p.Name, p.Status.Message, len(healthy))
			}
		}
	}
}

// awaitTurn sleeps until the next multiple of racingInterval, and up to a few round trips longer.
func awaitTurn(ctx context.Context) bool {
	next := time.Now().Truncate(racingInterval).Add(racingInterval)
	return retry.Sleep(ctx, time.Until(next)+rand.N(30*time.Millisecond))
}

// runPods does the work of the scheduler and of the nodes. A write that fails is made again in the next turn.
func (r *budgetRace) runPods(ctx context.Context) {
	for awaitTurn(ctx) {
		for row := range r.tables.Pods.All(ctx, raftstore.Local()) {
			switch p := &row.Value; {
			case p.Status.Stop != "":
				_, _ = r.tables.Pods.Release(ctx, p, "")
			case p.Status.Node == "":
				_, _ = r.tables.Pods.Bind(ctx, scheduler.Placement{Pod: scheduler.ParseRef(row.Key), Node: "n1"})
			case !p.Status.Ready:
				_, _ = r.tables.Pods.Report(ctx, p, func(s *PodStatus) {
					s.Phase, s.Ready, s.ReadySince = Running, true, time.Now()
				})
			}
		}
	}
}

// rollSets gives the sets a new template now and then, at the moment when the others try too.
func (r *budgetRace) rollSets(ctx context.Context) {
	for turn := 0; awaitTurn(ctx); turn++ {
		if turn%50 != 0 {
			continue
		}

		for _, key := range []string{"default/a", "default/b"} {
			set := Set{Kind: StatefulSet, Replicas: racingPods / 2, Unordered: true, MaxUnavailable: 2}
			set.Pod.Image = fmt.Sprint("version", turn)
			if _, err := r.tables.Sets.Put(ctx, key, set); err != nil && ctx.Err() == nil {
				r.Error(err)
			}
		}
	}
}

func anyRacingPod() string { return fmt.Sprintf("default/%c-%d", 'a'+rand.N(2), rand.N(racingPods/2)) }

func (r *budgetRace) evictPods(ctx context.Context, store *raftstore.Store) {
	pods := NewTables(store, nil).Pods
	for awaitTurn(ctx) {
		if time.Now().Second()%4 == 0 { // evictions are quicker than the leader, which needs its turns too
			continue
		}

		key := anyRacingPod()
		_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
			return pods.DisruptTx(ctx, tx, key, evictionReason, time.Second)
		})

		if ignoreNotFound(err) != nil && !errors.Is(err, ErrBudget) && ctx.Err() == nil {
			r.Errorf("evicting %s: %v", key, err)
		}
	}
}

// leadInTurns runs the controllers and a drain, and gives up the leadership in the middle of their work.
func (r *budgetRace) leadInTurns(ctx context.Context, store *raftstore.Store) {
	cache, err := NewTables(store, nil).Pods.OpenCache(ctx)
	if err != nil {
		r.Error(err)
		return
	}
	defer cache.Close()

	drain := ControllerFunc(func(ctx context.Context, env *Env) error {
		for awaitTurn(ctx) {
			_ = env.Drain(ctx, anyRacingPod(), drainReason) // judgeHistory sees what it has done
		}
		return nil
	})

	for ctx.Err() == nil {
		term, resign := context.WithCancel(ctx)
		_ = store.Lead(term, "/leader", nil, func(ctx context.Context, held *raftstore.Held) error {
			r.terms.Add(1)
			end := time.Now().Add(5 * time.Second).Truncate(racingInterval).Add(20 * time.Millisecond)
			defer time.AfterFunc(time.Until(end), resign).Stop()
			return Run(ctx, Config{Store: store, Held: held, PodCache: cache, Controllers: []Controller{drain}})
		})
		resign()
	}
}

// Each case makes a write between the count of the pods and the transaction that relies on the count.
func TestDisruptionsCommitOnlyWhileTheirCountHolds(t *testing.T) {
	all, _ := clusterparts.NewSelector(nil)
	evict := func(l *upgradeLab) {
		l.check(l.store.Update(l.Context(), func(tx *raftstore.Tx) error {
			return l.Pods.DisruptTx(l.Context(), tx, "default/a-1", evictionReason, time.Second)
		}))
	}
	addBudget := func(l *upgradeLab) {
		l.check(l.Budgets.Put(l.Context(), "default/new", Budget{Selector: all, MinAvailable: 1}))
	}

	for name, c := range map[string]struct {
		decided   disruptions
		meanwhile func(*upgradeLab)
		want      error
	}{
		"nothing":                {disruptions{taken: takenPods{"default/b": 1}}, func(*upgradeLab) {}, nil},
		"an eviction":            {disruptions{taken: takenPods{"default/b": 1}}, evict, errOutdated},
		"an eviction of another": {disruptions{}, evict, nil},
		"a new budget":           {disruptions{}, addBudget, errOutdated},
		"a pod that is ready":    {disruptions{unready: []string{"default/a-0"}}, func(*upgradeLab) {}, errOutdated},
	} {
		inUpgradeLab(t, name, manifestPrefix, func(l *upgradeLab) {
			l.leadWith(FromManifest)
			l.check(l.Budgets.Put(l.Context(), "default/b", Budget{Selector: all, MinAvailable: 1}))
			l.check(l.Sets.Put(l.Context(), "default/a", Set{Kind: StatefulSet, Replicas: 2}))
			l.settle()

			c.decided.namespace, c.decided.counted = "default", l.store.Revision()
			c.meanwhile(l)
			_, err := l.store.Update(l.Context(), func(tx *raftstore.Tx) error {
				return c.decided.commitTx(tx, l.Pods)
			})
			if !errors.Is(err, c.want) {
				l.Errorf("the error is %v; want %v", err, c.want)
			}
		})
	}
}
