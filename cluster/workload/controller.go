package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Controller keeps something in its desired state, and runs on one node at a time. An [Owner] is a Controller.
type Controller interface {
	// Run works until ctx ends. If Run returns earlier or panics, the failure is logged and Run is called again, with
	// backoff.
	Run(ctx context.Context, env *Env) error
}

// ControllerFunc adapts a function to the interface Controller.
type ControllerFunc func(ctx context.Context, env *Env) error

// Run calls f.
func (f ControllerFunc) Run(ctx context.Context, env *Env) error { return f(ctx, env) }

// Config configures [Run].
type Config struct {
	// Store is the cluster's store. Required.
	Store *raftstore.Store
	// Held is the caller's leadership. Required. Fence each write with raftstore.If(Held.Fence()).
	Held *raftstore.Held
	// PodCache comes from [Pods.OpenCache]. Required.
	PodCache *table.Cache[*Pod]
	// Nodes is a watch of the nodes that DaemonSets may use. Default: no nodes.
	Nodes clusterparts.Watch[scheduler.Node]
	// Draining is a watch of the nodes for whose pods [Env.Drain] is called. Only the nodes' names are used. Default:
	// no nodes.
	Draining clusterparts.Watch[scheduler.Node]
	// Services is the table of services in state.Tables. Default: none, so Owner.Services has no effect, and no service
	// is deleted with its owner.
	Services *table.Table[clusterparts.Service]
	// Usage returns the usage of those of the given pods that are measured. Usage must return within a few seconds.
	// Default: no pod is measured, so a measured [Target] has no reading.
	Usage func(ctx context.Context, pods []*Pod) []Usage
	// ForkScheduler returns a copy of the scheduler's state for what-if questions, or nil while no scheduler runs. The
	// copy may be behind the tables, and work on the copy delays the scheduler. Package cluster sets ForkScheduler.
	// Default: none.
	ForkScheduler func() *scheduler.State
	// ExpiryGrace is the longest that a pod may take to stop after its Expires. Package cluster sets a tenth of its
	// Failover. Default 1 s.
	ExpiryGrace time.Duration
	// Controllers run in addition to the controllers of [Tables.Sets] and [Tables.Manifests] and to the garbage
	// collector. Default: none.
	Controllers []Controller
	// Logger gets a warning for each failure of a controller, and for each invalid row. Default: no logging.
	Logger *slog.Logger
}

// Env gives controllers the tables and caches that they work with. The caches contain all writes of earlier leaders. An
// Env is safe for concurrent use.
type Env struct {
	Config
	Tables

	caches any // *envCaches, whose generic types each importer would compile again if it could reach them

	podsCounted, budgetsRead watch.Revision // what the ledger has reached
	statusesRead             watch.Revision
}

func cachesOf(e *Env) *envCaches { return e.caches.(*envCaches) }

// envCaches is what only this package's controllers read.
type envCaches struct {
	statuses *table.Cache[Status] // by the owner's store key
	setCache *table.Cache[ownedSet]
	budgets  *table.Cache[Budget]
	claims   *table.Cache[Claim]
	routes   *table.Cache[Route]
	services *table.Cache[ownedService]
	demands  *table.Cache[demand]
	ledger   *budgetLedger

	configMaps, secrets       *table.Cache[string] // the versions of their values
	policies, clusterPolicies *table.Cache[string] // their owners

	began   time.Time
	surges  sync.Map // by owner: Changes.Surges of a Deployment's last plan
	leaving sync.Map // by owner: Changes.leaving of that plan, unless it is empty
}

// Run runs the controllers until ctx ends, and then returns nil. Call Run under raftstore.Store.Lead, as package
// cluster does. A failing controller does not end Run. The error joins a *clusterparts.FieldError for each invalid
// field, or is the reason why the store stopped.
func Run(ctx context.Context, cfg Config) error { return runControllers(ctx, cfg, manifestOwner()) }

