package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
)

// keepRunning runs a loop until the node stops. Its failure is logged, and ends nothing.
func (w *wiring) keepRunning(name string, loop func(context.Context) error) {
	w.loops.Go(func() { w.repeatLoop(w.ctx, name, loop) })
}

func (w *wiring) repeatLoop(ctx context.Context, name string, loop func(context.Context) error) {
	retry.Forever(ctx, w.timings.Lease, loop, func(err error) {
		quiet := errors.Is(err, errQuietRetry) || errors.Is(err, clusterparts.ErrClosed) ||
			errors.Is(err, netpolicy.ErrUnknownNode)
		if !quiet && (w.Store == nil || w.Store.Err() == nil) {
			w.log.Warn("loop failed and is started again", "loop", name, "error", err)
		}
	})
}

// errQuietRetry marks the end of a loop that is no news.
var errQuietRetry = errors.New("cluster: trying again")

// closeAfter stops the node when the part that it cannot do without has stopped.
func (w *wiring) closeAfter(stopped <-chan struct{}, why func() error) {
	w.loops.Go(func() {
		select {
		case <-stopped:
			if !w.stoppingParts.Load() {
				w.stopForFault(fmt.Errorf("cluster: %w", why()))
			}
		case <-w.ctx.Done():
		}
	})
}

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
	switch {
	case w.ctx.Err() != nil:
		return context.Cause(w.ctx).Error()
	case w.KV == nil && !chans.IsClosed(w.ready):
		return fmt.Sprint("gossip has met no other node: ", w.Members.JoinError())
	case w.KV == nil:
		return ""
	}

	if w.worker != nil {
		if waiting := w.worker.uplink.DescribeWait(); waiting != "" && w.heartbeat.LeaseEnd().IsZero() {
			return waiting
		}
	} else if waiting := w.Store.Stats().Waiting; waiting != "" {
		if w.credentials != nil && w.credentials.DescribeWait() != "" {
			return w.credentials.DescribeWait()
		}
		if w.Members != nil && w.Members.JoinError() != nil {
			waiting += "; gossip: " + w.Members.JoinError().Error()
		}
		return "store: " + waiting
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
	if w.worker != nil && errors.Is(w.cause(), raftstore.ErrRemoved) {
		// Its pods run elsewhere, and no later Open would hear of that.
		w.closeErr = w.clearPods()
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

func (w *wiring) awaitMajority(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*w.timings.Lease)
	defer cancel()
	if w.worker != nil {
		return w.worker.uplink.WaitServer(ctx)
	}
	if _, err := w.Store.Get(ctx, w.Nodes.Prefix()+w.name); !errors.Is(err, raftstore.ErrNotFound) {
		return err
	}
	return nil
}

func (w *wiring) shutdown(ctx context.Context) error {
	if w.ctx.Err() != nil {
		return w.Close()
	}

	errs, err := w.stepAside(ctx)
	if err != nil {
		return errors.Join(err, w.Close())
	}

	w.stoppingParts.Store(true)
	if w.parts.Gossip != nil {
		errs = append(errs, w.Members.Shutdown(ctx))
	}
	if w.parts.Store != nil {
		errs = append(errs, w.Store.Shutdown(ctx))
	}

	return errors.Join(append(errs, w.Close())...)
}

// stepAside does what comes before the node's parts stop. err is set if the cluster has not heard of it.
func (w *wiring) stepAside(ctx context.Context) (errs []error, err error) {
	w.shuttingDown.Store(true)
	if w.KV == nil || w.parts.WatchOnly {
		return w.shutDownAddons(ctx), nil
	}

	if err = w.awaitMajority(ctx); err == nil { // or each addon would wait for a majority in its turn
		errs = w.shutDownAddons(ctx)
		err = w.heartbeat.AnnounceAbsence(ctx)
	}

	if err != nil {
		return nil, fmt.Errorf("cluster: announcing the shutdown: %w", err)
	}
	if w.agent != nil {
		errs = append(errs, w.agent.Shutdown(ctx))
	}
	if w.election != nil {
		w.election.Resign(ctx)
	}

	return errs, nil
}
