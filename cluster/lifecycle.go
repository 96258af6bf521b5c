package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/control/duty"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// keepRunning runs a loop until the node stops. Its failure is logged, and ends nothing.
func (w *wiring) keepRunning(name string, loop func(context.Context) error) {
	w.loops.Go(func() { w.repeatLoop(w.ctx, name, loop) })
}

func (w *wiring) repeatLoop(ctx context.Context, name string, loop func(context.Context) error) {
	retry.Forever(ctx, w.timings.Lease, loop, func(err error) {
		quiet := errors.Is(err, errQuietRetry) || duty.IsNodeStopping(err) || errors.Is(err, netpolicy.ErrUnknownNode)
		if !quiet && (w.Store == nil || w.Store.Err() == nil) {
			w.log.Warn("loop failed and is started again", "loop", name, "error", err)
		}
	})
}

// errQuietRetry marks the end of a loop that is no news.
var errQuietRetry = errors.New("cluster: trying again")

// stopForFault is Close for the node's own goroutines, which Close waits for.
func (w *wiring) stopForFault(fault error) {
	if w.ctx.Err() == nil {
		w.cancel(fault)
		go w.Close() //nolint:errcheck // the application's Close returns the same error
	}
}

// untilStopped returns a context that also ends when the node stops, with the reason as its cause.
func (w *wiring) untilStopped(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	stop := context.AfterFunc(w.ctx, func() { cancel(context.Cause(w.ctx)) })
	return ctx, func() { stop(); cancel(nil) }
}

func (w *wiring) cause() error { return context.Cause(w.ctx) }

func (w *wiring) waitReady(ctx context.Context) error {
	select {
	case <-w.ready:
		if w.ctx.Err() == nil {
			return nil
		}
	case <-w.ctx.Done():
	case <-ctx.Done():
		return fmt.Errorf("cluster: %s is not ready (%s): %w", w.cfg.Name, w.describeWait(), ctx.Err())
	}

	return context.Cause(w.ctx)
}

// describeWait says why the node does not serve now, or returns "".
func (w *wiring) describeWait() string {
	if w.ctx.Err() != nil {
		return context.Cause(w.ctx).Error()
	}

	if advice := w.addressAdvice.Load(); advice != nil && *advice != "" && !chans.IsClosed(w.ready) {
		return *advice
	}

	if waiting := w.role.explainWait(); waiting != "" || w.KV == nil {
		return waiting
	}

	if waiting := w.heartbeat.DescribeWait(); waiting != "" && !w.parts.WatchOnly {
		return waiting
	}

	if !chans.IsClosed(w.ready) {
		return "it is loading the cluster's state"
	}

	return ""
}

func (w *wiring) close() error {
	if w.closing.Swap(true) { // not a sync.Once: waiting for its mutex would stop the clock of a synctest bubble
		<-w.done
		return w.closeErr
	}

	w.cancel(fmt.Errorf("cluster: %w", clusterparts.ErrClosed))
	if w.agent != nil { // first, since the last thing that a pod does may need the parts
		w.agent.Close()
	}

	for _, closePart := range slices.Backward(w.closers) {
		w.closeErr = errors.Join(w.closeErr, closePart())
	}

	w.loops.Wait() // last: without a majority, only a closed store ends a leadership at once
	if v := w.caches.Load(); v != nil {
		v.Close()
	}

	if w.unlockDir != nil {
		w.closeErr = errors.Join(w.closeErr, w.unlockDir())
	}

	close(w.done)
	return w.closeErr
}

func (w *wiring) shutdown(ctx context.Context, intent stopIntent) error {
	// The lease would end while such a node waited for an answer. A vote is worth that, since an address may return.
	isCutOff := w.conditions.Has(conditions.AddressLost) && !(intent == mayNotReturn && w.role.hasSuccessor())
	if w.ctx.Err() != nil || isCutOff || w.isRefused.Load() {
		return w.Close()
	}

	stopErr := w.role.stopInOrder(ctx, intent)
	drainErr := w.drainAddonConnections(ctx) // last, since the steps before may wait long for the cluster
	return errors.Join(stopErr, drainErr, w.Close())
}

// stepAside stops the addons and the pods that cannot survive the node process, and tells the cluster that the node
// will be away. awaitCluster waits until the node can write. The steps that only wait for the cluster end with
// announcing, which is ctx or a child of it. If the cluster has not heard of it, stepAside returns err; otherwise errs
// has what else has failed.
func (w *wiring) stepAside(
	ctx, announcing context.Context, awaitCluster func(context.Context) error,
) (errs []error, err error) {
	w.shuttingDown.Store(true)

	limited, cancel := context.WithTimeout(announcing, 2*w.timings.Lease)
	err = awaitCluster(retry.HideDeadline(limited)) // first, or each addon would wait for a majority in its turn
	cancel()

	if err == nil {
		errs = w.shutDownAddons(ctx)
		err = w.heartbeat.AnnounceAbsence(announcing)
	}
	if err != nil {
		return errs, fmt.Errorf("cluster: announcing the shutdown: %w", err)
	}

	if w.agent != nil {
		errs = append(errs, w.agent.Shutdown(ctx))
	}

	return errs, nil
}