func runControllers(ctx context.Context, cfg Config, manifests Controller) error {
	if err := cfg.validate(); err != nil {
		return err
	}

	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Nodes == nil {
		cfg.Nodes = clusterparts.Of(scheduler.Node.Key)
	}
	if cfg.Draining == nil {
		cfg.Draining = clusterparts.Of(scheduler.Node.Key)
	}

	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	caches := &envCaches{ledger: newBudgetLedger(), began: time.Now()}
	env := &Env{Config: cfg, Tables: NewTables(cfg.Store, cfg.Logger), caches: caches}
	var wg sync.WaitGroup
	closeCaches, err := env.openCaches(running)
	defer closeCaches()

	if err == nil {
		wg.Go(func() { stop(env.countPods(running)) })
		wg.Go(func() { stop(feedLedger(running, caches.budgets, &env.budgetsRead, caches.ledger.observeBudget)) })
		wg.Go(func() { stop(feedLedger(running, caches.statuses, &env.statusesRead, caches.ledger.observeStatus)) })
		err = errors.Join(env.budgetsRead.Wait(running, 0), env.statusesRead.Wait(running, 0))
	}

	if err == nil && caches.ledger.untilFirstBudget.Err() != nil {
		err = env.podsCounted.Wait(running, 0)
	}

	if err != nil {
		stop(err)
	} else {
		caches.ledger.allowances.Sync(0)
		caches.ledger.counts.Sync(0)
		for _, c := range append([]Controller{
			setOwner(),
			manifests,
			ControllerFunc(collectGarbage),
			ControllerFunc(bindClaims),
			ControllerFunc(reportBudgets),
			ControllerFunc(enforceExpiries),
		}, cfg.Controllers...) {
			wg.Go(func() { env.superviseController(running, c) })
		}
	}

	wg.Wait()
	if ctx.Err() != nil {
		return nil
	}

	return context.Cause(running)
}

func (c *Config) validate() error {
	errs := validation.FieldErrors{Object: "workload.Config"}
	if c.Store == nil || c.Held == nil || c.PodCache == nil {
		errs.Add("", "Store, Held and PodCache are required")
	}
	if c.ExpiryGrace < 0 {
		errs.Addf("ExpiryGrace", "is %v; must not be negative", c.ExpiryGrace)
	}
	return errors.Join(errs.Err(), ValidateControllers(c.Controllers))
}

// ValidateControllers returns joined *clusterparts.FieldErrors: one for each controller that is nil, and one for each
// [Owner] that is invalid or whose rows overlap with the rows of another Owner.
func ValidateControllers(all []Controller) error {
	v := newValidator("Controllers", "")
	prefixes := []string{Prefix}
	for i, c := range all {
		path := fmt.Sprintf("[%d]", i)
		if f, isFunc := c.(ControllerFunc); c == nil || isFunc && f == nil {
			v.Add(path, "is nil")
		} else if o, ok := c.(checkedOwner); ok {
			prefixes = append(prefixes, o.checkAmong(v, path+".", prefixes))
		}
	}

	return v.Err()
}

func (e *Env) openCaches(ctx context.Context) (closeAll func(), err error) {
	var closers []func() error
	closeAll = func() {
		for _, closeCache := range closers {
			_ = closeCache() // it never fails
		}
	}

	ownedSets := table.Index[ownedSet]{
		Name: ByOwner,
		Keys: func(s ownedSet) []string { return listUnlessEmpty(s.Owner) },
	}
	ownedClaims := table.Index[Claim]{Name: ByOwner, Keys: func(c Claim) []string { return listUnlessEmpty(c.Owner) }}
	ownedRoutes := table.Index[Route]{Name: ByOwner, Keys: func(r Route) []string { return listUnlessEmpty(r.Owner) }}
	caches := cachesOf(e)
	caches.routes = openCacheUnlessFailed(ctx, table.New(e.Store, routePrefix, ownedRoutes), &closers, &err)
	caches.services = openCacheUnlessFailed(ctx, newOwnedServices(e.Store), &closers, &err)
	caches.configMaps = openCacheUnlessFailed(ctx, newConfigVersions(e.Store, schema.ConfigMaps), &closers, &err)
	caches.secrets = openCacheUnlessFailed(ctx, newConfigVersions(e.Store, schema.Secrets), &closers, &err)
	caches.policies = openCacheUnlessFailed(ctx, newPolicyOwners(e.Store, schema.Policies), &closers, &err)
	clusterPolicies := newPolicyOwners(e.Store, schema.ClusterPolicies)
	caches.clusterPolicies = openCacheUnlessFailed(ctx, clusterPolicies, &closers, &err)
	caches.statuses = openCacheUnlessFailed(ctx, Statuses(e.Store), &closers, &err)
	caches.setCache = openCacheUnlessFailed(ctx, table.New(e.Store, setPrefix, ownedSets), &closers, &err)
	caches.claims = openCacheUnlessFailed(ctx, table.New(e.Store, claimPrefix, ownedClaims), &closers, &err)
	caches.demands = openCacheUnlessFailed(ctx, newDemands(e.Store), &closers, &err)
	caches.budgets = openCacheUnlessFailed(ctx, e.Budgets, &closers, &err)
	if err == nil { // the others were read just now
		err = e.PodCache.WaitRevision(ctx, e.Held.Since())
	}

	return closeAll, err
}

