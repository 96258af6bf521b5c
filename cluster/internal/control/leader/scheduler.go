package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"iter"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// schedulerController connects scheduler/loop to the tables.
type schedulerController struct {
	election *Election
	view     *view.View
}

// Run schedules for one term, which begins with an empty state.
func (c schedulerController) Run(ctx context.Context, env *workload.Env) (err error) {
	cfg := *c.election.cfg.Scheduler
	cfg.Scheduler.Filter = refuseClosedNodes(cfg.Scheduler.Filter)
	cfg.ConfirmWithin = cmp.Or(cfg.ConfirmWithin, min(c.election.cfg.Timings.Lease, 10*time.Second))
	cfg.LostAfter = loop.Never // the pods of a node that is down are the node controller's business
	cfg.EvictIncompleteGangs = true

	cfg.State, err = scheduler.New(cfg.Scheduler)
	if err != nil {
		return err
	}

	c.election.setSchedulerState(cfg.State)
	defer c.election.setSchedulerState(nil)

	// The caches must have all placements of the previous leader.
	rev := env.Store.Revision()
	for _, waitRevision := range []func(context.Context, raftstore.Revision) error{
		c.view.Nodes.WaitRevision, c.view.Claims.WaitRevision, c.view.Pods.WaitRevision,
	} {
		if err := waitRevision(ctx, rev); err != nil {
			return err
		}
	}

	rejections := newRejections(env, cfg.State)
	ctx, endTerm := context.WithCancel(ctx)
	defer rejections.wg.Wait()
	defer endTerm()

	hasOwnPods := cfg.Pods == nil
	awaitNodes := c.fillWatches(&cfg, env)
	binder{c, env, env.Store.Stats().Cluster, awaitNodes, cfg.State}.fillBind(&cfg, hasOwnPods)
	c.fillWrites(ctx, &cfg, env, rejections)
	return loop.Run(ctx, cfg)
}

// fillWatches sets the inputs of the loop that the application has left nil.
func (c schedulerController) fillWatches(cfg *loop.Config, env *workload.Env) (awaitNodes awaitInput) {
	v := c.view

	// A node that is down is left out, or it would count as an empty domain that a topology spread waits to fill.
	ifLive := func(i state.NodeInfo) (scheduler.Node, bool) {
		return markIfClosed(i), i.Status.RunsPods && i.Status.State.HasLease()
	}
	liveNodes := clusterparts.Map(labelNoImages(env.Store, v.Nodes.Watch), ifLive)

	nodes := fillInputFrom(&cfg.Nodes, liveNodes, v.Nodes.WaitRevision)
	byArrival := watch.SortSnapshot(v.Pods.Watch, func(_ string, p *workload.Pod) uint64 { return p.Status.Serial })
	pods := watchPodsLast(byArrival, nodes, fillStorage(cfg, v, env))

	converted := markSuccessors(convertPods(pods), v, env)

	awaitPods := fillInputFrom(&cfg.Pods, converted, v.Pods.WaitRevision)
	c.election.setAwaitPods(awaitPods)
	if cfg.AwaitPods == nil {
		cfg.AwaitPods = func(ctx context.Context) error {
			// A write with an unknown outcome may be applied until a later one has passed through the log.
			if _, err := env.Store.Update(ctx, func(*raftstore.Tx) error { return nil }, env.Fenced()); err != nil {
				return err
			}
			return awaitPods(ctx, env.Store.Revision()) // the local store has each write that has returned
		}
	}

	fillWatch(&cfg.Namespaces, v.Namespaces.Watch)
	fillWatch(&cfg.Budgets, env.Allowances)
	fillWatch(&cfg.Quotas, c.election.cfg.Quotas)
	fillWatch(&cfg.Gangs, c.election.cfg.Gangs)
	return nodes
}

