package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// The scheduler places pods while sizes are granted, and its placements reach the store later. So the room for a wanted
// size is first reserved: the scheduler counts that size as soon as the pod's node has consented. Once the scheduler
// has seen that, it gives the room to no other pod, and its state has every pod that it has placed before. The grant is
// judged by that state.

// resizeController grants the sizes that pods wait for. It runs on the leader.
type resizeController struct {
	election *Election
	view     *view.View
}

// resizeJudge is one run of a resizeController. Its keys are the names of nodes, and "" for the pods without one.
type resizeJudge struct {
	resizeController
	env *workload.Env

	mu      sync.Mutex
	waiting map[string]string // the nodes of the pods that wait, by their keys
}

type podRow = table.Row[*workload.Pod]

const (
	resizeRetry = time.Second
	// consentPatience is how long a node may be silent before the pod's status says so.
	consentPatience = 10 * time.Second
	// gateResize is on the scheduler's copy of a pod that has no node and waits for a size.
	gateResize = "clusterparts.github.io/resize"
)

func (c resizeController) Run(ctx context.Context, env *workload.Env) error {
	// The cache must have all grants and placements of the previous leader.
	if err := c.view.Pods.WaitRevision(ctx, env.Store.Revision()); err != nil {
		return err
	}

	j := &resizeJudge{resizeController: c, env: env, waiting: map[string]string{}}
	return table.Reconcile(ctx, c.view.Nodes, j.judgeNode, table.ReconcileConfig{
		Held: env.Held, Workers: 4, MinBackoff: 10 * time.Millisecond, MaxBackoff: resizeRetry, Logger: env.Logger,
		Also: []func(context.Context, func(string)) error{j.watchRequests},
	})
}

func (j *resizeJudge) watchRequests(ctx context.Context, due func(string)) error {
	for ev, err := range j.view.Pods.Watch(ctx) {
		if err != nil {
			return err
		}

		waits := ev.Op == clusterparts.Put && waitsForSize(ev.Value)
		j.mu.Lock()
		if ev.Op == clusterparts.Reset {
			clear(j.waiting)
		} else if waits {
			j.waiting[ev.Key] = ev.Value.Status.Node
		} else {
			delete(j.waiting, ev.Key)
		}
		j.mu.Unlock()

		if waits {
			due(ev.Value.Status.Node)
		}
	}

	return clusterparts.ErrWatchEnded
}

func waitsForSize(p *workload.Pod) bool {
	return p.Status.Resize.Pending() && p.Status.Stop == "" && !p.Finished()
}

// listWaiting returns the keys of a node's pods that wait: by priority, and then the one that has waited longest.
func (j *resizeJudge) listWaiting(node string) (keys []string) {
	var here []string
	j.mu.Lock()
	for key, on := range j.waiting {
		if on == node {
			here = append(here, key)
		}
	}
	j.mu.Unlock()

	var pods []*workload.Pod
	for _, key := range here {
		if row, found := j.view.Pods.Get(key); found && waitsForSize(row.Value) {
			pods = append(pods, row.Value)
		}
	}

	for _, p := range slices.SortedFunc(slices.Values(pods), func(a, b *workload.Pod) int {
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), a.Status.Resize.Asked.Compare(b.Status.Resize.Asked),
			cmp.Compare(a.Key(), b.Key()))
	}) {
		keys = append(keys, p.Key())
	}

	return keys
}

func (j *resizeJudge) judgeNode(ctx context.Context, node string) (again time.Duration, _ error) {
	for _, key := range j.listWaiting(node) {
		again = resizeRetry
		row, found := j.view.Pods.Get(key)
		if !found || !waitsForSize(row.Value) || row.Value.Status.Node != node {
			continue
		}

		if err := j.judgePod(ctx, row); err != nil {
			return 0, fmt.Errorf("resizing pod %s: %w", key, err)
		}
	}

	return again, nil
}

// obstacle is why a size is not granted. The zero value is none.
type obstacle struct {
	reason  workload.ResizeReason
	message string
}

