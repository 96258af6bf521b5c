package podstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Logs implements Node.Logs.
func (c *Client) Logs(ctx context.Context, podKey string, opts state.LogOptions) (io.ReadCloser, error) {
	query := podlog.Query{
		Pod:        podKey,
		Tail:       min(opts.Tail, math.MaxInt32), // for a 32-bit node
		Follow:     opts.Follow,
		Container:  opts.Container,
		Previous:   opts.Previous,
		Timestamps: opts.Timestamps,
		Since:      opts.Since,
		Stream:     string(opts.Stream),
	}
	if err := query.Validate(); err != nil {
		return nil, err
	}

	ctx, cancel := c.cfg.UntilStopped(ctx)
	log, err := c.openLog(ctx, query, cancel)
	if err != nil {
		cancel()
		return nil, err
	}

	return log, nil
}

// openLog has release called once the log no longer needs ctx, unless it fails.
func (c *Client) openLog(ctx context.Context, query podlog.Query, release func()) (io.ReadCloser, error) {
	v, err := c.cfg.AwaitCaches(ctx)
	if err != nil {
		return nil, err
	}

	pod, rev, err := c.findPodForLog(ctx, v, query)
	if err != nil {
		return nil, fmt.Errorf("cluster: finding pod %s for its log: %w", query.Pod, err)
	}

	if _, err := findContainer(pod, query.Container); err != nil {
		return nil, err
	}
	if query.Container == pod.MainName() {
		query.Container = ""
	}

	if pod.Status.Node == "" {
		release()
		return io.NopCloser(strings.NewReader("")), nil
	}

	node, err := c.cfg.ReadNode(ctx, pod.Status.Node)
	if err != nil {
		return nil, fmt.Errorf("cluster: finding node %s for the log of %s: %w", pod.Status.Node, query.Pod, err)
	}

	query.Placement = pod.Status.Placement
	query.Revision = rev

	var log io.ReadCloser
	key := lineKey{pod.Status.Node, podlog.Request}
	leave, err := c.admission.open(ctx, key, query.Pod, quotaOfStreams(pod), func() (err error) {
		log, err = podlog.Read(ctx, c.cfg.Peers, key.node, node.Value.Status.Addr, query, c.cfg.Patience, release)
		return err
	})
	if err != nil {
		return nil, err
	}

	context.AfterFunc(ctx, leave) // release ends ctx
	if !query.Follow {
		return log, nil
	}

	return followedLog{log, sync.OnceValue(func() error { return c.explainEndOfLog(ctx, pod) })}, nil
}

// findPodForLog returns the pod and the revision of its row. For a log that is followed, it waits until the pod is
// placed.
func (c *Client) findPodForLog(
	ctx context.Context, v *view.View, query podlog.Query,
) (*workload.Pod, raftstore.Revision, error) {
	row, err := c.cfg.ReadPod(ctx, query.Pod)
	if err != nil || !query.Follow {
		return &row.Value, row.Revision, err
	}

	if err := v.Pods.WaitRevision(ctx, row.Revision); err != nil {
		return nil, 0, err
	}
	if row.Value.Status.Node != "" {
		return &row.Value, row.Revision, nil
	}

	for {
		cached, exists := v.Pods.Get(query.Pod)
		if !exists {
			return nil, 0, raftstore.ErrNotFound
		}
		if cached.Value.Status.Node != "" {
			return cached.Value, cached.Revision, nil
		}

		if !retry.Sleep(ctx, podlog.PollInterval) {
			return nil, 0, context.Cause(ctx)
		}
	}
}

// followedLog ends with io.EOF only if the pod will write no more, on any node.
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

func (c *Client) explainEndOfLog(ctx context.Context, followed *workload.Pod) error {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Patience)
	defer cancel()

	row, err := c.cfg.ReadPod(ctx, followed.Key())
	switch {
	case errors.Is(err, raftstore.ErrNotFound):
		return io.EOF
	case err != nil:
		return fmt.Errorf("cluster: finding why the log of %s ends: %w: %w", followed.Key(), err, io.ErrUnexpectedEOF)
	case hasMoved(followed.Status, row.Value.Status):
		return fmt.Errorf("%w: %s has left %s", state.ErrPodMoved, followed.Key(), followed.Status.Node)
	}

	return io.EOF
}

// hasMoved is false for a new pod that only has the same key.
func hasMoved(was, is workload.PodStatus) bool {
	return is.Created.Equal(was.Created) && (is.Placement != was.Placement || is.Node != was.Node)
}