func openCacheUnlessFailed[T any](
	ctx context.Context, t *table.Table[T], closers *[]func() error, err *error,
) (c *table.Cache[T]) {
	if *err == nil {
		c, *err = table.OpenCache(ctx, t)
		if *err == nil {
			*closers = append(*closers, c.Close)
		}
	}
	return c
}

// feedLedger passes each change of a cache to observe, a deletion as nil.
func feedLedger[T any](
	ctx context.Context, c *table.Cache[T], reached *watch.Revision, observe func(key string, value *T),
) error {
	for ev, err := range c.Watch(ctx) {
		switch {
		case err != nil:
			return err
		case ev.Op == clusterparts.Put:
			observe(ev.Key, &ev.Value)
		case ev.Op == clusterparts.Delete:
			observe(ev.Key, nil)
		default:
			reached.Set(ev.Revision)
		}
	}

	return clusterparts.ErrWatchEnded
}

// countPods gives the ledger the pods once there has been a budget.
func (e *Env) countPods(ctx context.Context) error {
	l := cachesOf(e).ledger
	select {
	case <-l.untilFirstBudget.Done():
	case <-e.PodCache.Done():
		return e.PodCache.Err()
	case <-ctx.Done():
		return ctx.Err()
	}

	return feedLedger(ctx, e.PodCache, &e.podsCounted, func(key string, p **Pod) {
		l.observePod(key, *cmp.Or(p, new(*Pod)))
	})
}

// awaitLedger waits until the ledger knows what the local store knows, so that a budget holds from its Put on.
func (e *Env) awaitLedger(ctx context.Context) error {
	rev := e.Store.Revision()
	if err := cachesOf(e).budgets.WaitRevision(ctx, rev); err != nil {
		return err
	}
	if err := e.budgetsRead.Wait(ctx, rev); err != nil || cachesOf(e).budgets.Len() == 0 {
		return err
	}

	cachesOf(e).ledger.noteBudget() // the ledger's watch may skip one that is deleted at once
	if err := errors.Join(e.PodCache.WaitRevision(ctx, rev), cachesOf(e).statuses.WaitRevision(ctx, rev)); err != nil {
		return err
	}

	return errors.Join(e.podsCounted.Wait(ctx, rev), e.statusesRead.Wait(ctx, rev))
}

// superviseController runs a controller again after each failure, until ctx ends.
func (e *Env) superviseController(ctx context.Context, c Controller) {
	retry.Forever(ctx, 30*time.Second, func(ctx context.Context) error { return c.Run(ctx, e) }, func(err error) {
		select {
		case <-e.Held.Done(): // the failure is only the end of the leadership
		default:
			e.Logger.Warn("controller failed and is started again", "controller", fmt.Sprintf("%T", c), "error", err)
		}
	})
}

// Fenced returns the option that makes a write fail once the leadership has ended.
func (e *Env) Fenced() raftstore.WriteOption { return raftstore.If(e.Held.Fence()) }

// Allowances watches how many disruptions each budget allows now, for scheduler/loop.
func (e *Env) Allowances(ctx context.Context) iter.Seq2[clusterparts.Event[scheduler.Budget], error] {
	return cachesOf(e).ledger.allowances.Watch(ctx)
}

// checkedOwner is an [Owner] of any type of row.
type checkedOwner interface {
	checkAmong(v *validator, path string, prefixes []string) string
}
