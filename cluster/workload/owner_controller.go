package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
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

// watchPods notes which pods of which rows have changed.
func (c *ownerController) watchPods(ctx context.Context, due func(string)) error {
	rowOfPod := map[string]string{}
	noteChange := func(row, pod string) {
		c.mu.Lock()
		if m := c.sets[row]; m != nil {
			m.changedPods[pod] = true
		}
		c.mu.Unlock()
		due(row)
	}

	for ev, err := range c.PodCache.Watch(ctx) {
		if err != nil {
			return err
		}
		if ev.Op != clusterparts.Put && ev.Op != clusterparts.Delete {
			c.podsRead.Set(ev.Revision)
			continue
		}

		if ev.Op == clusterparts.Put {
			c.noteOrphan(ev.Key, ev.Value, due)
		} else {
			c.noteOrphan(ev.Key, nil, due)
		}

		row, ours := "", false
		if ev.Op == clusterparts.Put && ev.Value.Origin.Kind != "" {
			row, ours = strings.CutPrefix(ev.Value.Owner, c.prefix)
		} else if ev.Op == clusterparts.Put && ev.Value.Status.Taken != nil {
			row, ours = strings.CutPrefix(ev.Value.Status.Taken.Set, c.prefix)
		}

		if before, had := rowOfPod[ev.Key]; had && (!ours || before != row) {
			delete(rowOfPod, ev.Key)
			noteChange(before, ev.Key)
		}

		if ours {
			rowOfPod[ev.Key] = row
			noteChange(row, ev.Key)
		}
	}

	return clusterparts.ErrWatchEnded
}

// watchNodes notes the changed nodes for each DaemonSet.
func (c *ownerController) watchNodes(ctx context.Context, due func(string)) error {
	noteChange := func(change func() (node string)) error {
		c.mu.Lock()
		defer c.mu.Unlock()
		node := change()
		for key, m := range c.daemonSets {
			m.changedNodes[node] = true
			due(key)
		}
		return nil
	}

	var first sync.Once
	return clusterparts.Follow(ctx,
		func(uint64) (err error) {
			first.Do(func() { err = noteChange(func() string { c.nodesSynced = true; return "" }) })
			return err
		},
		clusterparts.In(c.Nodes,
			func(n scheduler.Node) error {
				return noteChange(func() string { c.storeNode(n.Name, &n); return n.Name })
			},
			func(name string) error { return noteChange(func() string { c.storeNode(name, nil); return name }) }))
}

// storeNode adds or replaces a node; nil removes it. The caller holds mu.
func (c *ownerController) storeNode(name string, n *scheduler.Node) {
	c.nodeHistory.noteNode(name, c.nodes[name], n)
	c.nodes[name] = n
	if n == nil {
		delete(c.nodes, name)
	}
}

