package nft

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/clusterparts/clusterparts"
)

// Result describes a successful Update or Repair.
type Result struct {
	Delta    *Delta // what was changed in the kernel; it may be empty
	Repaired bool   // changes by another program were undone, and the Owner has logged that
}

// NeedsSync reports whether the next Update ignores its delta, because a change failed or Verify found drift.
func (o *Owner) NeedsSync() bool { return o.needsSync }

// Update makes the table equal to the plan that want returns. d is the difference from the plan of the last successful
// call; normally only d is sent, and want is not called.
//
// Update does a full sync, which reads the table and changes what differs, if d is nil, if NeedsSync is true, or if
// the kernel rejects d because another program has changed the table.
func (o *Owner) Update(ctx context.Context, d *Delta, want func() *Plan) (Result, error) {
	var rejected error
	if d != nil && !o.needsSync {
		rejected = o.Conn.Apply(ctx, d, want)
		if rejected == nil {
			return Result{Delta: d}, nil
		}
		o.recordFailure(ctx)
		if ctx.Err() != nil || errors.Is(rejected, os.ErrPermission) {
			return Result{}, rejected
		}
	}

	d, err := o.syncTable(ctx, want())
	if err != nil {
		return Result{}, err
	}

	return o.finishSync(d, o.drifted || rejected != nil, rejected), nil
}

// Repair does a full sync to want, the plan that should be in force already. Any difference counts as drift.
func (o *Owner) Repair(ctx context.Context, want *Plan) (Result, error) {
	d, err := o.syncTable(ctx, want)
	if err != nil {
		return Result{}, err
	}
	return o.finishSync(d, !d.Empty(), nil), nil
}

func (o *Owner) syncTable(ctx context.Context, want *Plan) (*Delta, error) {
	d, err := o.Conn.syncToPlan(ctx, want, o.cfg.SyncByGeneration)
	if err != nil {
		o.recordFailure(ctx)
		return nil, err
	}
	o.needsSync = false
	return d, nil
}

// recordFailure makes the next Update a full sync, unless the caller's plan is known to match the kernel still.
func (o *Owner) recordFailure(ctx context.Context) {
	if ctx.Err() == nil || !o.cfg.RollsBackOnCancel {
		o.needsSync = true
	}
}

// finishSync clears the record of drift, and logs a repair.
func (o *Owner) finishSync(d *Delta, repaired bool, rejected error) Result {
	o.drifted = false
	if repaired && o.Log.Enabled(o.lifetime, slog.LevelWarn) { // printing a large delta is expensive
		attrs := []any{"by", o.cfg.Component, "table", o.cfg.Table}
		if lines := d.Lines(); len(lines) > 0 {
			attrs = append(attrs, "changes", len(lines), "first", lines[0])
		}
		if rejected != nil {
			attrs = append(attrs, "error", rejected)
		}
		o.Log.Warn("nftables table was changed by another program, and has been repaired", attrs...)
	}

	return Result{Delta: d, Repaired: repaired}
}

// Verify returns the differences between the kernel's table and want, as sorted lines of a Delta. It changes nothing
// in the kernel. If there are any, the next Update is a full sync and counts as a repair.
func (o *Owner) Verify(ctx context.Context, want *Plan) ([]string, error) {
	have, err := o.Conn.Read(ctx)
	if err != nil {
		return nil, err
	}
	lines := Diff(have, want).Lines()
	if len(lines) > 0 {
		o.needsSync, o.drifted = true, true
	}
	return lines, nil
}

const (
	defaultVerifyEvery = 5 * time.Minute

	// presenceCheckEvery is how often the repair loop checks that the table exists. Every restart of nftables.service
	// runs "nft flush ruleset", which deletes it.
	presenceCheckEvery = time.Second
)

// StartRepairLoop calls repair every OwnerConfig.VerifyEvery, and every second while the table is missing, until
// Close. It logs the errors. repair is called without the lock: it takes its lock and calls Repair.
func (o *Owner) StartRepairLoop(repair func(context.Context) error) {
	if o.cfg.VerifyEvery < 0 {
		return
	}

	conn, ctx := o.Conn, o.lifetime
	o.calls.Go(func() {
		verify := time.NewTicker(cmp.Or(o.cfg.VerifyEvery, defaultVerifyEvery))
		presence := time.NewTicker(presenceCheckEvery)
		defer verify.Stop()
		defer presence.Stop()

		for {
			select {
			case <-verify.C:
			case <-presence.C:
				if missing, err := conn.TableMissing(ctx); !missing || err != nil {
					continue
				}
			case <-ctx.Done():
				return
			}

			if err := repair(ctx); err != nil && ctx.Err() == nil && !errors.Is(err, clusterparts.ErrClosed) {
				o.Log.Error("nftables table could not be verified",
					"by", o.cfg.Component, "table", o.cfg.Table, "error", err)
			}
		}
	})
}
