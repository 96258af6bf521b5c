package leader

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// nodeController notices nodes whose lease has ended, takes their pods away, and drains nodes. It runs on the leader.
type nodeController struct {
	failover time.Duration // for rows that name none
	view     *view.View

	// These are as in Config.
	keepsWorkersWaiting func(context.Context) bool
	lastConditions      func(server string) map[string]string
}

// nodeReconciler is one run of a nodeController.
type nodeReconciler struct {
	*nodeController
	env  *workload.Env
	rows *table.Table[state.NodeInfo] // without Admit

	census   *census
	recovery *recovery

	mu   sync.Mutex
	down map[string]downtime
}

// downtime is what this leader has seen of a node without a lease. Only its own clock counts, not those in the rows.
type downtime struct {
	session     uint64
	id, cluster string
	lastSeen    raftstore.Revision // of its row, while that was Down or Lost

	missed      time.Time // its lease, if it is a worker
	since       time.Time // it is Down, and not braked
	explained   time.Time // why it is braked
	unreachable time.Time // what since was when it became Lost; tolerations count from then
}

const drainRetry = 250 * time.Millisecond

func (c *nodeController) Run(ctx context.Context, env *workload.Env) error {
	recovery := newRecovery(c.failover)
	r := &nodeReconciler{
		nodeController: c,
		env:            env,
		rows:           table.New[state.NodeInfo](env.Store, schema.Nodes),
		census:         newCensus(recovery),
		recovery:       recovery,
		down:           map[string]downtime{},
	}

	leases := table.New[struct{}](env.Store, schema.Leases)
	leases.Codec.Decode = func([]byte, *struct{}) error { return nil }
	return table.Reconcile(ctx, c.view.Nodes, r.reconcileNode, table.ReconcileConfig{
		Held: env.Held, Workers: 16, MinBackoff: 10 * time.Millisecond, MaxBackoff: time.Second, Logger: env.Logger,
		Also: []func(context.Context, func(string)) error{
			func(ctx context.Context, _ func(string)) error { return r.census.follow(ctx, c.view.Nodes.Watch) },
			table.Mapped(leases.Watch, func(node string, _ struct{}) []string { return []string{node} }),
			r.watchPods,
			r.watchRecovery,
			table.Mapped(c.view.Claims.Watch, func(_ string, c workload.Claim) []string {
				return nonEmpty(c.Status.Node)
			}),
		},
	})
}

// watchPods queues the node of each pod that changes, unless that node may keep all its pods.
func (r *nodeReconciler) watchPods(ctx context.Context, due func(string)) error {
	for ev, err := range r.view.Pods.Watch(ctx) {
		if err != nil {
			return err
		}
		if ev.Op == clusterparts.Put && ev.Value.Status.Node != "" {
			row, _ := r.view.Nodes.Get(ev.Value.Status.Node)
			if i := &row.Value; !i.Status.State.HasLease() || !i.Status.RunsPods || i.IsDraining() {
				due(ev.Value.Status.Node)
			}
		}
	}

	return clusterparts.ErrWatchEnded
}

// noteDowntime changes and returns the record of a node's session.
func (r *nodeReconciler) noteDowntime(row table.Row[state.NodeInfo], change func(*downtime)) downtime {
	r.mu.Lock()
	defer r.mu.Unlock()

	s := &row.Value.Status
	d, known := r.down[row.Key]
	if !known || d.session != s.Session {
		d = downtime{session: s.Session, id: s.ID, cluster: s.Cluster}
	}

	change(&d)
	if !s.State.HasLease() {
		d.lastSeen = row.Revision
	}

	r.down[row.Key] = d
	return d
}

func (r *nodeReconciler) forgetDowntime(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.down, name)
}

// awaitCensus waits until the census knows the row, and all else that the cache does.
func (r *nodeReconciler) awaitCensus(ctx context.Context, row table.Row[state.NodeInfo]) error {
	return r.census.reached.Wait(ctx, max(row.Revision, r.view.Nodes.Revision()))
}

func nonEmpty(s string) []string {
	if s == "" {
		return nil
	}
	return []string{s}
}

