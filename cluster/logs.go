package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

// LogOptions choose the part of a log that [Node.Logs] reads. The zero value is all that is kept of it so far.
type LogOptions struct {
	// Tail is how many of the last lines to begin with; not negative. Default: all.
	Tail int
	// Follow goes on with what the pod writes later, across its restarts, until it has finished or has left its node.
	Follow bool
}

// Logs reads the log of the pod with that key, on whichever node it is: what was written to Running.Log and, with [Processes], to
// standard output and standard error. A log covers all runs of the pod on its present node, and goes when the pod does. The log of a
// pod without a node is empty; with Follow, Logs waits until it has one.
//
// Parts.LogFileSize and Parts.LogFiles bound what is kept. A reader that falls further behind goes on with the oldest whole line.
//
// The reader returns io.EOF only after the last byte. If the stream breaks, or the pod's node is silent for Failover, its error
// matches io.ErrUnexpectedEOF. The end of ctx ends the stream too, with ctx's cause. Close the reader; that may be done during a Read.
//
// Errors: *clusterparts.FieldError for an invalid key or Tail; raftstore.ErrNotFound if there is no such pod; ErrNoStore; those of
// the store, and of connecting to the pod's node.
func (n *Node) Logs(ctx context.Context, podKey string, opts LogOptions) (_ io.ReadCloser, err error) {
	request := logRequest{Pod: podKey, Tail: opts.Tail, Follow: opts.Follow}
	if err := request.validateRequest(); err != nil {
		return nil, err
	}
	ctx, cancel := n.untilStopped(ctx)
	defer func() {
		if err != nil {
			cancel()
		}
	}()
	pod, rev, err := n.findPodForLog(ctx, podKey, opts.Follow)
	if err != nil {
		return nil, err
	}
	if pod.Status.Node == "" {
		cancel()
		return io.NopCloser(strings.NewReader("")), nil
	}
	node, err := n.Nodes.Get(ctx, pod.Status.Node)
	if err != nil {
		return nil, fmt.Errorf("cluster: finding node %s for the log of %s: %w", pod.Status.Node, podKey, err)
	}
	request.Placement, request.Revision = pod.Status.Placement, rev
	c, release, err := n.dialNode(ctx, pod.Status.Node, node.Value.Status.Addr, nodeRequest{Logs: &request})
	if err != nil {
		return nil, err
	}
	return &logStream{
		conn: c, pod: podKey, patience: n.cfg.Failover,
		cause: func() error { return context.Cause(ctx) }, release: func() { release(); cancel() },
	}, nil
}

// logPollInterval is how often a follower looks for news. A process tells nobody that it has written.
const logPollInterval = 50 * time.Millisecond

func (n *Node) findPodForLog(ctx context.Context, key string, awaitPlacement bool) (*workload.Pod, raftstore.Revision, error) {
	v, err := n.awaitView(ctx)
	if err != nil {
		return nil, 0, err
	}
	row, err := n.Pods.Get(ctx, key)
	pod, rev := &row.Value, row.Revision
	if err == nil && awaitPlacement {
		err = v.pods.WaitRevision(ctx, rev)
	}
	for err == nil && awaitPlacement && pod.Status.Node == "" {
		cached, exists := v.pods.Get(key)
		if pod, rev = cached.Value, cached.Revision; !exists {
			err = raftstore.ErrNotFound
		} else if pod.Status.Node == "" && !retry.Sleep(ctx, logPollInterval) {
			err = context.Cause(ctx)
		}
	}
	if err != nil {
		return nil, 0, fmt.Errorf("cluster: finding pod %s for its log: %w", key, err)
	}
	return pod, rev, nil
}

type logRequest struct {
	Pod       string             `json:"pod"`
	Placement uint64             `json:"placement"`
	Revision  raftstore.Revision `json:"revision"` // at which the pod had that placement
	Tail      int                `json:"tail,omitempty"`
	Follow    bool               `json:"follow,omitempty"`
}

// validateRequest also makes sure that the key can be a part of a path.
func (r logRequest) validateRequest() error {
	errs := validation.FieldErrors{Object: "cluster.Node.Logs"}
	if namespace, name, _ := strings.Cut(r.Pod, "/"); manifest.DNSLabel(namespace) != "" || manifest.DNSSubdomain(name) != "" {
		errs.Addf("podKey", "is %q; must be a pod's namespace/name", r.Pod)
	}
	if r.Tail < 0 {
		errs.Addf("Tail", "is %d; must not be negative", r.Tail)
	}
	return errs.Err()
}

// logFrame is a line of the answer. Bytes of the log follow it. An empty frame shows that the node is still there.
type logFrame struct {
	Bytes int    `json:"bytes,omitempty"`
	End   bool   `json:"end,omitempty"`
	Error string `json:"error,omitempty"`
}

// logStream is what Logs returns.
type logStream struct {
	conn     *lineConn
	pod      string
	patience time.Duration
	cause    func() error
	release  func()
	closed   atomic.Bool

	left int // of the present frame
	err  error
}

