package nft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// OwnerConfig configures an Owner.
type OwnerConfig struct {
	Component string // the package that owns the table, for log lines and for the error after Close
	NetNS     string // as in Config
	Table     string

	Trial *Plan // if not nil, OpenOwner first checks it as TryPlan does

	Conntrack     bool // OpenOwner opens Owner.Conntrack
	RemoveOnClose bool // Close deletes the table
	// SyncByGeneration makes a full sync load a new generation instead of changing the table in place. It is for
	// tables in which one lookup leads to an interval set of several fields, and that have no epoch map.
	SyncByGeneration bool

	// RollsBackOnCancel says that the caller returns to its previous plan when a change is cancelled. The next change
	// then needs no full sync, which could outlast every deadline of a caller with a large table.
	RollsBackOnCancel bool

	VerifyEvery time.Duration // interval of the repair loop; 0: 5 minutes; negative: no repair loop
	Logger      *slog.Logger  // nil: no logging
}

// Validate reports each invalid field to addFault. The users' own Config types have fields of the same names.
func (c *OwnerConfig) Validate(addFault func(path, format string, args ...any)) {
	if !ValidTableName(c.Table) {
		addFault("Table", "%q: must be 1 to 100 letters, digits, '-' and '_'", c.Table)
	}
	if c.VerifyEvery > 0 && c.VerifyEvery < time.Second {
		addFault("VerifyEvery", "%v is below 1 s", c.VerifyEvery)
	}

	if c.NetNS != "" {
		if _, err := os.Stat(c.NetNS); err != nil {
			addFault("NetNS", "no network namespace: %v", err)
		}
	}
}

// Owner manages one table from open to close. It locks the table against other processes, applies changes, detects
// and repairs changes made by other programs, and removes or leaves the table at the end.
//
// Update, Verify, Repair and NeedsSync must not run concurrently: callers serialize them with Do or Lock, or with a
// lock of their own. All other methods are safe for concurrent use.
type Owner struct {
	Conn      *Conn
	Conntrack *conntrack.Conn // nil unless OwnerConfig.Conntrack is set
	Log       *slog.Logger    // never nil
	Revision  watch.Revision  // of the user's input; the user sets it, and Close fails its waiters

	cfg       OwnerConfig
	errClosed error
	lifetime  context.Context // cancelled by Close
	cancel    context.CancelCauseFunc
	done      chan struct{}
	calls     sync.WaitGroup // calls in progress, and the repair loop
	host      hostWatch

	lock      chan struct{} // full while locked
	needsSync bool          // the kernel's table is unknown, so no delta applies to it
	drifted   bool          // another program changed the table, and it is not repaired yet

	mu      sync.Mutex
	closed  bool
	closers []io.Closer
	cancels map[context.Context]context.CancelCauseFunc // of the calls in progress
}

// OpenOwner locks the table and changes nothing in it. The error matches ErrInUse if another Owner has the table; see
// [Error] for the others.
func OpenOwner(cfg OwnerConfig) (*Owner, error) {
	if cfg.Trial == nil {
		return openWithoutTrial(cfg)
	}

	trial, err := openForTrial(cfg.NetNS)
	if err != nil {
		return nil, err
	}

	var o *Owner
	if err = trial.tryPlan(cfg.Trial); err == nil {
		o, err = openWithoutTrial(cfg)
	}

	if err != nil {
		trial.Close()
		return nil, err
	}

	o.AddCloser(trial) // closing it now would wait some 15 ms for the kernel to free the trial's table
	return o, nil
}

func openWithoutTrial(cfg OwnerConfig) (*Owner, error) {
	cfg.Trial = nil // not kept in memory
	conn, err := Open(Config{NetNS: cfg.NetNS, Table: cfg.Table, Exclusive: true})
	if err != nil {
		return nil, err
	}

	o := &Owner{
		Conn:      conn,
		Log:       cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		cfg:       cfg,
		errClosed: fmt.Errorf("%s: %w", cfg.Component, clusterparts.ErrClosed),
		done:      make(chan struct{}),
		lock:      make(chan struct{}, 1),
		cancels:   map[context.Context]context.CancelCauseFunc{},
	}

	o.lifetime, o.cancel = context.WithCancelCause(context.Background())
	if cfg.Conntrack {
		o.Conntrack, err = conntrack.Open(conntrack.Config{NetNS: cfg.NetNS})
		if err != nil {
			return nil, o.Abort(err)
		}
		o.AddCloser(o.Conntrack)
	}

	return o, nil
}

// AddCloser registers a resource that Close and Abort close, in reverse order and before they unlock the table.
func (o *Owner) AddCloser(c io.Closer) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.closers = append(o.closers, c)
}

// Abort is Close for a user whose own Open fails: it never deletes the table. It returns cause, joined with any error
// from closing.
func (o *Owner) Abort(cause error) error { return errors.Join(cause, o.releaseTable(false)) }

// Close cancels the calls in progress and the repair loop, waits for them, deletes the table if so configured, and
// unlocks it. Later calls wait for the first and return nil.
func (o *Owner) Close() error { return o.releaseTable(o.cfg.RemoveOnClose) }

func (o *Owner) releaseTable(remove bool) error {
	o.mu.Lock()
	wasClosed, closers := o.closed, o.closers
	o.closed = true

	// Under the lock, so that a call whose nested call is rejected finds its own context cancelled.
	o.cancel(o.errClosed)
	for _, cancel := range o.cancels {
		cancel(o.errClosed)
	}
	o.mu.Unlock()

	if wasClosed {
		<-o.done
		return nil
	}
	defer close(o.done)

	o.Revision.Close(o.errClosed)
	o.calls.Wait()

	var errs []error
	if remove {
		errs = append(errs, o.Conn.DeleteTable(context.Background()))
	}

	for _, c := range slices.Backward(closers) {
		errs = append(errs, c.Close())
	}

	if err := errors.Join(append(errs, o.Conn.Close())...); err != nil {
		return fmt.Errorf("%s: closing: %w", o.cfg.Component, err)
	}

	return nil
}

// Done is closed when Close has finished.
func (o *Owner) Done() <-chan struct{} { return o.done }

// Err returns nil until Done is closed, and then an error that matches clusterparts.ErrClosed.
func (o *Owner) Err() error {
	select {
	case <-o.done:
		return o.errClosed
	default:
		return nil
	}
}

// BeginCall registers a call that Close waits for, until end is called. Close also cancels the returned context.
func (o *Owner) BeginCall(ctx context.Context) (_ context.Context, end func(), err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return nil, nil, o.errClosed
	}

	o.calls.Add(1)
	ctx, cancel := context.WithCancelCause(ctx)
	o.cancels[ctx] = cancel
	return ctx, func() { o.endCall(ctx) }, nil
}

func (o *Owner) endCall(ctx context.Context) {
	o.mu.Lock()
	defer o.mu.Unlock()

	o.cancels[ctx](nil)
	delete(o.cancels, ctx)
	o.calls.Done()
}

// Lock acquires the lock that serializes changes to the table, unless ctx ends first.
func (o *Owner) Lock(ctx context.Context) error {
	select {
	case o.lock <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Unlock releases the lock.
func (o *Owner) Unlock() { <-o.lock }

// Do runs f as a registered call, with the lock held. If f fails after its context ended, Do returns the cause.
func (o *Owner) Do(ctx context.Context, f func(context.Context) error) error {
	ctx, end, err := o.BeginCall(ctx)
	if err != nil {
		return err
	}
	defer end()

	if err := o.Lock(ctx); err != nil {
		return err
	}
	defer o.Unlock()

	if err := f(ctx); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}

	return nil
}