// fillWrites sets Evict unless the application evicts. It also wraps the application's own Pending, so that a pod's
// status always says why the pod waits.
func (c schedulerController) fillWrites(
	term context.Context, cfg *loop.Config, env *workload.Env, rejected *rejections,
) {
	if cfg.Evict == nil && cfg.CommitEviction == nil {
		cfg.Evict = func(ctx context.Context, pod scheduler.PodRef, why string) error {
			code := cause.Evicted
			if victim, _ := cfg.State.Pod(pod); victim.Terminating { // otherwise a taint drives it away
				code, why = cause.Preempted, "Preempted: "+why
			}
			return markIfNotWritten(c.evictFromLiveNode(ctx, env, pod.String(), code, why, needsBudget(cfg, pod)))
		}
	}

	pending := cfg.Pending
	cfg.Pending = func(pod scheduler.PodRef, why scheduler.Diagnosis) {
		c.explainPending(term, env, pod, c.describeDiagnosis(term, env, pod, why))
		rejected.consider(term, pod, why)
		if pending != nil {
			pending(pod, why)
		}
	}
}

// labelClosed is on the scheduler's copy of a node that takes no pods. Its taints do not keep away a pod that tolerates
// all, which would wait on a node that is not Up, or be placed and evicted without end on one that is drained.
const labelClosed = "clusterparts.github.io/closed"

func markIfClosed(i state.NodeInfo) scheduler.Node {
	n := i.ForScheduler()
	if i.Status.State != state.Up {
		n.Labels[labelClosed] = "not-up"
	} else if i.IsDraining() {
		n.Labels[labelClosed] = "draining"
	}

	return n
}

func refuseClosedNodes(next func(*scheduler.Pod, *scheduler.Node) string) func(*scheduler.Pod, *scheduler.Node) string {
	return func(p *scheduler.Pod, n *scheduler.Node) string {
		switch why := n.Labels[labelClosed]; {
		case why != "" && (why != "draining" || p.DaemonSet == ""):
			return "node(s) were " + why
		case next != nil:
			return next(p, n)
		}
		return ""
	}
}

// ValidateScheduler finds at Open what the loop would refuse when the node comes to lead, by running it on nothing for
// no time.
func ValidateScheduler(cfg loop.Config) error {
	ended, end := context.WithCancel(context.Background())
	end()
	cfg.Nodes, cfg.Pods = clusterparts.Of(scheduler.Node.Key), clusterparts.Of(scheduler.Pod.Key)
	cfg.Namespaces = nil
	cfg.Budgets = nil
	cfg.Quotas = nil
	cfg.Gangs = nil
	cfg.Volumes = nil
	cfg.Claims = nil
	cfg.StorageClasses = nil
	cfg.Provide, cfg.Bind = nil, func(context.Context, scheduler.Placement) error { return nil }
	cfg.Evict = func(context.Context, scheduler.PodRef, string) error { return nil }
	cfg.CommitBindings, cfg.CommitEviction = nil, nil
	return loop.Run(ended, cfg)
}

// LeavesToOthers reports whether the pods of a profile are for another scheduler than the loop, or than the application
// if cfg is nil.
func LeavesToOthers(cfg *loop.Config, profile string) bool {
	isMeant := func(name string) bool {
		return cmp.Or(name, scheduler.DefaultSchedulerName) == cmp.Or(profile, scheduler.DefaultSchedulerName)
	}

	switch {
	case cfg == nil:
		return false
	case len(cfg.SchedulerNames) > 0:
		return !slices.ContainsFunc(cfg.SchedulerNames, isMeant)
	}

	_, isOwn := cfg.Scheduler.Profiles[profile]
	return !isOwn && !isMeant(scheduler.DefaultSchedulerName)
}

func fillWatch[T any](field *clusterparts.Watch[T], w clusterparts.Watch[T]) {
	if *field == nil {
		*field = w
	}
}

// needsBudget reports whether a pod is the victim of a preemption that must stay within the budgets. The scheduler has
// looked at them, but another eviction may have come first. A gang goes whole, since a part of it is of no use.
func needsBudget(cfg *loop.Config, pod scheduler.PodRef) bool {
	if cfg.Preempt != scheduler.PreemptWithinBudget {
		return false
	}
	p, _ := cfg.State.Pod(pod)
	return p.Terminating && p.Gang == ""
}

