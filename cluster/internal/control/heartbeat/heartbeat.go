// Package heartbeat keeps a node's row and lease. A session is the life of one lease. While it lasts, nobody evicts the
// node's pods.
package heartbeat

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Replica is a server's store, or a worker's share of it.
type Replica interface {
	WaitReady(context.Context) error
	Revision() raftstore.Revision
	WaitRevision(context.Context, raftstore.Revision) error
}

// Config is what the heartbeat needs of its node.
type Config struct {
	Registry Registry
	Replica  Replica
	Addr     netip.AddrPort
	RunsPods bool
	VXLAN    state.VXLAN
	Timings  timing.Timings
	Renewals int // how many there are in the life of a lease

	RunsImages, RunsOnlyImages, RefusesImages, RefusesLocalhost bool // as in state.NodeStatus

	InitialTaints []scheduler.Taint

	// Attributes returns what the node says of itself. It is asked again when AttributesChanged or Members, which may
	// be nil, reports a change.
	Attributes        func() state.NodeAttributes
	AttributesChanged <-chan struct{}
	Members           *membership.Members

	// BeforeJoin is called before the node first writes its row, until it has succeeded.
	BeforeJoin func(context.Context) error
	// WaitLoaded waits until the node has read the rows of a revision. That ends in any case, however slowly.
	WaitLoaded func(ctx context.Context, rev uint64) error
	// WaitLocally waits until the node's data planes and its agent have reached a revision.
	WaitLocally func(ctx context.Context, rev uint64) error
	// CaughtUp is called in each session when they have, before the node is called Up, and Ready once they know that it
	// is.
	CaughtUp func(Session)
	Ready    func()
	// LeaseChanged is called when LeaseEnd has become zero, or has ceased to be.
	LeaseChanged func()
	// Fatal gets an error with which the node cannot go on.
	Fatal func(error)
	// Repeat runs a loop again and again until ctx ends, and reports its failures.
	Repeat func(ctx context.Context, name string, loop func(context.Context) error)
}

// Heartbeat is safe for concurrent use.
type Heartbeat struct {
	cfg      Config
	sessions context.Context // ends when there is to be no further one
	stop     context.CancelFunc
	stopped  chan struct{}
	away     chan raftstore.LeaseInfo // the lease that takes over from the sessions
	behind   bool                     // the last session has failed to catch up
	prepared bool                     // BeforeJoin has succeeded

	mu         sync.Mutex
	session    uint64
	endSession context.CancelCauseFunc
	validUntil time.Time // the lease lives at least that long
	up         bool      // the node has caught up in this session
	expiry     *time.Timer
	lastErr    error
}

// New returns a heartbeat that does nothing until Run is called.
func New(cfg Config) *Heartbeat {
	h := &Heartbeat{cfg: cfg, stopped: make(chan struct{}), away: make(chan raftstore.LeaseInfo, 1)}
	h.sessions, h.stop = context.WithCancel(context.Background())
	return h
}

// Run keeps the node's lease until ctx ends. It is called once.
func (h *Heartbeat) Run(ctx context.Context) {
	sessions, stop := context.WithCancel(ctx)
	defer stop()
	defer context.AfterFunc(h.sessions, stop)()

	h.cfg.Repeat(sessions, "heartbeat", h.runSession)
	close(h.stopped)
	select {
	case lease := <-h.away: // a pod may have a longer grace period than that lease
		_ = h.renewLease(ctx, lease) // if that fails, it runs out
	case <-ctx.Done():
	}

	<-ctx.Done()
	h.extendLease(time.Time{})
}

// LeaseEnd returns until when the node is sure that its pods are its own, or the zero time if it is not sure now.
func (h *Heartbeat) LeaseEnd() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.up || !time.Now().Before(h.validUntil) {
		return time.Time{}
	}
	return h.validUntil
}

// DescribeWait says why the node is not sure of its lease, or returns "".
func (h *Heartbeat) DescribeWait() string {
	if !h.LeaseEnd().IsZero() {
		return ""
	}
	h.mu.Lock()
	defer h.mu.Unlock()

	switch {
	case h.lastErr != nil:
		return "it has no lease: " + h.lastErr.Error()
	case h.up:
		return "it has no lease: the store has yet to renew it"
	}
	return "it is catching up with the cluster"
}

// extendLease records how long the lease lives. The timer does not depend on any call to the store coming back.
func (h *Heartbeat) extendLease(until time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.expiry != nil {
		h.expiry.Stop()
	}
	h.validUntil = until
	if !until.IsZero() {
		h.expiry = time.AfterFunc(time.Until(until), h.cfg.LeaseChanged)
	}
}

func (h *Heartbeat) setUp(up bool, err error) {
	h.mu.Lock()
	h.up, h.lastErr = up, err
	h.mu.Unlock()
	h.cfg.LeaseChanged()
}

