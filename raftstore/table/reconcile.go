package table

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ReconcileConfig configures Reconcile. The zero value is valid.
type ReconcileConfig struct {
	// Workers is how many keys are processed concurrently: 1 to 1,024, default 1.
	Workers int
	// MinBackoff is the wait after a key's first failure, doubled by each further failure until a call succeeds: at
	// least 1 ms, default 100 ms.
	MinBackoff time.Duration
	// MaxBackoff is the longest such wait: at least MinBackoff, at most 24 h, default 1 min. Every wait is shortened by
	// up to a half at random, so that keys that failed together do not come back together.
	MaxBackoff time.Duration
	// Resync repeats the call for each row this long after its last success, even if the row is unchanged, to catch
	// external changes. The interval is shortened by up to a tenth at random. At least 1 s; default 0: never.
	Resync time.Duration
	// Rate limits the calls per second across all keys, with a burst of one second's calls. Default 0: no limit.
	Rate int
	// Held, if set, ties Reconcile to a lock or a leadership ([raftstore.Store.Lead]). Calls begin once the cache has
	// all fenced writes of earlier holders, and stop when the lock is lost. The function must still fence its own
	// writes with raftstore.If(Held.Fence()).
	Held *raftstore.Held
	// Also lists additional event sources; see [Mapped]. Each function runs until ctx ends and calls due to queue a
	// key, which need not have a row. If such a function returns early or panics, Reconcile returns its error.
	Also []func(ctx context.Context, due func(key string)) error
	// Logger gets a warning for each failure. Default: none.
	Logger *slog.Logger
}

func (c *ReconcileConfig) setDefaults() error {
	if c.Workers == 0 {
		c.Workers = 1
	}
	if c.MinBackoff == 0 {
		c.MinBackoff = 100 * time.Millisecond
	}
	if c.MaxBackoff == 0 {
		c.MaxBackoff = max(time.Minute, c.MinBackoff)
	}

	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}

	errs := validation.FieldErrors{Object: "table.ReconcileConfig"}
	if c.Workers < 1 || c.Workers > 1024 {
		errs.Addf("Workers", "is %d; must be 1 to 1024", c.Workers)
	}
	if c.MinBackoff < time.Millisecond {
		errs.Addf("MinBackoff", "is %v; must be at least 1ms", c.MinBackoff)
	}
	if c.MaxBackoff < c.MinBackoff || c.MaxBackoff > 24*time.Hour {
		errs.Addf("MaxBackoff", "is %v; must be at least MinBackoff, %v, at most 24h", c.MaxBackoff, c.MinBackoff)
	}

	if c.Resync != 0 && c.Resync < time.Second {
		errs.Addf("Resync", "is %v; must be 0, or at least 1s", c.Resync)
	}
	if c.Rate < 0 || c.Rate > 1_000_000 {
		errs.Addf("Rate", "is %d; must be 0 to 1,000,000", c.Rate)
	}

	for i, f := range c.Also {
		if f == nil {
			errs.Add(fmt.Sprintf("Also[%d]", i), "is nil")
		}
	}

	return errs.Err()
}

// Reconcile calls f for every key in the cache, and again whenever a key changes or is deleted, so that f can bring
// external state in line with the row. f reads the row from the cache, where it may already be newer or deleted.
//
// Calls for one key never overlap; changes during a call cause one more call. If f returns an error or panics, the call
// is retried with exponential backoff, or after MinBackoff if the key changes. If f returns a positive duration, f is
// called again after that time, or earlier if the key changes. f's ctx is cancelled when Reconcile stops.
//
// A deletion is missed if no Reconcile is running at the time. If that matters, mark the row for deletion and let f
// delete it after cleaning up.
//
// Reconcile returns nil when ctx ends. Otherwise Reconcile returns the cache's error, Held.Err (nil after Release), or
// the error of a function in Also. Reconcile waits for running calls and drops queued keys.
func Reconcile[T any](
	ctx context.Context,
	c *Cache[T],
	f func(ctx context.Context, key string) (after time.Duration, err error),
	cfg ReconcileConfig,
) error {
	if err := cfg.setDefaults(); err != nil {
		return err
	}
	if f == nil {
		return &clusterparts.FieldError{Object: "table.Reconcile", Path: "f", Reason: "is nil"}
	}
	return c.core.reconcile(ctx, f, cfg)
}

