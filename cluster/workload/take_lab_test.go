package workload

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/scheduler"
)

const (
	labPool      = "default/pool"
	labStartTime = time.Second
)

// poolLab has the controllers on one store, and a node that starts each pod in labStartTime, unless its image is "bad".
type poolLab struct {
	testing.TB
	Tables
	cluster *raftstoretest.Cluster
	store   *raftstore.Store
	slow    *laggingStore // feeds the leader's cache of pods
	env     *Env
	resign  func()
	starts  atomic.Int64
	wg      sync.WaitGroup
}

// laggingStore holds back the events of its watches for as long as isHeld is set.
type laggingStore struct {
	*raftstore.Store
	isHeld atomic.Bool
}

func (s *laggingStore) Watch(
	ctx context.Context, r raftstore.Range, opts ...raftstore.WatchOption,
) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
	return func(yield func(clusterparts.Event[raftstore.KV], error) bool) {
		for ev, err := range s.Store.Watch(ctx, r, opts...) {
			for s.isHeld.Load() && ctx.Err() == nil {
				time.Sleep(10 * time.Millisecond)
			}
			if !yield(ev, err) {
				return
			}
		}
	}
}

func inPoolLab(t *testing.T, test func(l *poolLab)) {
	synctest.Test(t, func(t *testing.T) {
		l := newPoolLab(t, raftstoretest.New(t, 1))
		l.wg.Go(l.runNode)
		test(l)
	})
}

func newPoolLab(t testing.TB, c *raftstoretest.Cluster) *poolLab {
	l := &poolLab{TB: t, cluster: c, store: c.Leader(), Tables: NewTables(c.Leader(), nil)}
	l.slow = &laggingStore{Store: l.store}
	t.Cleanup(l.wg.Wait)
	l.lead()
	return l
}

func (l *poolLab) lead() {
	cache, err := NewTablesOn(l.slow, nil).Pods.OpenCache(l.Context())
	l.check(nil, err)

	envs := make(chan *Env)
	tellEnv := ControllerFunc(func(ctx context.Context, env *Env) error {
		envs <- env
		<-ctx.Done()
		return nil
	})

	term, end := context.WithCancel(l.Context())
	l.wg.Go(func() {
		defer cache.Close()
		l.store.Lead(term, "/leader", nil, func(ctx context.Context, held *raftstore.Held) error {
			return Run(ctx, Config{
				Store: l.store, Held: held, PodCache: cache, Controllers: []Controller{tellEnv},
				ForkScheduler: func() *scheduler.State { return nil }, // without it, Set.Rebalance is ignored
			})
		})
	})

	l.env = <-envs
	l.resign = func() {
		end()
		<-cache.Done()
	}
}

func (l *poolLab) runNode() {
	ctx := l.Context()
	for ev := range l.Pods.Watch(ctx) {
		switch p := &ev.Value; {
		case ev.Op != clusterparts.Put || p.AwaitsAdmission():
		case p.Status.Stop != "":
			l.Pods.Release(ctx, p, "")
		case p.Status.Node == "":
			l.Pods.Bind(ctx, scheduler.Placement{Pod: scheduler.ParseRef(ev.Key), Node: "n1"})
		case p.Image == "bad":
			l.Pods.Report(ctx, p, func(s *PodStatus) { s.Message = "its image cannot be pulled" })
		case p.Status.Phase == Pending:
			l.starts.Add(1)
			l.wg.Go(func() {
				retry.Sleep(ctx, labStartTime)
				l.Pods.Report(ctx, p, markReadyNow)
			})
		}
	}
}

func markReadyNow(s *PodStatus) { s.Phase, s.Ready, s.ReadySince = Running, true, time.Now().UTC() }

func (l *poolLab) check(_ any, err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *poolLab) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(l.Context(), d)
	l.Cleanup(cancel)
	return ctx
}

func (l *poolLab) rollOut(s Set) {
	l.Helper()
	l.check(l.Sets.Put(l.Context(), labPool, s))
	l.check(l.Sets.Wait(l.within(time.Minute), labPool))
}

func (l *poolLab) take(opts TakeOptions) Pod {
	l.Helper()
	p, err := l.Sets.Take(l.within(time.Minute), labPool, opts)
	l.check(p, err)
	return p
}

// expectCounts lets the set settle first.
func (l *poolLab) expectCounts(active, taken int) Status {
	l.Helper()
	time.Sleep(3 * labStartTime)

	s, err := l.Sets.Status(l.Context(), labPool)
	if err != nil || s.Active != active || s.Taken != taken {
		l.Fatalf("%d are active and %d taken, want %d and %d: %v", s.Active, s.Taken, active, taken, err)
	}
	return s
}

func (l *poolLab) isActive(key string) bool {
	row, err := l.Pods.Get(l.Context(), key)
	return err == nil && row.Value.Status.Stop == ""
}

func (l *poolLab) expectNoKeys(prefix string) {
	l.Helper()
	for kv, err := range l.store.Range(l.Context(), raftstore.Range{Prefix: prefix}) {
		l.Errorf("%s is left: %v", kv.Key, err)
	}
}