func (r *nodeReconciler) reconcileNode(ctx context.Context, name string) (after time.Duration, err error) {
	row, known := r.view.Nodes.Get(name)
	if !known { // the cache of pods may be ahead
		if err := r.view.Nodes.WaitRevision(ctx, r.env.Store.Revision()); err != nil {
			return 0, err
		}
		row, known = r.view.Nodes.Get(name)
	}

	// Each write depends on the row being the one that it was decided on. A node that comes back changes its row.
	unchanged := raftstore.If(r.env.Held.Fence(), raftstore.Cond{Key: schema.Nodes + name, Number: row.Revision})
	switch s := row.Value.Status; {
	case s.State.HasLease():
		after, err = r.watchLiveNode(ctx, row, unchanged)
	case s.State == state.Down:
		after, err = r.awaitLoss(ctx, row, unchanged)
	case s.State == state.Lost && !isOutOfService(&row.Value):
		after, err = r.releaseFromLostNode(ctx, row, unchanged)
	default:
		r.forgetDowntime(name)
		if err = r.releasePods(ctx, name, "is lost", unchanged); err == nil && !known {
			err = r.releaseClaims(ctx, name, unchanged)
		}
	}

	if errors.Is(err, raftstore.ErrConflict) {
		return 10 * time.Millisecond, nil
	}

	return after, err
}

func (r *nodeReconciler) updateStatus(
	ctx context.Context, name string, change func(*state.NodeStatus), opts ...raftstore.WriteOption,
) error {
	_, err := r.rows.Update(ctx, name, func(i *state.NodeInfo) error { change(&i.Status); return nil }, opts...)
	return err
}

func (r *nodeReconciler) watchLiveNode(
	ctx context.Context, row table.Row[state.NodeInfo], unchanged raftstore.WriteOption,
) (time.Duration, error) {
	name, lease := row.Key, schema.Leases+row.Key
	if _, err := r.env.Store.Get(ctx, lease, raftstore.Local()); errors.Is(err, raftstore.ErrNotFound) {
		if !row.Value.Status.Worker {
			r.recovery.begin()
		} else if left, err := r.graceOfWorker(ctx, row); left > 0 || err != nil {
			return left, err
		}
		return 0, r.markDown(ctx, row, unchanged, raftstore.If(raftstore.Absent(lease)))
	}

	if err := r.endDowntime(ctx, row, unchanged); err != nil {
		return 0, err
	}

	if !row.Value.Status.RunsPods { // an earlier node process on that node did
		return 0, r.releasePods(ctx, name, "no longer runs pods", unchanged)
	}

	after, message := time.Duration(0), ""
	if row.Value.IsDraining() {
		for _, pod := range r.view.Pods.By(workload.ByNode, name) {
			if !LeavesOnDrain(pod.Value) {
				continue
			}
			switch err := r.drainPod(ctx, pod.Value); {
			case errors.Is(err, workload.ErrBudget), errors.Is(err, workload.ErrReplacing),
				errors.Is(err, workload.ErrProtected):
				after, message = drainRetry, "the drain waits: "+err.Error()
			case err != nil:
				return 0, err
			case pod.Value.Status.Cause == cause.SaveFailed:
				after, message = drainRetry, "the drain waits for pod "+pod.Key+": "+pod.Value.Status.Message
			}
		}
	}

	if message == row.Value.Status.Message {
		return after, nil
	}

	return after, r.updateStatus(ctx, name, func(s *state.NodeStatus) { s.Message = message }, unchanged)
}

// markDown also notes a server's failed disk. The server could not write that itself, since its store had stopped.
func (r *nodeReconciler) markDown(
	ctx context.Context, row table.Row[state.NodeInfo], opts ...raftstore.WriteOption,
) error {
	diskFailure := ""
	if r.lastConditions != nil && !row.Value.Status.Worker {
		diskFailure = r.lastConditions(row.Key)[state.DiskFailure]
	}

	return r.updateStatus(ctx, row.Key, func(s *state.NodeStatus) {
		s.State, s.Since, s.Message = state.Down, time.Now().UTC(), ""
		if diskFailure != "" {
			conditions := map[string]string{state.DiskFailure: diskFailure}
			maps.Copy(conditions, s.Conditions)
			s.Conditions = conditions
		}
	}, opts...)
}

// graceOfWorker returns how much longer a worker may lack its lease: see [recovery].
func (r *nodeReconciler) graceOfWorker(ctx context.Context, row table.Row[state.NodeInfo]) (time.Duration, error) {
	// The store has said that the lease is gone. The cache may still lack the restart of the server that has ended it.
	if err := r.view.Nodes.WaitRevision(ctx, r.env.Store.Revision()); err != nil {
		return 0, err
	}
	if err := r.awaitCensus(ctx, row); err != nil {
		return 0, err
	}

	d := r.noteDowntime(row, func(d *downtime) { d.missed = cmp.Or(d.missed, time.Now()) })
	isGivenUp := row.Value.Draining || isOutOfService(&row.Value)
	return r.recovery.graceOf(row.Key, d.missed, isGivenUp), nil
}