func (c *cacheCore) reconcile(
	ctx context.Context, f func(context.Context, string) (time.Duration, error), cfg ReconcileConfig,
) error {
	run, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)

	if cfg.Held != nil {
		wg.Go(func() {
			select {
			case <-cfg.Held.Done():
				cancel(stopCause{cfg.Held.Err()})
			case <-run.Done():
			}
		})

		if err := c.waitRevision(run, cfg.Held.Since()); err != nil {
			return reconcileResult(ctx, run, err)
		}
	}

	q := newWorkQueue(cfg)
	due := func(key string) { q.markChanged(key, time.Now()) }
	for _, also := range cfg.Also {
		wg.Go(func() {
			err := retry.CatchPanic(func() error { return also(run, due) })
			if err == nil {
				err = clusterparts.ErrWatchEnded
			}
			cancel(stopCause{err}) // no effect if run has already ended
		})
	}

	work := make(chan string)
	for range cfg.Workers {
		wg.Go(func() {
			for {
				select {
				case key := <-work:
					after, err := callReconciler(run, f, key)
					if err != nil && run.Err() == nil {
						cfg.Logger.Warn("reconciling failed", "key", key, "error", err)
					}
					_, exists := c.get(key)
					q.finishKey(key, after, err, exists, time.Now())
				case <-run.Done():
					return
				}
			}
		})
	}

	wg.Go(func() { q.dispatchKeys(run, work) })
	for ev, err := range c.feed.Watch(run) {
		if err != nil {
			return reconcileResult(ctx, run, err)
		}
		if ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete {
			due(ev.Key)
		}
	}

	return clusterparts.ErrWatchEnded
}

// stopCause is the cause when Reconcile stops before its ctx ends.
type stopCause struct{ err error }

func (o stopCause) Error() string {
	if o.err == nil {
		return "table: no longer held"
	}
	return o.err.Error()
}

func (o stopCause) Unwrap() error { return o.err }

// reconcileResult returns Reconcile's result after a wait on the cache failed with err.
func reconcileResult(ctx, run context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	if o := (stopCause{}); errors.As(context.Cause(run), &o) {
		return o.err
	}
	return err
}

// callReconciler calls f and converts a panic into an error.
func callReconciler(
	ctx context.Context, f func(context.Context, string) (time.Duration, error), key string,
) (after time.Duration, err error) {
	if panicked := retry.CatchPanic(func() error { after, err = f(ctx, key); return nil }); panicked != nil {
		return 0, fmt.Errorf("table: %w", panicked)
	}
	return after, err
}

// Mapped turns a watch of other objects into a source for [ReconcileConfig.Also]. keys maps an object to the keys that
// it affects, and must depend only on its arguments. When an object changes or is deleted, the keys of its previous
// value are queued too.
//
//go:noinline
func Mapped[U any](
	watch clusterparts.Watch[U], keys func(key string, value U) []string,
) func(context.Context, func(string)) error {
	return func(ctx context.Context, due func(string)) error {
		m := keyMapping{due: due, had: map[string][]string{}}
		for ev, err := range watch(ctx) {
			if err != nil {
				return err
			}
			var now []string
			if ev.Op == clusterparts.Put {
				now = keys(ev.Key, ev.Value)
			}
			m.apply(ev.Op, ev.Key, now)
		}

		return clusterparts.ErrWatchEnded
	}
}

// keyMapping is the state of one run of a [Mapped] source.
type keyMapping struct {
	due  func(key string)
	had  map[string][]string // by the key of the watched object
	seen map[string]bool     // in a new snapshot
}

// apply takes an event, and for a Put the keys that its value maps to.
func (m *keyMapping) apply(op clusterparts.Op, key string, now []string) {
	switch op {
	case clusterparts.Put:
		m.change(key, now)
		if m.seen != nil {
			m.seen[key] = true
		}
	case clusterparts.Delete:
		m.change(key, nil)
	case clusterparts.Reset:
		m.seen = map[string]bool{}
	case clusterparts.Synced:
		for key := range m.had {
			if m.seen != nil && !m.seen[key] {
				m.change(key, nil)
			}
		}
		m.seen = nil
	}
}

func (m *keyMapping) change(key string, now []string) {
	for _, k := range m.had[key] {
		if !slices.Contains(now, k) {
			m.due(k)
		}
	}

	for _, k := range now {
		m.due(k)
	}

	delete(m.had, key)
	if len(now) > 0 {
		m.had[key] = slices.Clone(now)
	}
}