func (c schedulerController) evictFromLiveNode(
	ctx context.Context, env *workload.Env, key, code, why string, withinBudgets bool,
) error {
	row, ok := c.view.Pods.Get(key)
	if !ok {
		return nil
	}
	if s := row.Value.Status; s.Node == "" && s.Nomination.Node != "" { // it only has to give up its room
		_, err := env.Pods.Report(ctx, row.Value, func(s *workload.PodStatus) {
			s.Nomination = workload.Nomination{}
			s.Cause, s.Message = code, why
		}, env.Fenced())
		return err
	}

	if node, _ := c.view.Nodes.Get(row.Value.Status.Node); !node.Value.Status.State.HasLease() {
		return nil
	}

	if code == cause.Preempted {
		return env.Preempt(ctx, key, why, withinBudgets)
	}

	return env.ForceEvict(ctx, key, why)
}

// podForScheduler adds the cluster's own rules. To avoid unfit nodes is a preference, since the pod may fit nowhere
// else and those nodes may have been repaired. The default spread would draw the pod back to the gap that it has left.
func podForScheduler(p *workload.Pod) scheduler.Pod {
	if p.Status.Room == schema.RoomWanted {
		return podThatWantsRoom(p)
	}

	out := p.ForScheduler()
	if p.Image != "" {
		out.NodeAffinity = requireImageNode(out.NodeAffinity)
	}

	if p.Status.Room == schema.RoomReleased {
		releaseRoom(&out)
	}

	// A pool refills into the room that a saved pod has freed, and would keep that pod from coming back.
	if p.KeepFiles && p.Origin.Kind != "" && out.Priority > math.MinInt32 {
		out.Priority--
	}

	if p.HoldsFiles() { // preempting it would free no room, and a taint can only stop it
		out.Priority = math.MaxInt32
		if p.Finished() || p.Status.Stop != "" {
			out.Tolerations = []scheduler.Toleration{{Operator: scheduler.OpExists}}
		}
	}

	if p.Protected && p.Status.Node != "" { // no pod can preempt it, and no taint drive it away
		out.Priority = math.MaxInt32
		out.Tolerations = []scheduler.Toleration{{Operator: scheduler.OpExists}}
	}

	if out.Node == "" && p.Status.Resize.Pending() {
		out.Gates = append(slices.Clip(out.Gates), gateResize)
	}

	if len(p.Status.Unfit) == 0 || out.Node != "" {
		return out
	}

	others := clusterparts.Requirement{
		Key:      clusterparts.LabelHostname,
		Operator: clusterparts.OpNotIn,
		Values:   p.Status.Unfit,
	}

	out.PreferNodes = []scheduler.PreferredNodes{
		{Weight: 100, Term: scheduler.NodeTerm{Labels: []clusterparts.Requirement{others}}},
	}
	out.PreferPods, out.Spread = nil, slices.DeleteFunc(slices.Clone(out.Spread), func(s scheduler.Spread) bool {
		return s.Soft
	})

	return out
}

func (c schedulerController) describeDiagnosis(
	ctx context.Context, env *workload.Env, pod scheduler.PodRef, why scheduler.Diagnosis,
) string {
	if why.Nodes > 0 || c.election.cfg.Scheduler.Nodes != nil {
		hints := c.describeImageRule(ctx, env, pod, why) + c.describeHugePages(pod)
		return cmp.Or(c.describeClaimFault(ctx, env, pod), wordDiagnosis(why)+hints)
	}

	text := noNodes + ": none runs pods"
	for _, row := range c.view.Nodes.All() {
		switch s := row.Value.Status; {
		case s.RunsPods && s.State.HasLease(): // the diagnosis is not about nodes, or is outdated
			return wordDiagnosis(why)
		case s.RunsPods:
			text = "all nodes that run pods are down"
		}
	}

	return text
}

// describeHugePages returns what to add to the diagnosis of a pod that requests huge pages, or "". No node finds its
// own, but an operator may have given one the resource.
func (c schedulerController) describeHugePages(pod scheduler.PodRef) string {
	row, ok := c.view.Pods.Get(pod.String())
	if !ok {
		return ""
	}

	for name, amount := range row.Value.Requests {
		if amount > 0 && strings.HasPrefix(name, "hugepages-") && !c.isOffered(name) {
			return "; huge pages are not supported"
		}
	}

	return ""
}