func (c *ownerController) forgetSet(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.surges.Delete(c.prefix + key)
	c.rollingOn.setEntry(path.Dir(splitSetKey(key)), key, false)
	c.noteSelector(key, nil)
	delete(c.sets, key)
	delete(c.daemonSets, key)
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

// A set is unloaded when it has been idle for so long. Loading a pod takes a few microseconds, so that stays below a
// hundredth of the time, whatever happens.
const idlePerSet, idlePerPod = 2 * time.Second, time.Millisecond

// unloadIfIdle drops the state of a set that has nothing to do, or returns when to try again. The next change loads it
// as a new leader does. Sets that follow nodes or configuration, or would search for their claims again, stay.
func (c *ownerController) unloadIfIdle(m *managedSet) time.Duration {
	if m.set.Kind == DaemonSet || m.set.DeleteClaimsWithSet || m.followsConfig || m.skewed || m.invalid != nil {
		return 0
	}

	idle := idlePerSet + idlePerPod*time.Duration(len(m.planner.pods.byName)+len(m.pool.idByPod))
	if m.status.Ready < m.status.Active { // more is about to happen
		idle += time.Minute
	}

	if wait := idle - time.Since(m.busyAt); wait > 0 {
		return wait
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	delete(c.sets, m.key)
	return 0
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

// loadSet returns the state of a row, brought up to the version in kv.
func (c *ownerController) loadSet(ctx context.Context, key string, kv raftstore.KV) (*managedSet, error) {
	c.mu.Lock()
	m := c.sets[key]
	c.mu.Unlock()

	if m == nil || m.row.Create != kv.Create {
		if m != nil { // one that was unloaded keeps its entry in surges, or a drain would not wait for it
			c.forgetSet(key)
		}

		m = &managedSet{
			key:          key,
			owner:        kv.Key,
			history:      map[string]Pod{},
			changedPods:  map[string]bool{},
			changedNodes: map[string]bool{},
		}

		row, err := Statuses(c.Store).Get(ctx, kv.Key, raftstore.Local())
		if _, damaged := errors.AsType[*table.DecodeError](err); !damaged && ignoreNotFound(err) != nil {
			return nil, err
		}

		m.stored = row.Value
		m.inherited = row.Value.Created != kv.Create
		if !m.inherited {
			m.status = m.stored
		}

		c.mu.Lock()
		c.sets[key] = m
		c.mu.Unlock()
	}

	if m.row.Mod == kv.Mod {
		return m, nil
	}
	if m.row.Mod != 0 { // otherwise the status was read just now
		c.noteRetirement(ctx, m)
	}

	m.row, m.busyAt = kv, time.Now()
	m.invalid = c.adoptRow(ctx, m, kv.Value)
	if m.invalid == nil {
		return m, nil
	}

	c.Logger.Warn("invalid row; its last valid version stays in effect", "key", kv.Key, "error", m.invalid)
	if n := len(m.status.Templates); m.planner == nil && n > 0 { // an earlier leader has seen a valid version
		if r, err := readRevision(ctx, c.Store, m.owner, m.status.Templates[n-1].Hash); err == nil {
			_ = c.adoptRow(ctx, m, r.Row) // if that fails too, the pods stay as they are
		}
	}

	return m, nil
}

// adoptRow makes a version of the row the one in effect, if it is valid.
func (c *ownerController) adoptRow(ctx context.Context, m *managedSet, data []byte) error {
	set, err := c.decode(m.key, data)
	switch {
	case err != nil:
		return err
	case m.status.Kind != "" && m.status.Kind != set.effectiveKind():
		return fieldError(string(set.effectiveKind()), m.key,
			"kind", fmt.Sprintf("cannot change from %s; delete the row first", m.status.Kind))
	case m.status.Memory.Claims != nil && !slices.Equal(m.status.Memory.Claims, listClaimNames(set.Claims)):
		return fieldError(string(StatefulSet), m.key, "claims", claimsCannotChange)
	case len(data) > maxRowBytes:
		return fieldError(string(set.effectiveKind()), m.key, "", fmt.Sprintf("has %d bytes; must have at most %d",
			len(data), maxRowBytes))
	}

	set.markConfigChanges(m.status.Memory.ConfigChanges)
	m.set = set
	m.validRow = data

	m.selector = set.podSelector(m.owner, m.row.Create)
	m.offersSeen = -1
	c.mu.Lock()
	c.noteSelector(m.key, m.selector)
	c.mu.Unlock()

	m.podBytes = max(m.podBytes, encodedSize(set.Pod))
	if m.planner != nil && m.planner.fitsSet(&set) {
		return nil
	}
	if set.converted != nil || set.Written != "" {
		c.recoverWrittenHashes(ctx, m)
	}

	m.planner = newPlanner(&set, m.status.Templates...)
	m.pool.recent = recentTakes{} // they say nothing about another template

	c.mu.Lock()
	defer c.mu.Unlock()

	for _, row := range c.PodCache.By(ByOwner, m.owner) {
		m.changedPods[row.Key] = true
	}
	for _, row := range c.PodCache.By(byTakenFrom, m.owner) {
		m.changedPods[row.Key] = true
	}

	if set.Kind == DaemonSet {
		c.daemonSets[m.key] = m
		for name := range c.nodes {
			m.changedNodes[name] = true
		}
	}

	return nil
}

func encodedSize(v any) int {
	data, _ := json.Marshal(v) // it was decoded or validated
	return len(data)
}

// updatePlanner gives the planner the pods and nodes that have changed, and reports whether it may plan.
func (c *ownerController) updatePlanner(m *managedSet) bool {
	c.mu.Lock()
	pods := m.changedPods
	nodes := map[string]*scheduler.Node{}
	synced := c.nodesSynced
	for name := range m.changedNodes {
		nodes[name] = c.nodes[name]
	}

	m.changedPods = map[string]bool{}
	m.changedNodes = map[string]bool{}
	c.mu.Unlock()
	for name, n := range nodes {
		m.planner.setNode(name, n)
	}

	for key := range pods {
		m.busyAt = time.Now()
		row, ok := c.PodCache.Get(key)
		m.noteTakenPod(key, row.Value)

		if ok && m.ownsPod(row.Value) {
			m.noteAdmittedClaims(row.Value)
			m.planner.pods.putPod(boundTimes(row.Value, m.busyAt.UTC()))
			m.skewed = m.skewed || m.set.MinReady > 0 && row.Value.Status.ReadySince.After(m.busyAt) ||
				row.Value.exitTime().After(m.busyAt)
		} else {
			m.planner.pods.dropPod(path.Base(key))
		}
	}

	return synced || m.set.Kind != DaemonSet
}

// boundTimes returns the pod, or a copy in which the times from its node's clock lie between its creation and now. So a
// node whose clock is wrong neither holds up a rollout or a Job, nor makes a pod available at once.
func boundTimes(p *Pod, now time.Time) *Pod {
	bound := func(t time.Time) time.Time {
		if t.IsZero() {
			return t
		}
		t = laterOf(t, p.Status.Created)
		if t.After(now) {
			return now
		}
		return t
	}

	readySince := bound(p.Status.ReadySince)
	ended := p.exitTime()
	if readySince.Equal(p.Status.ReadySince) && bound(ended).Equal(ended) {
		return p
	}

	q := *p
	q.Status.ReadySince = readySince
	if p.Status.Exit != nil {
		exit := *p.Status.Exit
		exit.Time = bound(ended)
		q.Status.Exit = &exit
	}

	return &q
}

func (m *managedSet) ownsPod(p *Pod) bool {
	return p.Owner == m.owner && p.Origin.Created == m.row.Create
}

// gatherInput also returns the keys of readings that have expired.
func (c *ownerController) gatherInput(ctx context.Context, m *managedSet) (in Input, expired []string, err error) {
	in = Input{
		Key:     splitSetKey(m.key),
		Owner:   m.owner,
		Created: m.row.Create,
		Set:     m.set,
		Now:     time.Now().UTC(),
		Status:  m.status,
		History: m.history,

		isNameTaken: func(name string) bool { return c.hasPodNamed(m, name) },
	}
	if err := c.loadHistory(ctx, m); err != nil {
		return in, nil, err
	}

	in.Status.Memory.Autoscaler = ""
	if target := c.nameAsTarget(ctx, m); target != "" {
		in.Set, err = c.autoscalers.applyAutoscaler(ctx, target, m.row.Mod, m.set)
		if err != nil {
			return in, nil, err
		}

		var until string
		in.Status.Memory.Autoscaler, until, err = c.findOwnAutoscaler(ctx, m, target)
		if err != nil {
			return in, nil, err
		}

		in.Set = m.keepScaledReplicas(in.Set, until)
	}

	room := maxBytesPerWrite
	if m.stored.Observed != m.row.Mod || !hasNewestTemplate(m.stored, m.planner.hash) {
		room -= len(m.validRow) + len(m.set.Manifest) + m.podBytes // the revision
	}

	in.Limit = min(max(room/(m.podBytes+perPodOverhead*(1+len(m.set.Claims))), 1),
		max(maxPodsPerWrite/(1+len(m.set.Claims)), 1))
	if m.set.effectiveKind() == Deployment {
		if err := c.gatherTakes(ctx, m, &in); err != nil {
			return in, nil, err
		}

		in.Leaving, err = c.listLeavingPods(ctx, m)
		if err != nil {
			return in, nil, err
		}
	}

	if m.set.Kind == CronJob {
		in.Jobs, err = c.readJobs(ctx, m)
	}

	if in.Set.Autoscale.isDue(m.status, in.Now) {
		in.Readings, expired, err = loadReadings(ctx, c.Store, m.owner, in.Set.Autoscale, in.Now)
		if err == nil {
			c.addMeasurements(ctx, m, in.Set.Autoscale, in.Readings)
		}
	}

	return in, expired, err
}

// loadHistory reads the earlier templates that pods may be made from.
func (c *ownerController) loadHistory(ctx context.Context, m *managedSet) error {
	for _, t := range m.status.Templates {
		_, loaded := m.history[t.Hash]
		switch inUse := t.Replicas > 0 || t.Hash == m.status.Memory.Settled ||
			m.planner.pods.templates[t.Hash] != nil; {
		case !inUse:
			delete(m.history, t.Hash)
		case !loaded && t.Hash != m.planner.hash:
			r, err := readRevision(ctx, c.Store, m.owner, t.Hash)
			if err == nil {
				if reread, ok := c.rereadRevision(m, t, r); ok {
					r.Pod = reread.Pod
				}
				m.history[t.Hash] = r.Pod
				m.podBytes = max(m.podBytes, encodedSize(r.Pod))
			} else if ctx.Err() != nil {
				return err
			}
		}
	}

	return nil
}

// readJobs returns the statuses of a CronJob's jobs.
func (c *ownerController) readJobs(ctx context.Context, m *managedSet) (map[string]Status, error) {
	if err := c.setCache.WaitRevision(ctx, c.Store.Revision()); err != nil {
		return nil, err
	}

	jobs := map[string]Status{}
	for _, row := range c.setCache.By(ByOwner, m.owner) {
		if row.Value.OwnerCreated == m.row.Create {
			status, _ := c.statuses.Get(setPrefix + row.Key) // a job without a status counts as running
			jobs[path.Base(row.Key)] = status.Value
		}
	}

	return jobs, nil
}
