package mover

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const (
	// maxCopying limits the transfers in the phase Copying. The later phases never queue behind those, since their
	// pods are stopped.
	maxCopying = 4
	maxRunning = 64
	recheck    = time.Second
	keepEnded  = time.Hour
)

// controller carries out the transfers during one term. It keeps nothing that the next leader would need.
type controller struct {
	server
	env     *workload.Env
	copying chan struct{}
}

func (s server) runTransfers(ctx context.Context, env *workload.Env) error {
	cache, err := table.OpenCache(ctx, s.records())
	if err != nil {
		return fmt.Errorf("mover: reading the transfers: %w", err)
	}
	defer cache.Close()

	c := &controller{server: s, env: env, copying: make(chan struct{}, maxCopying)}
	return table.Reconcile(ctx, cache, c.reconcile, table.ReconcileConfig{
		Held:       env.Held,
		Workers:    maxRunning,
		MinBackoff: recheck,
		MaxBackoff: 10 * recheck,
		Logger:     env.Logger,
	})
}

// presence is what a transfer makes of a node's row.
type presence int

const (
	gone presence = iota
	down
	up
)

// situation has all that a transfer's next step depends on, beside its phase. A step ends when that changes.
type situation struct {
	from, to    presence
	isCancelled bool
	isDraining  bool // the target
	isIntact    bool // all claims are still where the transfer has found them
}

// run is a transfer during one step.
type run struct {
	*controller
	record
	situation
}

func (c *controller) readRun(ctx context.Context, id string) (*run, error) {
	r := &run{controller: c}
	_, err := c.Store.Update(ctx, func(tx *raftstore.Tx) error {
		row, err := c.records().GetTx(tx, id)
		r.record, r.situation = row.Value, c.observeTx(tx, row.Value)
		return err
	})
	return r, err
}

func (c *controller) observeTx(tx *raftstore.Tx, r record) situation {
	now := situation{isCancelled: r.Cancelled, isIntact: true}
	now.from, _ = c.observeNodeTx(tx, r.From)
	now.to, now.isDraining = c.observeNodeTx(tx, r.To)

	for _, p := range r.Parts {
		now.isIntact = now.isIntact && p.isOnTx(tx, r.From)
	}

	return now
}

func (c *controller) observeNodeTx(tx *raftstore.Tx, name string) (_ presence, isDraining bool) {
	row, err := c.Nodes.GetTx(tx, name)
	switch {
	case errors.Is(err, raftstore.ErrNotFound):
		return gone, false
	case row.Value.Status.State != cluster.Up:
		return down, row.Value.IsDraining()
	}

	return up, row.Value.IsDraining()
}

// waitError says what a transfer waits for, when that is no fault of a step.
type waitError string

func (e waitError) Error() string { return string(e) }

func waitForNode(name string) error {
	return waitError("it waits for node " + name + ", which is not up")
}

func (c *controller) reconcile(ctx context.Context, id string) (time.Duration, error) {
	for {
		r, err := c.readRun(ctx, id)
		if errors.Is(err, raftstore.ErrNotFound) {
			return 0, nil
		}
		if err != nil {
			return 0, fmt.Errorf("reading transfer %s: %w", id, err)
		}

		if r.HasEnded() {
			return r.expire(ctx)
		}

		err = r.stepUnlessOvertaken(ctx)
		if reported, isReported := errors.AsType[*failure](err); isReported && !errors.Is(reported, errTryAgain) {
			err = r.fail(ctx, err)
		}
		if err != nil {
			return r.explainDelay(ctx, err)
		}
	}
}

func (r *run) expire(ctx context.Context) (time.Duration, error) {
	if left := keepEnded - time.Since(r.Ended); left > 0 {
		return left, nil
	}

	_, err := r.records().Delete(ctx, r.ID, r.env.Fenced())
	return 0, err
}

func (r *run) explainDelay(ctx context.Context, reason error) (time.Duration, error) {
	if ctx.Err() != nil {
		return 0, reason
	}

	var err error
	if message := shorten(reason.Error()); message != r.Message {
		err = r.update(ctx, func(_ *raftstore.Tx, stored *record) error {
			stored.Message = message
			return nil
		})
	}

	if errors.As(reason, new(waitError)) {
		return recheck, err
	}

	return 0, fmt.Errorf("transfer of %s: %w", r.Claims[0], reason)
}

// update changes the transfer's row and the run's copy of it, as long as this node leads.
func (r *run) update(ctx context.Context, change func(*raftstore.Tx, *record) error) error {
	var changed record
	_, err := r.Store.Update(ctx, func(tx *raftstore.Tx) error {
		return r.records().UpdateTx(tx, r.ID, func(stored *record) error {
			// A write whose result was not known may have been applied since the run has read the row.
			if stored.Phase != r.Phase || stored.Discard != r.Discard || stored.IsReturning != r.IsReturning {
				return waitError("it has gone on meanwhile")
			}

			err := change(tx, stored)
			changed = *stored
			return err
		})
	}, r.env.Fenced())

	if err == nil {
		r.record = changed
	}

	return err
}

// stepUnlessOvertaken returns nil also if the situation has changed during the step, so that the next one follows.
func (r *run) stepUnlessOvertaken(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	stepping, cancel := context.WithCancel(ctx)
	defer cancel()

	id, before := r.ID, r.situation
	wg.Go(func() {
		for retry.Sleep(stepping, recheck) {
			if now, err := r.readRun(stepping, id); err == nil && now.situation != before {
				cancel()
			}
		}
	})

	err := r.step(stepping)
	if ctx.Err() == nil && stepping.Err() != nil {
		return nil
	}

	return err
}
