package podlog

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
)

const (
	// Request is the name under which a node serves [Server.Accept].
	Request = "logs"
	// PollInterval is how often a follower looks for news. A process tells nobody that it has written.
	PollInterval = 50 * time.Millisecond
)

// Query asks a node for a log.
type Query struct {
	Pod       string `json:"pod"`
	Placement uint64 `json:"placement"`
	Revision  uint64 `json:"revision"` // at which the pod had that placement
	Tail      int    `json:"tail,omitempty"`
	Follow    bool   `json:"follow,omitempty"`
	Container string `json:"container,omitempty"` // "" for the main one
	Previous  bool   `json:"previous,omitempty"`

	Timestamps bool      `json:"timestamps,omitempty"`
	Since      time.Time `json:"since,omitzero"`
	Stream     string    `json:"stream,omitempty"` // "" for both
}

// Validate checks the fields that a user gives. It also makes sure that the key can be a part of a path.
func (r Query) Validate() error {
	errs := validation.FieldErrors{Object: "cluster.Node.Logs"}
	namespace, name, _ := strings.Cut(r.Pod, "/")
	if manifest.DNSLabel(namespace) != "" || manifest.DNSSubdomain(name) != "" {
		errs.Addf("podKey", "is %q; must be a pod's namespace/name", r.Pod)
	}
	if r.Tail < 0 {
		errs.Addf("Tail", "is %d; must not be negative", r.Tail)
	}

	if r.Container != "" {
		errs.Check("Container", manifest.DNSLabel(r.Container))
	}
	if r.Previous && r.Follow {
		errs.Add("Previous", "excludes Follow")
	}

	if r.Stream != "" && r.Stream != crilog.Stdout.String() && r.Stream != crilog.Stderr.String() {
		errs.Addf("Stream", `is %.40q; must be "stdout", "stderr" or empty`, r.Stream)
	}
	if _, err := r.Since.MarshalJSON(); err != nil {
		errs.Addf("Since", "is %v; must be a time that RFC 3339 can express", r.Since)
	}

	return errs.Err()
}

// frame is a line of the answer. Bytes of the log follow it. An empty frame shows that the node is still there.
type frame struct {
	Bytes int    `json:"bytes,omitempty"`
	End   bool   `json:"end,omitempty"`
	Error string `json:"error,omitempty"`
}

// Read asks a node for a log. The stream breaks if that node is silent for patience, and ends with ctx. Its Close calls
// release.
func Read(
	ctx context.Context,
	peers *peer.Endpoint,
	node string,
	addr netip.AddrPort,
	q Query,
	patience time.Duration,
	release func(),
) (io.ReadCloser, error) {
	c, err := peers.Dial(ctx, node, addr, Request, q)
	if err != nil {
		return nil, err
	}

	return &stream{
		conn:     c,
		pod:      q.Pod,
		patience: patience,
		cause:    func() error { return context.Cause(ctx) },
		release:  release,
	}, nil
}

type stream struct {
	conn     *peer.Conn
	pod      string
	patience time.Duration
	cause    func() error
	release  func()
	closed   atomic.Bool

	left int // of the present frame
	err  error
}

func (s *stream) Read(b []byte) (int, error) {
	for s.err == nil && s.left <= 0 {
		var next frame
		_ = s.conn.SetReadDeadline(time.Now().Add(s.patience))
		switch err := s.conn.ReceiveLine(&next); {
		case err != nil:
			s.err = s.explainBreak(err.Error())
		case next.Error != "":
			s.err = s.explainBreak(next.Error)
		case next.End:
			s.err = io.EOF
		}

		s.left = next.Bytes
	}

	if s.err != nil {
		return 0, s.err
	}

	_ = s.conn.SetReadDeadline(time.Now().Add(s.patience))
	n, err := s.conn.Read(b[:min(len(b), s.left)])

	s.left -= n
	if err != nil {
		s.err = s.explainBreak(err.Error())
	}

	return n, s.err
}

// explainBreak takes the reason as a text, so that the error cannot match io.EOF.
func (s *stream) explainBreak(reason string) error {
	if s.closed.Load() {
		return fs.ErrClosed
	}
	if cause := s.cause(); cause != nil {
		return fmt.Errorf("cluster: reading the log of %s: %w", s.pod, cause)
	}
	return fmt.Errorf("cluster: the log of %s broke off (%s): %w", s.pod, reason, io.ErrUnexpectedEOF)
}

func (s *stream) Close() error {
	s.closed.Store(true)
	s.conn.Close()
	s.release()
	return nil
}
