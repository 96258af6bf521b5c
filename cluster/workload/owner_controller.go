package workload

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// ownerController runs the plans for the rows under one prefix.
type ownerController struct {
	*Env
	*envCaches
	prefix      string
	decode      func(rowKey string, data []byte) (Set, error)
	autoscalers autoscalerCache // only for the built-in tables

	mu          sync.Mutex
	sets        map[string]*managedSet // by the row's key
	daemonSets  map[string]*managedSet // those of sets that follow the nodes
	nodes       map[string]*scheduler.Node
	nodesSynced bool
	nodeHistory nodeHistory
	draining    map[string]bool          // nodes
	rollingOn   multiMap[string, string] // the keys of the rows with Set.RollOn, by the namespace of their set
	adoption    adoptionIndex

	drainsRead, podsRead watch.Revision
}

// managedSet is the controller's state of one row. Only the worker that has the row's key uses it, except for the
// changes.
type managedSet struct {
	key, owner string
	row        raftstore.KV // the version that was last decoded
	invalid    error        // why that version gives no set
	set        Set          // of the last valid version
	validRow   []byte
	planner    *planner // nil until there is a valid version
	podBytes   int      // the size of the largest template seen
	history    map[string]Pod
	alone      bool               // no pod of an earlier row with the same key is left
	claimsAt   raftstore.Revision // the version of the row that the owners of the stored claims are known to follow

	selector *clusterparts.Selector // of the pods that the set adopts; may be nil
	// The offers that a plan has seen without adopting any more; -1 for a new version of the row.
	offersSeen int
	// The claims of pods that were just admitted or adopted, which are yet to get the set as their owner.
	unowned []string

	exposedAt     raftstore.Revision // the version of the row that its services and routes are known to follow
	unexposed     string             // why they do not
	pinned        bool               // a budget keeps one of its pods on a node that is drained
	followsConfig bool               // it is among rollingOn
	// The times of one of its pods were in the future, and reading it again would give other ones.
	skewed    bool
	boundedAt time.Time // by the wall clock: when the times of one of its pods were last bounded
	plannedAt time.Time // of a DaemonSet
	busyAt    time.Time // when its row or one of its pods last changed

	rebalancing *rebalancing // nil without Set.Rebalance

	pool poolState

	status    Status // of the last plan
	stored    Status // as in the store
	storedAt  time.Time
	inherited bool // stored belongs to an earlier row with the same key

	// Guarded by the controller's mu.
	changedPods  map[string]bool
	changedNodes map[string]bool
	offers       int  // counts the orphans and ReplicaSets that the set's selector has come to match
	exposureLost bool // one of its services or routes has changed
}

func runOwnerController(ctx context.Context, env *Env, prefix string, decode func(string, []byte) (Set, error)) error {
	keys := table.New[struct{}](env.Store, prefix)
	keys.Codec.Decode = func([]byte, *struct{}) error { return nil }

	rows, err := table.OpenCache(ctx, keys)
	if err != nil {
		return err
	}
	defer rows.Close()

	c := &ownerController{
		Env: env, envCaches: cachesOf(env), prefix: prefix, decode: decode,
		sets: map[string]*managedSet{}, daemonSets: map[string]*managedSet{}, nodes: map[string]*scheduler.Node{},
		draining: map[string]bool{}, rollingOn: multiMap[string, string]{}, adoption: newAdoptionIndex(),
	}
	defer c.forgetSurges()

	sources := []func(context.Context, func(string)) error{
		c.watchPods, c.watchNodes, c.watchDrains, c.watchServices, c.watchRoutes,
		c.watchConfig(c.configMaps), c.watchConfig(c.secrets),
		table.Mapped(c.statuses.Watch, c.rowsToPlanFor),
		table.Mapped(c.demands.Watch, func(_ string, d demand) []string { return c.rowsOf(d.Set) }),
	}

	if prefix == manifestPrefix || prefix == setPrefix {
		c.autoscalers, err = openAutoscalerCache(ctx, env)
		if err != nil {
			return err
		}
		defer c.autoscalers.Close()
		sources = append(sources, c.watchTargets)
	}

	if prefix == manifestPrefix {
		sources = append(sources, c.watchScaledRows(rows), env.queueReported(manifestPrefix), c.watchReplicaSets)
	}

	return table.Reconcile(ctx, rows, c.reconcileRow, table.ReconcileConfig{
		Held: env.Held, Workers: 32, MaxBackoff: 2 * time.Second, Logger: env.Logger, Also: sources,
	})
}

// rowsOf returns the row that an owner's store key stands for, if it is one of this controller's.
func (c *ownerController) rowsOf(owner string) []string {
	if key, ok := strings.CutPrefix(owner, c.prefix); ok {
		return []string{key}
	}
	return nil
}

