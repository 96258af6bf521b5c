package leader

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/scheduler"
)

// The waits before the pods of a set are rejected. Each new pod counts as progress, so the longest wait exceeds the
// default of a rollout's deadline.
const (
	firstRejectionDelay = time.Second
	maxRejectionDelay   = 15 * time.Minute
	// forgetRejectionsAfter is how long a set has to get on without a rejection for its delay to begin anew.
	forgetRejectionsAfter = time.Minute
)

// rejections does what a kubelet does to a set's pod that names a node whose host port is taken: the pod fails, and its
// set makes a new one. Unlike a kubelet it waits first, and longer each time. It is safe for concurrent use.
type rejections struct {
	env   *workload.Env
	state *scheduler.State
	wg    sync.WaitGroup

	mu      sync.Mutex
	waiting map[string]podRefs // by owner; each entry has a goroutine
}

type podRefs map[scheduler.PodRef]bool

func newRejections(env *workload.Env, state *scheduler.State) *rejections {
	return &rejections{env: env, state: state, waiting: map[string]podRefs{}}
}

// consider is called for each pod that fits on no node. ctx is that of the term.
func (r *rejections) consider(ctx context.Context, ref scheduler.PodRef, why scheduler.Diagnosis) {
	isForPorts := func(refusal scheduler.Refusal) bool { return refusal.Filter == scheduler.FilterPorts }
	if !slices.ContainsFunc(slices.Collect(maps.Keys(why.Refused)), isForPorts) {
		return
	}

	p, _ := r.findRejected(ctx, ref)
	if p == nil {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if r.waiting[p.Owner] == nil {
		r.waiting[p.Owner] = podRefs{}
		r.wg.Go(func() { r.rejectWithBackoff(ctx, p.Owner) })
	}

	r.waiting[p.Owner][ref] = true
}

// findRejected returns a waiting pod of a set and the host port that is taken on the node that it names, or nil.
func (r *rejections) findRejected(ctx context.Context, ref scheduler.PodRef) (_ *workload.Pod, port string) {
	row, found := r.env.PodCache.Get(ref.String())
	p := row.Value
	if !found || p.Origin.Kind == "" || len(p.NodeAffinity) == 0 || p.Status.Node != "" || p.Finished() {
		return nil, ""
	}

	revision, err := workload.RevisionOf(ctx, r.env.Store, *p)
	if err != nil { // its set is gone
		return nil, ""
	}

	for _, objection := range r.state.ExplainNode(ref, nodeNamedBy(revision)) {
		if objection.Filter == scheduler.FilterPorts {
			return p, objection.Detail
		}
	}

	return nil, ""
}

// nodeNamedBy returns the spec.nodeName of a revision's manifest, or "". A pod has that name only as a node affinity.
func nodeNamedBy(revision workload.Revision) string {
	var template struct {
		Spec struct {
			NodeName string `json:"nodeName"`
		} `json:"spec"`
	}
	_ = json.Unmarshal(revision.Manifest, &template) // a set from Go has none
	return template.Spec.NodeName
}

// rejectWithBackoff works for one set, until that has had no pod to reject for a while.
func (r *rejections) rejectWithBackoff(ctx context.Context, owner string) {
	backoff := retry.Backoff{First: firstRejectionDelay, Max: maxRejectionDelay}
	for lastRejection := time.Now(); retry.Sleep(ctx, backoff.Next()); {
		pods, isOver := r.takePods(owner, time.Since(lastRejection) >= forgetRejectionsAfter)
		if isOver {
			return
		}

		for ref := range pods {
			lastRejection = time.Now()
			r.rejectPod(ctx, ref)
		}
	}
}

// takePods returns the pods of a set that wait for their rejection. If there are none, it may forget the set.
func (r *rejections) takePods(owner string, mayForget bool) (pods podRefs, isForgotten bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	pods = r.waiting[owner]
	if len(pods) == 0 && mayForget {
		delete(r.waiting, owner)
		return nil, true
	}

	r.waiting[owner] = podRefs{}
	return pods, false
}

// rejectPod looks again, since the port may have become free.
func (r *rejections) rejectPod(ctx context.Context, ref scheduler.PodRef) {
	p, port := r.findRejected(ctx, ref)
	if p == nil {
		return
	}

	_, err := r.env.Pods.Report(ctx, p, func(s *workload.PodStatus) {
		if s.Serial != p.Status.Serial || s.Stop != "" {
			return
		}

		s.Phase, s.Message = workload.Failed, ""
		s.Exit = &workload.Exit{
			Code:   1,
			Reason: "NodePorts",
			Cause:  cause.Rejected,
			Message: "Pod was rejected: Predicate NodePorts failed: " +
				"node(s) didn't have free ports for the requested pod ports (" + port + ")",
			Time: time.Now().UTC(),
		}
	}, r.env.Fenced())

	if err != nil && !errors.Is(err, workload.ErrMoved) && ctx.Err() == nil {
		r.env.Logger.Warn("a pod whose host port is taken goes on waiting", "pod", ref.String(), "error", err)
	}
}