func (c schedulerController) isOffered(resource string) bool {
	for _, node := range c.view.Nodes.All() {
		if node.Value.Resources[resource] > 0 || node.Value.Status.Resources[resource] > 0 {
			return true
		}
	}
	return false
}

// describeClaimFault returns "" if the pod has all its claims, each in one place.
func (c schedulerController) describeClaimFault(ctx context.Context, env *workload.Env, pod scheduler.PodRef) string {
	row, ok := c.view.Pods.Get(pod.String())
	if !ok {
		return ""
	}

	if why := c.describeEphemeralFault(row.Value); why != "" {
		return why
	}

	for _, name := range row.Value.Claims {
		key := row.Value.Namespace + "/" + name
		switch claim, exists := c.view.Claims.Get(key); {
		case !exists:
			return schema.MissingClaimError(key).Error()
		case claim.Value.Status.AlsoOn != "":
			return schema.RivalDirectoriesError(key, claim.Value.Status.Node, claim.Value.Status.AlsoOn).Error()
		case claim.Value.Status.Message != "":
			return schema.UnboundClaimError(key, claim.Value.Status.Message).Error()
		default:
			if why := c.describeMissingDriver(ctx, env, claim.Value); why != "" {
				return schema.UnboundClaimError(key, why).Error()
			}
			if why := c.describeStrandedVolume(claim.Value); why != "" {
				return why
			}
		}
	}

	return ""
}

// checkNewClaims refuses a new or adopted claim its first pod while a node has not joined since a restore. That one may
// have the claim's data, and says so before it joins.
func (c schedulerController) checkNewClaims(pod scheduler.PodRef, clusterID string) error {
	row, ok := c.view.Pods.Get(pod.String())
	if !ok {
		return nil
	}

	for _, name := range row.Value.Claims {
		key := row.Value.Namespace + "/" + name
		claim, _ := c.view.Claims.Get(key)
		if claim.Value.Shared || claim.Value.Status.Volume != "" ||
			claim.Value.Status.Node != "" && !claim.Value.Status.Adopted {
			continue
		}

		if node := c.findNodeOfEarlierCluster(clusterID); node != "" {
			return fmt.Errorf("it waits for node %s, which may have data of the claim %s from before the restore: start that node, or forget it",
				node, key)
		}
	}

	return nil
}

// findNodeOfEarlierCluster returns "" if there is none. It returns the first by name, so that a message stays the same.
func (c schedulerController) findNodeOfEarlierCluster(clusterID string) (first string) {
	for name, node := range table.Scan(c.view.Nodes) {
		if s := &node.Status; s.RunsPods && s.Cluster != "" && s.Cluster != clusterID {
			first = min(cmp.Or(first, name), name)
		}
	}
	return first
}

// explainPending puts the reason why a pod has no node into its status. If that fails, the pod only lacks its message.
func (c schedulerController) explainPending(ctx context.Context, env *workload.Env, pod scheduler.PodRef, why string) {
	if row, ok := c.view.Pods.Get(pod.String()); ok && row.Value.Status.Node == "" && row.Value.Status.Message != why {
		_, _ = env.Pods.Report(ctx, row.Value, func(s *workload.PodStatus) {
			if s.Phase == workload.Pending { // it may just have been saved
				s.Cause, s.Message = cause.Unschedulable, why
			}
		}, env.Fenced())
	}
}

// awaitInput returns when the scheduler has been given one of its inputs up to a revision.
type awaitInput func(context.Context, raftstore.Revision) error

// fillInput feeds an input from a cache, unless the application has set it. There is nothing to wait for then.
func fillInput[T, U any](field *clusterparts.Watch[U], cache *table.Cache[T], convert func(T) (U, bool)) awaitInput {
	return fillInputFrom(field, clusterparts.Map(cache.Watch, convert), cache.WaitRevision)
}