func (j *resizeJudge) judgePod(ctx context.Context, row podRow) error {
	p, r := row.Value, row.Value.Status.Resize
	switch {
	case p.Status.Node == "":
		return j.grantUnplaced(ctx, row)
	case r.Report.Seen != r.Generation && time.Since(r.Asked).Abs() < consentPatience:
		return nil
	case r.Report.Seen != r.Generation:
		why := "node " + p.Status.Node + " has not answered: it is down, or runs a version that cannot resize pods"
		return j.explain(ctx, p, obstacle{workload.ResizeDeferred, why})
	case r.Report.Refusal != "":
		return j.explain(ctx, p, obstacle{workload.ResizeInfeasible, r.Report.Refusal})
	}

	others := slices.DeleteFunc(j.view.Pods.By(workload.ByNode, p.Status.Node), func(other podRow) bool {
		return other.Key == row.Key || !takesRoom(other.Value) || other.Value.Status.Room != ""
	})

	// A size that was infeasible has no reservation, and gets one before it is judged further.
	if found := j.checkStoredPods(p, others); found != (obstacle{}) || !r.Reserves() {
		return j.explain(ctx, p, found)
	}

	found, err := j.checkPlannedPods(ctx, row, others)
	if err != nil {
		return err
	}
	if found != (obstacle{}) {
		return j.explain(ctx, p, found)
	}

	return j.grant(ctx, p)
}

// listGrowth returns the resources of which a pod wants more than it holds.
func listGrowth(p *workload.Pod) (resources []string) {
	held := p.HeldRequests()
	for name, amount := range p.Status.Resize.Wanted.Requests {
		if amount > held[name] {
			resources = append(resources, name)
		}
	}

	slices.Sort(resources)
	return resources
}

// checkStoredPods leaves out what the other pods only wait for, or two of them could keep each other waiting.
func (j *resizeJudge) checkStoredPods(p *workload.Pod, others []podRow) (found obstacle) {
	node, _ := j.view.Nodes.Get(p.Status.Node)
	offered := node.Value.ForScheduler().Allocatable

	for _, name := range listGrowth(p) {
		wanted, free := p.Status.Resize.Wanted.Requests[name], offered[name]
		for _, other := range others {
			free -= other.Value.HeldRequests()[name]
		}

		if wanted > offered[name] {
			return obstacle{workload.ResizeInfeasible, fmt.Sprintf("it requests %s of %s, and node %s has %s in all",
				scheduler.FormatQuantity(name, wanted), name, node.Key, scheduler.FormatQuantity(name, offered[name]))}
		}
		if wanted > free && found == (obstacle{}) {
			found = lackOfRoom(p, name)
		}
	}

	return found
}

// lackOfRoom does not say how much is free, since each new message is a write.
func lackOfRoom(p *workload.Pod, resource string) obstacle {
	wanted := scheduler.FormatQuantity(resource, p.Status.Resize.Wanted.Requests[resource])
	return obstacle{workload.ResizeDeferred, fmt.Sprintf("it requests %s of %s, and the other pods of node %s leave less",
		wanted, resource, p.Status.Node)}
}

// checkPlannedPods asks the scheduler, which also has the placements that are not stored yet, and the quotas.
func (j *resizeJudge) checkPlannedPods(ctx context.Context, row podRow, others []podRow) (obstacle, error) {
	p, growth := row.Value, listGrowth(row.Value)
	if len(growth) == 0 {
		return obstacle{}, nil
	}

	state, err := j.election.awaitScheduler(ctx, row.Revision)
	if err != nil || state == nil {
		return obstacle{}, err
	}

	state = state.Fork()
	if _, isUp := state.Node(p.Status.Node); !isUp {
		return obstacle{workload.ResizeDeferred, "node " + p.Status.Node + " is not up"}, nil
	}

	for _, other := range others {
		if planned, has := state.Pod(scheduler.ParseRef(other.Key)); has && other.Value.Status.Resize.Pending() {
			planned.Requests = other.Value.HeldRequests()
			_ = state.SetPod(planned) // it was accepted before
		}
	}

	ref := scheduler.ParseRef(row.Key)
	for _, o := range state.ExplainNode(ref, p.Status.Node) {
		lacksRoom := o.Filter == scheduler.FilterResources || o.Filter == scheduler.FilterCapacity
		if lacksRoom && slices.Contains(growth, o.Detail) {
			return lackOfRoom(p, o.Detail), nil
		}
	}

	return checkQuota(state, ref, growth), nil
}