func (s *logStream) Read(b []byte) (int, error) {
	for s.err == nil && s.left <= 0 {
		var frame logFrame
		_ = s.conn.SetReadDeadline(time.Now().Add(s.patience))
		switch err := s.conn.receiveLine(&frame); {
		case err != nil:
			s.err = s.explainBreak(err.Error())
		case frame.Error != "":
			s.err = s.explainBreak(frame.Error)
		case frame.End:
			s.err = io.EOF
		}
		s.left = frame.Bytes
	}
	if s.err != nil {
		return 0, s.err
	}
	_ = s.conn.SetReadDeadline(time.Now().Add(s.patience))
	n, err := s.conn.Read(b[:min(len(b), s.left)])
	if s.left -= n; err != nil {
		s.err = s.explainBreak(err.Error())
	}
	return n, s.err
}

// explainBreak takes the reason as a text, so that the error cannot match io.EOF.
func (s *logStream) explainBreak(reason string) error {
	if s.closed.Load() {
		return fs.ErrClosed
	}
	if cause := s.cause(); cause != nil {
		return fmt.Errorf("cluster: reading the log of %s: %w", s.pod, cause)
	}
	return fmt.Errorf("cluster: the log of %s broke off (%s): %w", s.pod, reason, io.ErrUnexpectedEOF)
}

func (s *logStream) Close() error {
	s.closed.Store(true)
	s.release()
	return nil
}

// acceptLogRequest returns the function that streams a log to another node, or why the request is refused.
func (n *Node) acceptLogRequest(r logRequest) (func(*lineConn) error, error) {
	if err := r.validateRequest(); err != nil {
		return nil, err
	}
	return func(c *lineConn) error {
		ctx, cancel := context.WithCancel(n.ctx)
		var watcher sync.WaitGroup
		watcher.Go(func() { // the client sends nothing more, so this returns when it has gone
			_, _ = c.Read(make([]byte, 1))
			cancel()
		})
		defer watcher.Wait()
		defer c.SetReadDeadline(time.Now()) //nolint:errcheck // it fails only if the Read has ended too
		log := n.openLog(logRef{r.Pod, r.Placement}, false)
		defer log.Close()
		sender := logSender{conn: c, log: log.podLog, request: r, buffer: make([]byte, 64<<10), lastSent: time.Now()}
		if err := sender.sendLog(ctx); err != nil {
			return errors.Join(err, c.sendLine(logFrame{Error: shortenMessage(err.Error())}))
		}
		return c.sendLine(logFrame{End: true})
	}, nil
}

// logSender answers one logRequest.
type logSender struct {
	conn     *lineConn
	log      *podLog
	request  logRequest
	buffer   []byte
	lastSent time.Time

	offset     int64
	skipping   bool // the beginning of the line at offset is not kept
	unfinished bool // the last line that was sent has no newline yet
}

func (s *logSender) sendLog(ctx context.Context) error {
	for first := true; ; first = false {
		last := !s.request.Follow || s.isLogComplete() // asked before the read, so that no line can slip in between
		start, end, err := s.log.bounds()
		if err == nil && first && s.request.Tail > 0 {
			s.offset, err = s.log.findTail(s.request.Tail, start, end, s.buffer)
		}
		if err == nil {
			err = s.sendUpTo(end)
		}
		if err != nil || last {
			return err
		}
		if time.Since(s.lastSent) >= s.log.node.timings.lease {
			if err := s.sendFrame(nil); err != nil {
				return err
			}
		}
		if !retry.Sleep(ctx, logPollInterval) {
			return context.Cause(ctx)
		}
	}
}

// isLogComplete reports whether the pod will write no more on this node.
func (s *logSender) isLogComplete() bool {
	n := s.log.node
	v := n.view.Load()
	if v == nil || v.pods.Revision() < s.request.Revision {
		return false
	}
	row, exists := v.pods.Get(s.request.Pod)
	here := exists && row.Value.Status.Node == n.cfg.Name && row.Value.Status.Placement == s.request.Placement
	return (!here || row.Value.Finished()) && !s.log.hasWriters()
}

func (s *logSender) sendUpTo(end int64) error {
	if end < s.offset { // the process has truncated the file, as a shell's ">/dev/stderr" does
		s.log.mu.Lock()
		s.offset, s.skipping = s.log.base, false
		s.log.mu.Unlock()
	}
	for s.offset < end {
		data, at, err := s.log.readFrom(s.offset, s.buffer[:min(int64(len(s.buffer)), end-s.offset)])
		if err != nil || len(data) == 0 {
			return err
		}
		s.skipping, s.offset = s.skipping || at > s.offset, at+int64(len(data))
		if s.skipping {
			i := bytes.IndexByte(data, '\n')
			if i < 0 {
				continue
			}
			if data, s.skipping = data[i:], false; !s.unfinished {
				data = data[1:]
			}
		}
		if err := s.sendFrame(data); err != nil {
			return err
		}
	}
	return nil
}

func (s *logSender) sendFrame(data []byte) error {
	err := s.conn.sendLine(logFrame{Bytes: len(data)})
	if s.lastSent = time.Now(); err == nil && len(data) > 0 {
		s.unfinished = data[len(data)-1] != '\n'
		_, err = s.conn.Write(data)
	}
	return err
}
