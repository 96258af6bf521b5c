package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/podlog"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ErrPodMoved ends a log that is followed when its pod leaves the node to go on elsewhere, as after a drain or a
// preemption. Another call of [Node.Logs] follows it there.
var ErrPodMoved = state.ErrPodMoved

// LogOptions choose the part of a log that [Node.Logs] reads.
type LogOptions = state.LogOptions

// Logs reads the log of the pod with that key, on whichever node it is: what was written to Running.Log and, with
// [Processes], to standard output and standard error. A log covers all runs of the pod on its present node, and goes
// when the pod does. The log of a pod without a node is empty; with Follow, Logs waits until it has one.
//
// Parts.LogFileSize and Parts.LogFiles bound what is kept. A reader that falls further behind goes on with the oldest
// whole line.
//
// The reader returns io.EOF only after the last byte, and with Follow ErrPodMoved in its place if the pod goes on
// elsewhere. If the stream breaks, or the pod's node is silent for Failover, its error matches io.ErrUnexpectedEOF. The
// end of ctx ends the stream too, with ctx's cause. Close the reader; that may be done during a Read.
//
// Errors: *clusterparts.FieldError for an invalid key or option; raftstore.ErrNotFound if there is no such pod;
// ErrNoStore; those of the store, and of connecting to the pod's node.
func (n *Node) Logs(ctx context.Context, podKey string, opts LogOptions) (io.ReadCloser, error) {
	return n.wiring.logs(ctx, podKey, opts)
}

func (w *wiring) logs(ctx context.Context, podKey string, opts LogOptions) (_ io.ReadCloser, err error) {
	request := podlog.Query{
		Pod:        podKey,
		Tail:       opts.Tail,
		Follow:     opts.Follow,
		Container:  opts.Container,
		Previous:   opts.Previous,
		Timestamps: opts.Timestamps,
	}
	if err := request.Validate(); err != nil {
		return nil, err
	}

	ctx, cancel := w.untilStopped(ctx)
	defer func() {
		if err != nil {
			cancel()
		}
	}()

	pod, rev, err := w.findPodForLog(ctx, podKey, opts.Follow)
	if err != nil {
		return nil, err
	}

	if _, err := findContainer(pod, opts.Container); err != nil {
		return nil, err
	}

	if request.Container == pod.MainName() {
		request.Container = ""
	}

	if pod.Status.Node == "" {
		cancel()
		return io.NopCloser(strings.NewReader("")), nil
	}

	node, err := w.Share.Nodes.Get(ctx, pod.Status.Node)
	if err != nil {
		return nil, fmt.Errorf("cluster: finding node %s for the log of %s: %w", pod.Status.Node, podKey, err)
	}

	request.Placement, request.Revision = pod.Status.Placement, rev
	log, err := podlog.Read(ctx, w.peers, pod.Status.Node, node.Value.Status.Addr, request, w.cfg.Failover, cancel)
	if err != nil || !opts.Follow {
		return log, err
	}

	return followedLog{log, sync.OnceValue(func() error { return w.explainEndOfLog(ctx, pod) })}, nil
}

// followedLog ends with io.EOF only if the pod has nothing more to say.
type followedLog struct {
	io.ReadCloser
	end func() error
}

func (l followedLog) Read(b []byte) (int, error) {
	n, err := l.ReadCloser.Read(b)
	if errors.Is(err, io.EOF) {
		err = l.end()
	}
	return n, err
}

func (w *wiring) explainEndOfLog(ctx context.Context, followed *workload.Pod) error {
	ctx, cancel := context.WithTimeout(ctx, w.cfg.Failover)
	defer cancel()

	row, err := w.Share.Pods.Get(ctx, followed.Key())
	was, is := followed.Status, row.Value.Status
	switch {
	case errors.Is(err, raftstore.ErrNotFound):
	case err != nil:
		return fmt.Errorf("cluster: finding why the log of %s ends: %w: %w", followed.Key(), err, io.ErrUnexpectedEOF)
	case is.Created.Equal(was.Created) && (is.Placement != was.Placement || is.Node != was.Node):
		return fmt.Errorf("%w: %s has left %s", ErrPodMoved, followed.Key(), was.Node)
	}

	return io.EOF
}

func (w *wiring) findPodForLog(
	ctx context.Context, key string, awaitPlacement bool,
) (*workload.Pod, raftstore.Revision, error) {
	v, err := w.awaitCaches(ctx)
	if err != nil {
		return nil, 0, err
	}

	row, err := w.Share.Pods.Get(ctx, key)
	pod, rev := &row.Value, row.Revision
	if err == nil && awaitPlacement {
		err = v.Pods.WaitRevision(ctx, rev)
	}

	for err == nil && awaitPlacement && pod.Status.Node == "" {
		cached, exists := v.Pods.Get(key)
		pod, rev = cached.Value, cached.Revision
		if !exists {
			err = raftstore.ErrNotFound
		} else if pod.Status.Node == "" && !retry.Sleep(ctx, podlog.PollInterval) {
			err = context.Cause(ctx)
		}
	}

	if err != nil {
		return nil, 0, fmt.Errorf("cluster: finding pod %s for its log: %w", key, err)
	}

	return pod, rev, nil
}

// hasPlacementEnded reports whether a pod is known to run no more on this node.
func (w *wiring) hasPlacementEnded(q podlog.Query) bool {
	v := w.caches.Load()
	if v == nil || v.Pods.Revision() < q.Revision {
		return false
	}
	row, exists := v.Pods.Get(q.Pod)
	here := exists && row.Value.Status.Node == w.name && row.Value.Status.Placement == q.Placement
	return !here || row.Value.Finished()
}