// runSession gets a lease, and renews it until that fails.
func (h *Heartbeat) runSession(parent context.Context) (err error) {
	ctx, end := context.WithCancelCause(parent)
	defer end(nil)

	defer func() {
		if parent.Err() == nil { // otherwise the node shuts down, and the lease still covers its pods
			h.setUp(false, err)
		}
	}()

	if err := h.cfg.Replica.WaitReady(ctx); err != nil {
		return err
	}

	if !h.prepared {
		if err := h.cfg.BeforeJoin(ctx); err != nil {
			return err
		}
		h.prepared = true
	}

	if h.behind { // with a lease the node would keep pods that it cannot run
		if err := h.cfg.WaitLocally(ctx, h.cfg.Replica.Revision()); err != nil {
			return err
		}
	}

	began := time.Now()
	s, err := h.cfg.Registry.Register(ctx, Registration{
		Addr:           h.cfg.Addr,
		RunsPods:       h.cfg.RunsPods,
		VXLAN:          h.cfg.VXLAN,
		Attributes:     h.cfg.Attributes(),
		InitialTaints:  h.cfg.InitialTaints,
		Rejoins:        h.Session() != 0,
		RunsImages:     h.cfg.RunsImages,
		RunsOnlyImages: h.cfg.RunsOnlyImages,
		RefusesImages:  h.cfg.RefusesImages,
		KnowsKeepFiles: true,

		RefusesLocalhost: h.cfg.RefusesLocalhost,
	})

	_, contradicts := errors.AsType[*clusterparts.FieldError](err)
	if contradicts || errors.Is(err, raftstore.ErrVersion) || errors.Is(err, raftstore.ErrRemoved) {
		h.cfg.Fatal(err)
	}
	if err != nil {
		return err
	}

	h.mu.Lock()
	h.session, h.endSession = s.Number, end
	h.mu.Unlock()

	h.extendLease(began.Add(s.Lease.Left))
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return h.renewLease(ctx, s.Lease) })

	g.Go(func() error {
		if err := h.joinCluster(ctx, s); err != nil {
			return err
		}
		g.Go(func() error { return h.followGossip(ctx) })
		return h.followAttributes(ctx)
	})

	return cmp.Or(g.Wait(), context.Cause(ctx))
}

// renewLease renews a lease until the store says that it has ended. A lease that the node is no longer sure of may
// well live on, as after an election, and a new session would add writes to the load that has made the renewal late.
func (h *Heartbeat) renewLease(ctx context.Context, lease raftstore.LeaseInfo) error {
	interval := lease.TTL / time.Duration(h.cfg.Renewals)
	age := lease.TTL - time.Until(h.leaseDeadline()) // a slow registration has used up that much
	for pause := interval - age; retry.Sleep(ctx, pause); pause = interval {
		began, deadline := time.Now(), h.leaseDeadline()
		left, err := h.cfg.Registry.Renew(ctx, lease.ID, deadline)
		if err != nil {
			return fmt.Errorf("cluster: renewing the node's lease: %w", err)
		}

		h.extendLease(began.Add(left))
		if !time.Now().Before(deadline) { // it had lived on, which the node could not know
			h.cfg.LeaseChanged()
		}
	}

	return nil
}

func (h *Heartbeat) leaseDeadline() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.validUntil
}

// joinCluster calls the node Up once it knows all that was decided while it was gone.
func (h *Heartbeat) joinCluster(ctx context.Context, s Session) error {
	if err := h.cfg.WaitLoaded(ctx, s.Revision); err != nil {
		return fmt.Errorf("cluster: loading the rows: %w", err)
	}

	// A data plane can be stuck for good, and the lease would then keep pods that cannot run. It works on meanwhile.
	catchUp, cancel := context.WithTimeout(ctx, h.cfg.Timings.Restart)
	defer cancel()

	err := h.cfg.WaitLocally(catchUp, s.Revision)
	h.behind = err != nil && ctx.Err() == nil
	if err != nil {
		return fmt.Errorf("cluster: catching up: %w", err)
	}

	h.cfg.CaughtUp(s)
	rev, err := h.cfg.Registry.SetUp(ctx, s.Number)
	if err != nil {
		return err
	}

	h.setUp(true, nil)
	if err := h.cfg.WaitLocally(ctx, rev); err != nil {
		return err
	}

	h.cfg.Ready()
	return nil
}

// Session returns the number of the latest, or 0.
func (h *Heartbeat) Session() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.session
}

// ObserveRow ends the session if the store says that it is over, as after somebody has deleted the lease's key.
func (h *Heartbeat) ObserveRow(s state.NodeStatus) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.endSession != nil && s.Session == h.session && !s.State.HasLease() {
		h.endSession(errSessionOver)
	}
}

// AnnounceAbsence ends the sessions, and moves the node to a long lease, of which Timings.Restart is left when the node
// closes.
func (h *Heartbeat) AnnounceAbsence(ctx context.Context) error {
	// The last nodes of a cluster to stop have no majority.
	ctx, cancel := context.WithTimeout(ctx, 2*h.cfg.Timings.Lease)
	defer cancel()

	h.stop()
	<-h.stopped

	began := time.Now()
	lease, err := h.cfg.Registry.SetAway(retry.HideDeadline(ctx), h.Session())
	if err == nil && lease.ID != 0 {
		h.extendLease(began.Add(lease.TTL))
		h.away <- lease
	}

	return err
}

// RemoveRow deletes the row of a node that has announced its absence.
func (h *Heartbeat) RemoveRow(ctx context.Context) error {
	return h.cfg.Registry.Remove(retry.HideDeadline(ctx), h.Session())
}