func fillInputFrom[U any](
	field *clusterparts.Watch[U], source clusterparts.Watch[U], awaitSource awaitInput,
) awaitInput {
	if *field != nil {
		return func(context.Context, raftstore.Revision) error { return nil }
	}

	var delivered watch.Revision
	*field = func(ctx context.Context) iter.Seq2[clusterparts.Event[U], error] {
		return func(yield func(clusterparts.Event[U], error) bool) {
			for ev, err := range source(ctx) {
				if !yield(ev, err) {
					return
				}
				if ev.Op == clusterparts.Synced || ev.Op == clusterparts.Progress {
					delivered.Set(ev.Revision)
				}
			}
		}
	}

	return func(ctx context.Context, rev raftstore.Revision) error {
		return errors.Join(awaitSource(ctx, rev), delivered.Wait(ctx, rev))
	}
}

// watchPodsLast holds a pod without a node back until the scheduler has the other inputs of that pod's revision.
// Otherwise a pod that is made after Cordon has returned could still be placed on that node, and one that is made with
// its claim be said to lack it.
func watchPodsLast(
	pods clusterparts.Watch[*workload.Pod], nodes, storage awaitInput,
) clusterparts.Watch[*workload.Pod] {
	return func(ctx context.Context) iter.Seq2[clusterparts.Event[*workload.Pod], error] {
		return func(yield func(clusterparts.Event[*workload.Pod], error) bool) {
			for ev, err := range pods(ctx) {
				if err == nil && ev.Op == clusterparts.Put && ev.Value.Status.Node == "" {
					if err = nodes(ctx, ev.Revision); len(ev.Value.Claims) > 0 {
						err = errors.Join(err, storage(ctx, ev.Revision))
					}
				}
				if !yield(ev, err) || err != nil {
					return
				}
			}
		}
	}
}

// convertPods is clusterparts.Map for the watch of a cache, without the changes that mean nothing to the scheduler.
// Those are most: all that it reads of a placed pod, except labels, added tolerations, protection and its size,
// changes only together with Stop.
func convertPods(pods clusterparts.Watch[*workload.Pod]) clusterparts.Watch[scheduler.Pod] {
	return func(ctx context.Context) iter.Seq2[clusterparts.Event[scheduler.Pod], error] {
		return func(yield func(clusterparts.Event[scheduler.Pod], error) bool) {
			seed, sent, gangs := maphash.MakeSeed(), map[string]uint64{}, newGangRuns()
			for ev, err := range pods(ctx) {
				if err == nil && (ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete) {
					for _, member := range gangs.update(ev.Key, ev.Value) {
						if !yield(member, nil) {
							return
						}
					}
				}

				out := clusterparts.Event[scheduler.Pod]{Op: ev.Op, Key: ev.Key, Revision: ev.Revision}
				switch before, known := sent[ev.Key]; {
				case err != nil:
				case ev.Op == clusterparts.Put && takesRoom(ev.Value):
					now := hashPlacement(seed, ev.Value)
					if now != 0 && now == before {
						continue
					}
					sent[ev.Key], out.Value = now, podForScheduler(ev.Value)
				case ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete:
					delete(sent, ev.Key)
					if !known || gangs.counts(ev.Key) {
						continue
					}
					out.Op = clusterparts.Delete
				}

				if !yield(out, err) {
					return
				}
			}
		}
	}
}

// takesRoom holds for a finished pod with files, so that the pod can always start again on them.
func takesRoom(p *workload.Pod) bool { return !p.Finished() || p.HoldsFiles() }

// hashPlacement returns 0 for a pod that waits, stops or has finished.
func hashPlacement(seed maphash.Seed, p *workload.Pod) uint64 {
	if p.Status.Node == "" || p.Status.Stop != "" || p.Finished() {
		return 0
	}
	sum := p.Status.Placement + maphash.String(seed, p.Status.Node) + maphash.Comparable(seed, len(p.Tolerations))
	sum += maphash.Comparable(seed, p.Protected)
	for key, value := range p.Labels {
		sum += maphash.Comparable(seed, [2]string{key, value})
	}

	for _, at := range p.Status.HostAddrs {
		sum += maphash.Comparable(seed, at.Port())
	}

	if p.Status.Resize != nil {
		requests := p.ForScheduler().Requests
		sum += maphash.Comparable(seed, [2]int64{requests["cpu"], requests["memory"]})
	}

	return sum
}
