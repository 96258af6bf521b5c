package api

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// A client counts on a sandbox that it has put aside to be there later. So such a sandbox is saved at its expiry until
// a request has seen it run again: see confirmStart. No start that fails or is abandoned costs its files.

// wake makes a sandbox run, whatever has stopped it, for ttl seconds or until the end of its life. One that runs keeps
// a later expiry.
func (b sandbox) wake(ctx context.Context, ttl int64) (sandbox, error) {
	if b.state() == statePaused || b.state() == stateRunning && b.cappedExpiry(ttl).After(b.pod.Expires) {
		err := b.prolongAndResume(ctx, ttl)
		if err != nil && !errors.As(err, new(*stateError)) {
			return sandbox{}, err
		}

		// It may just have expired, and go to sleep.
		now, readErr := b.reread(ctx)
		if readErr != nil {
			return sandbox{}, readErr
		}
		if err != nil && now.state() == b.state() {
			return sandbox{}, err
		}
		b = now
	}

	return b.start(ctx, ttl)
}

func (b sandbox) prolongAndResume(ctx context.Context, ttl int64) error {
	_, err := b.update(ctx, func(tx *raftstore.Tx, now *sandbox) error {
		return now.putExpiryTx(tx, now.cappedExpiry(ttl))
	})
	if err != nil || b.state() != statePaused {
		return err
	}

	return b.resume(ctx)
}

// start runs a sandbox again that has ended or sleeps, and waits for it. It leaves one alone that has processes. It
// refuses one whose files are lost, since its client would go on as if they were there.
func (b sandbox) start(ctx context.Context, ttl int64) (sandbox, error) {
	if b.hasLostFiles() {
		return sandbox{}, &stateError{b.status()}
	}
	return b.startWithWhatIsLeft(ctx, ttl)
}

func (b sandbox) startWithWhatIsLeft(ctx context.Context, ttl int64) (sandbox, error) {
	if err := checkTTL(ttl, maxLife); err != nil {
		return sandbox{}, err
	}

	switch b.state() {
	case stateUnreachable:
		return sandbox{}, &stateError{b.status()}
	case stateEnded, stateSaving, stateAsleep:
		if err := b.restartPod(ctx, ttl); err != nil {
			return sandbox{}, b.explain(ctx, err)
		}
	}

	b, err := b.awaitStart(ctx)
	if err != nil {
		return sandbox{}, err
	}

	return b.confirmStart(ctx, ttl)
}

func (b sandbox) restartPod(ctx context.Context, ttl int64) error {
	if !b.pod.KeepFiles {
		return errOldKind
	}

	if err := b.ping(ctx); err != nil {
		return err
	}
	if b.state() != stateEnded {
		if err := b.saveAtExpiry(ctx); err != nil {
			return err
		}
	}

	ctx, cancel := outlastClient(ctx) // so that the record follows the pod
	defer cancel()

	pods := b.owner.node.Pods
	_, err := pods.Restart(ctx, b.PodKey, fromNow(ttl))
	if errors.Is(err, raftstore.ErrConflict) { // its node is drained, so it goes to another by way of the registry
		if _, err := b.sleep(ctx); err != nil {
			return err
		}
		_, err = pods.Restart(ctx, b.PodKey, fromNow(ttl))
	}
	if err != nil {
		return err
	}

	_, err = b.update(ctx, func(_ *raftstore.Tx, now *sandbox) error {
		now.Started, now.Expires = time.Now(), now.pod.Expires
		return nil
	})

	return err
}

// confirmStart undoes saveAtExpiry. The time that the start has taken does not count against the TTL.
func (b sandbox) confirmStart(ctx context.Context, ttl int64) (sandbox, error) {
	if !b.needsConfirmation() {
		return b, nil
	}

	_, err := b.update(ctx, func(tx *raftstore.Tx, now *sandbox) error {
		if !now.needsConfirmation() {
			return nil
		}

		now.pod.SaveAtExpiry = false
		if expires := now.cappedExpiry(ttl); expires.After(now.pod.Expires) {
			now.pod.Expires = expires
		}

		return now.putExpiryTx(tx, now.pod.Expires)
	})
	if err != nil {
		return sandbox{}, err
	}

	return b.reread(ctx)
}

// needsConfirmation leaves out a sandbox whose TTL was cut short, since its client expects a later end. So may the
// client of one that has run on since a restore.
func (b sandbox) needsConfirmation() bool {
	mayEndEarly := b.pod.Expires.Equal(b.endOfLife()) || b.pod.Status.Restored != 0
	return b.state() == stateRunning && b.pod.SaveAtExpiry && !b.Spec.Sleep && !mayEndEarly
}

// awaitStart gives up early on a start that fails, unlike Pods.Wait. The cluster keeps trying.
func (b sandbox) awaitStart(ctx context.Context) (sandbox, error) {
	began := time.Now()
	var troubled time.Time

	for delay := 2 * time.Millisecond; ; delay = min(delay*3/2, 200*time.Millisecond) {
		now, err := b.reread(ctx)
		if err != nil {
			return sandbox{}, err
		}

		status := now.status()
		if status.State != stateStarting {
			return now, now.require(withProcesses...)
		}

		fails := isFailure(status.Reason)
		if fails && troubled.IsZero() {
			troubled = time.Now()
		}
		if fails && time.Since(troubled) > troublePatience || time.Since(began) > patience {
			return sandbox{}, fmt.Errorf("%w: %w", errLate, &stateError{status})
		}

		time.Sleep(delay) // reread notices the end of ctx
	}
}

// isFailure judges the cause for which a pod has not started. The cluster soon overcomes the listed ones.
func isFailure(cause string) bool {
	return !slices.Contains([]string{"", "Waiting", "NodeNotReady", "Evicted"}, cause)
}