func (c *ownerController) reconcileRow(ctx context.Context, key string) (time.Duration, error) {
	if isAutoscalerKey(c.prefix + key) {
		return 0, c.reconcileAutoscaler(ctx, key)
	}

	kv, err := c.Store.Get(ctx, c.prefix+key, raftstore.Local())
	if err != nil {
		c.forgetSet(key) // the garbage collector deletes its pods
		return 0, ignoreNotFound(err)
	}

	m, err := c.loadSet(ctx, key, kv)
	if err != nil {
		return 0, err
	}

	c.noteCancellation(m)
	c.noteDeletedRevisions(m)
	if m.planner == nil {
		after, err := c.commitChanges(ctx, m, Changes{Status: m.status}, nil)
		return retryIfOutdated(after, err)
	}

	if err := c.applyClaimRetention(ctx, m); err != nil {
		return retryIfOutdated(0, err)
	}
	if err := c.exposeSet(ctx, m); err != nil {
		return retryIfOutdated(0, err)
	}
	if err := c.followConfig(ctx, m); err != nil {
		return 0, err
	}
	if err := c.awaitDeletionCosts(ctx, m); err != nil {
		return 0, err
	}

	if wait := m.paceDaemonSet(); wait > 0 {
		return wait, nil
	}

	if err := c.readDemands(ctx, m); err != nil {
		return 0, err
	}
	if !c.updatePlanner(m) {
		return 0, nil
	}
	if wait := m.paceRefill(); wait > 0 {
		return wait, nil
	}

	if err := c.ownAdmittedClaims(ctx, m); err != nil {
		return retryIfOutdated(0, err)
	}

	return c.planAndCommit(ctx, m)
}

// planAndCommit plans the next changes of a set, and writes them. It returns when the set is to be looked at again.
func (c *ownerController) planAndCommit(ctx context.Context, m *managedSet) (time.Duration, error) {
	in, expired, err := c.gatherInput(ctx, m)
	if err != nil {
		return 0, err
	}

	offers, err := c.gatherOrphans(ctx, m, &in)
	if err != nil {
		return 0, err
	}

	m.addRebalancedPods(&in)
	changes, err := c.planWithinBudgets(ctx, m, in)
	c.noteOwnership(m, &changes, offers)
	c.completeChanges(m, &changes)

	var after time.Duration
	if err == nil {
		after, err = c.commitChanges(ctx, m, changes, expired)
	}

	// Admitted and adopted pods may be larger than the template.
	if errors.Is(err, raftstore.ErrTooLarge) && in.Limit > 1 {
		m.podBytes = 2*m.podBytes + perPodOverhead
		err = errOutdated
	}
	if errors.Is(err, raftstore.ErrTooLarge) && len(changes.replicaSets) > 0 {
		after, err = c.commitRevisionsFirst(ctx, m, changes, expired)
	}

	if err != nil {
		return retryIfOutdated(after, err)
	}

	m.pool.recent = recentTakes{}

	nextRound, err := c.rebalanceSet(ctx, m, &changes)
	if err != nil {
		return retryIfOutdated(0, err)
	}
	if nextRound > 0 {
		return soonerOf(after, nextRound), nil
	}

	if after == 0 {
		after = c.unloadIfIdle(m)
	}

	return after, nil
}

// completeChanges adds to a plan what only the controller knows, and notes for drains whether the set surges.
func (c *ownerController) completeChanges(m *managedSet, changes *Changes) {
	m.explainExposure(changes)
	if changes.Status.Kind == Deployment {
		c.surges.Store(m.owner, changes.Surges)
	}
	if len(changes.leaving) > 0 {
		c.leaving.Store(m.owner, changes.leaving)
	} else {
		c.leaving.Delete(m.owner)
	}

	if changes.waitsForBudget || m.pinned { // the pods of other sets may be what frees it, or a change of the budget
		changes.Again = soonerOf(changes.Again, blockedRetry)
	}
	if m.set.Kind == CronJob && changes.Again > 0 { // a timer does not notice that the clock is set forward
		changes.Again = min(changes.Again, 5*time.Minute)
	}
}

// paceDaemonSet returns how long the next plan is to wait. Each visits all nodes that are not settled, which may be
// thousands, and each of those brings more changes.
func (m *managedSet) paceDaemonSet() (wait time.Duration) {
	const unpaced, perNode = 100, 20 * time.Microsecond
	if x := m.planner.daemons; x != nil {
		wait = time.Until(m.plannedAt.Add(perNode * time.Duration(x.unsettled.Len()-unpaced)))
		if wait <= 0 {
			m.plannedAt = time.Now()
		}
	}
	return wait
}

// retryIfOutdated plans again at once, without a warning, after a write that met a newer state than its plan knew.
func retryIfOutdated(after time.Duration, err error) (time.Duration, error) {
	if errors.Is(err, errOutdated) {
		return time.Millisecond, nil
	}
	return after, err
}

// blockedRetry is how often a set is planned while it waits for something that is not its own.
const blockedRetry = 250 * time.Millisecond

// soonerOf is min for a wait in which 0 means never.
func soonerOf(wait, other time.Duration) time.Duration { return min(cmp.Or(wait, other), other) }