// checkQuota changes a fork, since a quota holds back only a pod without a node.
func checkQuota(fork *scheduler.State, ref scheduler.PodRef, growth []string) obstacle {
	planned, _ := fork.Pod(ref)
	planned.Node, planned.Share.Device = "", 0
	if fork.SetPod(planned) != nil { // it is gone
		return obstacle{}
	}

	refused := fork.Explain(ref).Refused
	for _, name := range growth {
		if _, exceeds := refused[scheduler.Refusal{Filter: scheduler.FilterQuota, Detail: name}]; exceeds {
			return obstacle{workload.ResizeDeferred, "the quota of its namespace leaves too little " + name}
		}
	}

	return obstacle{}
}

// grantUnplaced waits for a placement that the scheduler has made for the pod's old size. The gate prevents any other.
func (j *resizeJudge) grantUnplaced(ctx context.Context, row podRow) error {
	state, err := j.election.awaitScheduler(ctx, row.Revision)
	if err != nil {
		return err
	}

	if state != nil {
		if planned, _ := state.Pod(scheduler.ParseRef(row.Key)); planned.Node != "" {
			return nil
		}
	}

	return j.grant(ctx, row.Value)
}

// grant returns once the cache has the grant, which the next pod of the node is judged by. A write that has failed may
// yet take effect, so it is repeated until its outcome is known.
func (j *resizeJudge) grant(ctx context.Context, p *workload.Pod) error {
	for {
		rev, err := j.env.Pods.GrantResize(ctx, p, j.env.Fenced())
		if err == nil {
			return j.view.Pods.WaitRevision(ctx, max(rev, j.env.Store.Revision()))
		}
		if !retry.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

func (j *resizeJudge) explain(ctx context.Context, p *workload.Pod, why obstacle) error {
	judged := p.Status.Resize
	if judged.Reason == why.reason && judged.Message == why.message {
		return nil
	}

	rev, err := j.env.Pods.Report(ctx, p, func(s *workload.PodStatus) {
		if s.Resize.Pending() && s.Resize.Generation == judged.Generation {
			r := *s.Resize
			r.Reason, r.Message = why.reason, why.message
			s.Resize = &r
		}
	}, j.env.Fenced())

	if errors.Is(err, workload.ErrMoved) {
		return nil
	} else if err != nil {
		return err
	}

	return j.view.Pods.WaitRevision(ctx, rev)
}

// awaitScheduler returns the scheduler's state once that has the pods of a revision. The state is nil if the
// application places the pods.
func (e *Election) awaitScheduler(ctx context.Context, rev raftstore.Revision) (*scheduler.State, error) {
	if e.cfg.Scheduler == nil {
		return nil, nil
	}

	ctx, cancel := context.WithTimeout(ctx, e.cfg.Timings.Failover)
	defer cancel()

	for {
		e.mu.Lock()
		state, awaitPods := e.state, e.awaitPods
		e.mu.Unlock()

		if state != nil && awaitPods != nil {
			if err := awaitPods(ctx, rev); err != nil {
				return nil, fmt.Errorf("waiting for the scheduler: %w", err)
			}
			return state, nil
		}

		if !retry.Sleep(ctx, 10*time.Millisecond) {
			return nil, fmt.Errorf("waiting for the scheduler to start: %w", ctx.Err())
		}
	}
}

func (e *Election) setAwaitPods(await awaitInput) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.awaitPods = await
}
