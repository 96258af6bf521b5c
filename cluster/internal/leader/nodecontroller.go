package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/sorting"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"golang.org/x/sync/errgroup"
)

// nodeController notices nodes whose lease has ended, takes their pods away, and drains nodes. It runs on the leader.
type nodeController struct {
	failover time.Duration // for rows that name none
	view     *view.View
}

// nodeReconciler is one run of a nodeController.
type nodeReconciler struct {
	*nodeController
	env  *workload.Env
	rows *table.Table[state.NodeInfo] // without Admit

	mu   sync.Mutex
	down map[string]downtime
}

// downtime is since when this leader has seen a session be over. Only its own clock counts, not those in the rows.
type downtime struct {
	session uint64
	since   time.Time
}

const drainRetry = 250 * time.Millisecond

func (c *nodeController) Run(ctx context.Context, env *workload.Env) error {
	r := &nodeReconciler{nodeController: c, env: env, rows: table.New[state.NodeInfo](env.Store, schema.Nodes), down: map[string]downtime{}}
	leases := table.New[struct{}](env.Store, schema.Leases)
	leases.Codec.Decode = func([]byte, *struct{}) error { return nil }
	return table.Reconcile(ctx, c.view.Nodes, r.reconcileNode, table.ReconcileConfig{
		Held: env.Held, Workers: 16, MinBackoff: 10 * time.Millisecond, MaxBackoff: time.Second, Logger: env.Logger,
		Also: []func(context.Context, func(string)) error{
			table.Mapped(leases.Watch, func(node string, _ struct{}) []string { return []string{node} }),
			table.Mapped(c.view.Pods.Watch, func(_ string, p *workload.Pod) []string { return nonEmpty(p.Status.Node) }),
			table.Mapped(c.view.Claims.Watch, func(_ string, c workload.Claim) []string { return nonEmpty(c.Status.Node) }),
		},
	})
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
	default:
		r.mu.Lock()
		delete(r.down, name)
		r.mu.Unlock()
		if err = r.releasePods(ctx, name, "is lost", unchanged); err == nil && !known {
			err = r.releaseClaims(ctx, name, unchanged)
		}
	}
	if errors.Is(err, raftstore.ErrConflict) {
		return 10 * time.Millisecond, nil
	}
	return after, err
}

func (r *nodeReconciler) updateStatus(ctx context.Context, name string, change func(*state.NodeStatus), opts ...raftstore.WriteOption) error {
	_, err := r.rows.Update(ctx, name, func(i *state.NodeInfo) error { change(&i.Status); return nil }, opts...)
	return err
}

func (r *nodeReconciler) watchLiveNode(ctx context.Context, row table.Row[state.NodeInfo], unchanged raftstore.WriteOption) (time.Duration, error) {
	name, lease := row.Key, schema.Leases+row.Key
	if _, err := r.env.Store.Get(ctx, lease, raftstore.Local()); errors.Is(err, raftstore.ErrNotFound) {
		return 0, r.updateStatus(ctx, name, func(s *state.NodeStatus) { s.State, s.Since, s.Message = state.Down, time.Now().UTC(), "" },
			unchanged, raftstore.If(raftstore.Absent(lease)))
	}
	if !row.Value.Status.RunsPods { // an earlier node process on that node did
		return 0, r.releasePods(ctx, name, "no longer runs pods", unchanged)
	}
	after, message := time.Duration(0), ""
	if row.Value.IsDraining() {
		for _, pod := range r.view.Pods.By(workload.ByNode, name) {
			if !LeavesOnDrain(pod.Value) || pod.Value.Status.Stop != "" {
				continue
			}
			switch err := r.env.Drain(ctx, pod.Key, "node "+name+" is drained"); {
			case errors.Is(err, workload.ErrBudget), errors.Is(err, workload.ErrReplacing):
				after, message = drainRetry, "the drain waits: "+err.Error()
			case err != nil:
				return 0, err
			}
		}
	}
	if message == row.Value.Status.Message {
		return after, nil
	}
	return after, r.updateStatus(ctx, name, func(s *state.NodeStatus) { s.Message = message }, unchanged)
}

// LeavesOnDrain reports whether a drain waits for the pod.
func LeavesOnDrain(p *workload.Pod) bool { return p.Origin.Kind != workload.DaemonSet && !p.Finished() }