// endDowntime is for a node that has its lease. If it is another one with the same name, the pods that have waited are
// placed anew. Only the node can tell whether it still has a pod's files, since a worker's ID changes with its key.
func (r *nodeReconciler) endDowntime(
	ctx context.Context, row table.Row[state.NodeInfo], unchanged raftstore.WriteOption,
) (err error) {
	r.mu.Lock()
	d, was := r.down[row.Key]
	r.mu.Unlock()

	if s := &row.Value.Status; was && s.ID != d.id && s.Cluster == d.cluster { // a restore changes both
		err = r.eachPodOn(row.Key, func(p *workload.Pod) (err error) {
			hasWaited := p.StayOnNode || p.WaitsForNode() || !d.unreachable.IsZero() // no other stays on a Lost node
			if hasWaited && !p.HoldsFiles() && LeavesOnDrain(p) && p.Status.Placement < d.lastSeen {
				_, err = r.env.Pods.Evict(ctx, p.Key(), "node "+row.Key+" was replaced", unchanged,
					raftstore.If(p.PlacementFence()))
			}
			return err
		})
	}

	if err == nil {
		r.forgetDowntime(row.Key)
	}

	return err
}

func isOutOfService(node *state.NodeInfo) bool {
	return slices.ContainsFunc(node.Taints, func(t scheduler.Taint) bool { return t.Key == workload.TaintOutOfService })
}

// LeavesOnDrain reports whether a drain waits for the pod.
func LeavesOnDrain(p *workload.Pod) bool {
	isToBeSaved := p.HoldsFiles() && (p.SaveAtExpiry || p.Status.Stop == workload.Save)
	return isToBeSaved || p.Origin.Kind != workload.DaemonSet && !p.Finished()
}

// awaitLoss takes the pods of a node that is down out of their services, and calls the node lost when it has stayed
// down.
func (r *nodeReconciler) awaitLoss(
	ctx context.Context, row table.Row[state.NodeInfo], unchanged raftstore.WriteOption,
) (time.Duration, error) {
	name, s := row.Key, row.Value.Status
	wait := timing.For(cmp.Or(s.Failover, r.failover)).Lost // its own, since its AtMostOne pods stop by that

	brake := ""
	isGone := row.Value.Draining || isOutOfService(&row.Value) || s.Replaced // by an operator's or a successor's word
	if !isGone {
		if err := r.awaitCensus(ctx, row); err != nil {
			return 0, err
		}
		brake = r.census.checkBrake(name, r.failover)
	}

	d := r.noteDowntime(row, func(d *downtime) {
		if d.since.IsZero() || s.Braked { // once the brake opens, the last nodes get time to come back too
			d.since = time.Now()
		}
		if brake != "" && s.Braked && time.Since(d.explained) < wait/2 {
			// Or each node that goes down would rewrite the rows of all.
			brake = cmp.Or(s.Message, brake)
		} else if brake != s.Message {
			d.explained = time.Now()
		}
	})

	err := r.eachPodOn(name, func(p *workload.Pod) error {
		waitsUnready := (p.HoldsFiles() || p.StayOnNode && p.Status.Taken != nil) && !p.Finished() // as when paused
		if !p.Status.ContainersReady() && (!waitsUnready || p.Status.Cause == cause.NodeNotReady) {
			return nil
		}
		_, err := r.env.Pods.Report(ctx, p, func(s *workload.PodStatus) {
			s.Ready, s.Cause, s.Message = false, cause.NodeNotReady, "node "+name+" is down"
		}, unchanged)
		return err
	})

	switch left := wait - time.Since(d.since); {
	case err != nil:
		return 0, err
	case brake != s.Message:
		if brake != "" && !s.Braked {
			r.env.Logger.Warn("no pods are evicted", "node", name, "reason", brake)
		}
		return 0, r.updateStatus(ctx, name, func(s *state.NodeStatus) { s.Braked, s.Message = brake != "", brake },
			unchanged)
	case brake != "":
		return wait / 2, nil
	case left > 0:
		return left, nil
	}

	return 0, r.updateStatus(ctx, name, func(s *state.NodeStatus) { s.State, s.Replaced = state.Lost, false },
		unchanged)
}

// releasePods ends the placements on a node that cannot end them itself. Those of DaemonSets stay, for they have
// nowhere else to go.
func (r *nodeReconciler) releasePods(ctx context.Context, node, why string, unchanged raftstore.WriteOption) error {
	return r.eachPodOn(node, func(p *workload.Pod) (err error) {
		if p.HoldsFiles() {
			return r.settleKeptPod(ctx, p, "node "+node+" "+why, unchanged)
		}
		if LeavesOnDrain(p) || p.Status.Stop != "" {
			_, err = r.env.Pods.Release(ctx, p, "node "+node+" "+why, unchanged)
		}
		return err
	})
}

