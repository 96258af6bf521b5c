package nft

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func openOwner(t *testing.T, h *nstest.Host, cfg OwnerConfig) *Owner {
	t.Helper()
	cfg.Component, cfg.NetNS, cfg.Table = "test", h.Path(), "test"
	o, err := OpenOwner(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { o.Close() })
	return o
}

// Update undoes the changes of another program whichever way it learns of them, and reports only those as repairs.
func TestOwnerUpdate(t *testing.T) {
	h := newHost(t)
	o, other := openOwner(t, h, OwnerConfig{}), openConn(t, h, Config{})
	update := func(d *Delta, n int, repaired bool) {
		t.Helper()
		r, err := o.Update(t.Context(), d, func() *Plan { return samplePlan(n) })
		if err != nil || r.Repaired != repaired || r.Delta.Empty() || o.NeedsSync() {
			t.Fatalf("update to %d elements: %+v, %v", n, r, err)
		}
		expectTable(t, other, samplePlan(n))
	}

	growTo := func(n int) *Delta { return Diff(samplePlan(n-1), samplePlan(n)) }
	update(nil, 1, false)
	update(growTo(2), 2, false)

	mustSync(t, other, samplePlan(9)) // the kernel rejects the next delta
	update(growTo(3), 3, true)

	mustSync(t, other, samplePlan(2)) // it would accept the next delta
	if lines, err := o.Verify(t.Context(), samplePlan(3)); len(lines) != 1 || err != nil {
		t.Errorf("Verify: %q, %v", lines, err)
	}
	update(growTo(4), 4, true)

	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := o.Update(cancelled, growTo(5), nil); !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled: %v", err)
	}
	update(growTo(6), 6, false)
}

// A flushed table is restored long before the next verification is due.
func TestOwnerRestoresFlushedTable(t *testing.T) {
	h := newHost(t)
	o := openOwner(t, h, OwnerConfig{VerifyEvery: time.Hour})
	repaired := make(chan bool, 1)
	o.StartRepairLoop(func(ctx context.Context) error {
		r, err := o.Repair(ctx, samplePlan(1))
		repaired <- r.Repaired
		return err
	})

	select {
	case ok := <-repaired:
		if !ok {
			t.Error("it does not count as a repair")
		}
	case <-time.After(time.Minute):
		t.Fatal("the table was not restored")
	}

	expectTable(t, o.Conn, samplePlan(1))
}

func TestOwnerClose(t *testing.T) {
	h := newHost(t)
	other := openConn(t, h, Config{})
	mustSync(t, other, samplePlan(1))
	if err := openOwner(t, h, OwnerConfig{RemoveOnClose: true}).Abort(io.EOF); !errors.Is(err, io.EOF) {
		t.Errorf("Abort: %v", err)
	}

	for _, remove := range []bool{false, true} {
		o := openOwner(t, h, OwnerConfig{RemoveOnClose: remove, Conntrack: true})
		if _, err := OpenOwner(o.cfg); !errors.Is(err, ErrInUse) {
			t.Errorf("a second owner: %v", err)
		}

		closed := make(chan error)
		err := o.Do(t.Context(), func(ctx context.Context) error {
			go func() { closed <- o.Close() }()
			<-ctx.Done()
			return ctx.Err()
		})

		if closeErr := <-closed; closeErr != nil || !errors.Is(err, clusterparts.ErrClosed) || o.Err() == nil {
			t.Errorf("Close: %v; the call in progress: %v; Err: %v", closeErr, err, o.Err())
		}
		if missing, err := other.TableMissing(t.Context()); missing != remove || err != nil {
			t.Errorf("RemoveOnClose %v: missing %v, %v", remove, missing, err)
		}
	}
}

// After a cancelled change that the caller rolls back, the next change is sent as a delta.
func TestOwnerCancelledChangeNeedsNoSync(t *testing.T) {
	o := openOwner(t, newHost(t), OwnerConfig{RollsBackOnCancel: true})
	mustSync(t, o.Conn, samplePlan(1))
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()

	grow, want := Diff(samplePlan(1), samplePlan(2)), func() *Plan { return samplePlan(2) }
	for _, d := range []*Delta{grow, nil} {
		if _, err := o.Update(cancelled, d, want); !errors.Is(err, context.Canceled) || o.NeedsSync() {
			t.Errorf("cancelled: %v, NeedsSync %v", err, o.NeedsSync())
		}
	}

	if r, err := o.Update(t.Context(), grow, want); err != nil || r.Delta != grow {
		t.Errorf("the next change: %+v, %v", r, err)
	}

	expectTable(t, o.Conn, want())
}

// A loop takes a failure for the end of its work only if its context has ended, and would otherwise log an error.
func TestCloseCancelsCallsBeforeItRejectsNewOnes(t *testing.T) {
	h := newHost(t)
	for range 20 {
		o := openOwner(t, h, OwnerConfig{})
		ctx, end, err := o.BeginCall(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		go o.Close()
		for err == nil {
			err = o.Do(t.Context(), func(context.Context) error { return nil })
		}
		if ctx.Err() == nil {
			t.Errorf("a call has failed with %v, but an earlier one is not cancelled", err)
		}

		end()
		<-o.Done()
	}
}