// awaitLoss takes the pods of a node that is down out of their services, and calls the node lost when it has stayed down.
func (r *nodeReconciler) awaitLoss(ctx context.Context, row table.Row[state.NodeInfo], unchanged raftstore.WriteOption) (time.Duration, error) {
	name, s := row.Key, row.Value.Status
	wait := timing.For(cmp.Or(s.Failover, r.failover)).Lost // its own, since its AtMostOne pods stop by that
	brake := ""
	if !row.Value.Draining && !s.Replaced { // an operator or its successor says that it is really gone
		brake = r.checkBrake()
	}
	r.mu.Lock()
	d := r.down[name]
	if d.since.IsZero() || d.session != s.Session || s.Braked { // once the brake opens, the last nodes get time to come back too
		d = downtime{s.Session, time.Now()}
		r.down[name] = d
	}
	r.mu.Unlock()

	err := r.eachPodOn(name, func(p *workload.Pod) error {
		if !p.Status.Ready {
			return nil
		}
		_, err := r.env.Pods.Report(ctx, p, func(s *workload.PodStatus) { s.Ready, s.Message = false, "node "+name+" is down" }, unchanged)
		return err
	})
	switch left := wait - time.Since(d.since); {
	case err != nil:
		return 0, err
	case brake != s.Message:
		if brake != "" && !s.Braked {
			r.env.Logger.Warn("no pods are evicted", "node", name, "reason", brake)
		}
		return 0, r.updateStatus(ctx, name, func(s *state.NodeStatus) { s.Braked, s.Message = brake != "", brake }, unchanged)
	case brake != "":
		return wait / 2, nil
	case left > 0:
		return left, nil
	}
	return 0, r.updateStatus(ctx, name, func(s *state.NodeStatus) { s.State, s.Replaced = state.Lost, false }, unchanged)
}

// checkBrake returns why no pods are to be evicted, or "". If most nodes are gone at once, the fault is more likely in the network
// around the store's voters, and the few nodes that are left could not take all pods anyway.
func (r *nodeReconciler) checkBrake() string {
	down, all := 0, 0
	for _, row := range r.view.Nodes.All() {
		if s := row.Value.Status; s.RunsPods && s.State != state.Lost {
			if all++; s.State == state.Down {
				down++
			}
		}
	}
	if down < 2 || 2*down <= all {
		return ""
	}
	return fmt.Sprintf("%d of the %d nodes that run pods are down at once; Drain or Forget those that are really gone", down, all)
}

// releasePods ends the placements on a node that cannot end them itself. Those of DaemonSets stay, for they have nowhere else to go.
func (r *nodeReconciler) releasePods(ctx context.Context, node, why string, unchanged raftstore.WriteOption) error {
	return r.eachPodOn(node, func(p *workload.Pod) (err error) {
		if LeavesOnDrain(p) || p.Status.Stop != "" {
			_, err = r.env.Pods.Release(ctx, p, "node "+node+" "+why, unchanged)
		}
		return err
	})
}

// releaseClaims removes the deleted claims of a node that has been forgotten. It leaves a note, since the machine may come back
// with their directories.
func (r *nodeReconciler) releaseClaims(ctx context.Context, node string, unchanged raftstore.WriteOption) error {
	noted := false
	for _, row := range r.view.Claims.All() {
		if row.Value.Status.Node == node && row.Value.Status.Deleting {
			if _, err := r.env.Store.Put(ctx, schema.AbandonedKey(node, row.Key), []byte(r.env.Store.Stats().Cluster), unchanged); err != nil {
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

// maxNotes bounds the notes for machines that never come back. A directory without its note is adopted, so nothing is lost.
const maxNotes = 1000

func (r *nodeReconciler) dropOldNotes(ctx context.Context) error {
	var notes []raftstore.Cond
	for kv, err := range r.env.Store.Range(ctx, raftstore.Range{Prefix: schema.Abandoned}) {
		if err != nil {
			return err
		}
		notes = append(notes, raftstore.Cond{Key: kv.Key, Number: kv.Mod})
	}
	sorting.Func(notes, func(a, b raftstore.Cond) int { return cmp.Compare(a.Number, b.Number) })
	for _, note := range notes[:max(0, len(notes)-maxNotes)] {
		if _, err := r.env.Store.Delete(ctx, note.Key, raftstore.If(r.env.Held.Fence(), note)); err != nil && !errors.Is(err, raftstore.ErrConflict) {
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
