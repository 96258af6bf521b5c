// Package admitter passes what sets have planned through the admission of the API: pods, their claims, and the jobs of
// CronJobs. So each guard on a client's object holds for the same object of a set.
package admitter

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/setview"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Config is what [Config.Run] needs. All fields are required.
type Config struct {
	Registry *registry.Registry
	Store    *raftstore.Store
	Types    kube.Catalog
	Tables   *workload.Tables
	Pods     *podview.Pods
	Sets     *setview.Views
	Logger   *slog.Logger
}

// A webhook that hangs must not hold up the namespaces that it does not select. So a namespace gets only a few of the
// slots, and a round that has lasted for slowRound counts only for its namespace.
const (
	maxRounds             = 32
	maxRoundsPerNamespace = 4
	slowRound             = time.Second
)

// admitter has a queue and a goroutine for each template with waiting pods, and for each waiting job.
type admitter struct {
	Config
	slots   chan struct{}
	workers sync.WaitGroup

	mu         sync.Mutex
	namespaces map[string]*namespace // those with a queue
}

// namespace is what the queues of one namespace share.
type namespace struct {
	name  string
	slots chan struct{}
	// turn is held for a transaction. Concurrent ones would only overtake each other on the namespace's quotas.
	turn   chan struct{}
	queues map[string]*queue // under the admitter's mu
}

// Run admits until ctx ends or a watch fails. Run on one server at a time. Each write is conditional on the row that
// was admitted, so a second admitter does no harm.
func (cfg Config) Run(ctx context.Context) error {
	a := &admitter{Config: cfg, slots: make(chan struct{}, maxRounds), namespaces: map[string]*namespace{}}
	defer a.workers.Wait()

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return a.watchPods(ctx) })
	g.Go(func() error { return a.watchJobs(ctx) })
	g.Go(func() error { return a.watchQuotas(ctx) })
	return g.Wait()
}

// watchPuts calls note for each key of a range, and again for each put.
func (a *admitter) watchPuts(ctx context.Context, keys raftstore.Range, note func(raftstore.KV)) error {
	for ev, err := range a.Store.Watch(ctx, keys, raftstore.Local()) {
		if err != nil {
			return err
		}
		if ev.Op == clusterparts.Put {
			note(ev.Value)
		}
	}

	return clusterparts.ErrWatchEnded
}

func (a *admitter) watchPods(ctx context.Context) error {
	decode := workload.NewPodDecoder()
	return a.watchPuts(ctx, raftstore.Range{Prefix: keys.Pods}, func(row raftstore.KV) {
		if !keys.MayMention(row.Value, workload.GateAdmission) {
			return
		}
		if p, err := decode(row.Value); err == nil && p.AwaitsAdmission() {
			a.enqueue(ctx, p.Namespace, p.Owner+"|"+p.Origin.Template, waiting{row.Key, p.Origin.Number, row.Mod})
		}
	})
}

func (a *admitter) watchJobs(ctx context.Context) error {
	prefix := a.Tables.Sets.Prefix()
	return a.watchPuts(ctx, raftstore.Range{Prefix: prefix}, func(row raftstore.KV) {
		if setview.AwaitsAdmission(row.Value) {
			name := kube.ParseName(strings.TrimPrefix(row.Key, prefix))
			a.enqueue(ctx, name.Namespace, row.Key, waiting{key: row.Key, revision: row.Mod})
		}
	})
}

// watchQuotas ends the backoff in a namespace whose quota has changed, since there may be room now.
func (a *admitter) watchQuotas(ctx context.Context) error {
	prefix := a.Types.Kind("", "ResourceQuota").View.Prefixes[0]
	for ev, err := range a.Store.Watch(ctx, raftstore.Range{Prefix: prefix, KeysOnly: true}, raftstore.Local()) {
		if err != nil {
			return err
		}

		a.mu.Lock()
		if n := a.namespaces[kube.ParseName(strings.TrimPrefix(ev.Key, prefix)).Namespace]; n != nil {
			for _, q := range n.queues {
				chans.Signal(q.wake)
			}
		}
		a.mu.Unlock()
	}

	return clusterparts.ErrWatchEnded
}

// enqueue starts the goroutine of a queue that is new.
func (a *admitter) enqueue(ctx context.Context, namespaceName, queueName string, w waiting) {
	a.mu.Lock()
	defer a.mu.Unlock()

	n := a.namespaces[namespaceName]
	if n == nil {
		n = &namespace{
			name:   namespaceName,
			slots:  make(chan struct{}, maxRoundsPerNamespace),
			turn:   make(chan struct{}, 1),
			queues: map[string]*queue{},
		}
		a.namespaces[namespaceName] = n
	}

	q := n.queues[queueName]
	if q == nil {
		q = &queue{admitter: a, namespace: n, name: queueName, rows: map[string]waiting{}, wake: make(chan struct{}, 1)}
		n.queues[queueName] = q
		a.workers.Go(func() { q.work(ctx) })
	}

	if _, isKnown := q.rows[w.key]; !isKnown {
		chans.Signal(q.wake)
	}
	q.rows[w.key] = w
}