// releaseFromLostNode is releasePods for a node that may only be cut off, and still run its pods. It returns when to
// look again at the pods that tolerate that for a while.
func (r *nodeReconciler) releaseFromLostNode(
	ctx context.Context, row table.Row[state.NodeInfo], unchanged raftstore.WriteOption,
) (again time.Duration, _ error) {
	d := r.noteDowntime(row, func(d *downtime) {
		d.unreachable = cmp.Or(d.since, d.unreachable, time.Now())
		d.since = time.Time{}
	})

	node := r.newSilentNode(&row.Value)
	var mu sync.Mutex
	err := r.eachPodOn(node.Name, func(p *workload.Pod) error {
		left, err := r.settleLostPod(ctx, node, p, time.Since(d.unreachable), unchanged)

		mu.Lock()
		defer mu.Unlock()
		if left > 0 && (again == 0 || left < again) {
			again = left
		}
		return err
	})

	return again, err
}

// settleLostPod releases a pod or says why it stays. It returns when to look at the pod again, or 0.
func (r *nodeReconciler) settleLostPod(
	ctx context.Context, node silentNode, p *workload.Pod, elapsed time.Duration, unchanged raftstore.WriteOption,
) (again time.Duration, _ error) {
	explain := func(why string) (err error) {
		if p.Status.Message != why {
			_, err = r.env.Pods.Report(ctx, p, func(s *workload.PodStatus) {
				s.Cause, s.Message = cause.NodeNotReady, why
			}, unchanged)
		}
		return err
	}
	release := func() error {
		_, err := r.env.Pods.Release(ctx, p, "node "+node.Name+" is lost", unchanged)
		return err
	}

	switch {
	case p.HoldsFiles():
		return 0, r.settleKeptPod(ctx, p, "node "+node.Name+" does not answer", unchanged)
	case p.WaitsForNode():
		return 0, explain("node " + node.Name + " does not answer, and may still run this pod; " +
			"if the machine is switched off, forget the node or give it the taint " + workload.TaintOutOfService)
	case p.Status.Stop != "", LeavesOnDrain(p) && node.IsDraining():
		return 0, release()
	case !LeavesOnDrain(p), p.StayOnNode:
		return 0, nil
	}

	grace, err := node.gracePeriod(ctx, p)
	switch {
	case err != nil:
		return 0, err
	case grace <= elapsed:
		return 0, release()
	case grace == forever:
	case p.Origin.Kind != "" && grace <= defaultToleration: // a node that can run it may come
		again = min(grace-elapsed, r.failover/4)
	default:
		again = grace - elapsed
	}

	return again, explain(describeGrace(node.Name, grace))
}

// releaseClaims removes the deleted claims of a node that has been forgotten. It leaves a note, since the machine may
// come back with their directories.
func (r *nodeReconciler) releaseClaims(ctx context.Context, node string, unchanged raftstore.WriteOption) error {
	noted := false
	for _, row := range r.view.Claims.All() {
		if row.Value.Status.Node == node && row.Value.Status.Deleting {
			_, err := r.env.Store.Put(ctx, schema.AbandonedKey(node, row.Key), []byte(r.env.Store.Stats().Cluster),
				unchanged)
			if err != nil {
				return err
			}
			if _, err := r.env.Claims.Release(ctx, row.Key, node, unchanged); err != nil {
				return err
			}
			noted = true
		}
	}

	if !noted {
		return nil
	}

	return r.dropOldNotes(ctx)
}

// maxNotes bounds the notes for machines that never come back. A directory without its note is adopted, so nothing is
// lost.
const maxNotes = 1000

func (r *nodeReconciler) dropOldNotes(ctx context.Context) error {
	var notes []raftstore.Cond
	for kv, err := range r.env.Store.Range(ctx, raftstore.Range{Prefix: schema.Abandoned}) {
		if err != nil {
			return err
		}
		notes = append(notes, raftstore.Cond{Key: kv.Key, Number: kv.Mod})
	}

	slices.SortFunc(notes, func(a, b raftstore.Cond) int { return cmp.Compare(a.Number, b.Number) })
	for _, note := range notes[:max(0, len(notes)-maxNotes)] {
		_, err := r.env.Store.Delete(ctx, note.Key, raftstore.If(r.env.Held.Fence(), note))
		if err != nil && !errors.Is(err, raftstore.ErrConflict) {
			return err
		}
	}

	return nil
}

// eachPodOn calls f for the pods of a node, many at once, so that their writes share the store's log entries.
func (r *nodeReconciler) eachPodOn(node string, f func(*workload.Pod) error) error {
	var g errgroup.Group
	g.SetLimit(256)
	for _, row := range r.view.Pods.By(workload.ByNode, node) {
		g.Go(func() error {
			if err := f(row.Value); !errors.Is(err, workload.ErrMoved) {
				return err
			}
			return nil
		})
	}

	return g.Wait()
}
