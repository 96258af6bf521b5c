package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// maxLife bounds how long a sandbox can hold up the drain of its node. It counts from the sandbox's last start.
	maxLife = 24 * time.Hour
	// patience bounds a wait for the cluster, such as for a pod to start.
	patience = 2 * time.Minute
	// troublePatience bounds that wait once something has failed.
	troublePatience = 5 * time.Second
)

// compat: v0.4.0
var errOldKind = fmt.Errorf("a sandbox of v0.4.0 can neither sleep nor start again: %w", errors.ErrUnsupported)

func checkTTL(seconds int64, left time.Duration) error {
	if most := int64(left.Seconds()); seconds < 1 || seconds > most {
		return invalid("ttl", "is %d; must be from 1 to %d seconds", seconds, most)
	}
	return nil
}

func fromNow(seconds int64) time.Time {
	return time.Now().Add(time.Duration(seconds) * time.Second).UTC()
}

// setExpiry also works while the node is silent, so that a client can go on waiting for its files.
func (b sandbox) setExpiry(ctx context.Context, ttl int64) (sandbox, error) {
	expires := fromNow(ttl)
	_, err := b.update(ctx, func(tx *raftstore.Tx, now *sandbox) error {
		if now.pod.Saved() || now.pod.Status.Stop == workload.Save {
			return &stateError{now.status()}
		}
		if err := checkTTL(ttl, maxLife-time.Since(cmp.Or(now.Started, now.Created))); err != nil {
			return err
		}

		now.Expires, now.pod.Expires = expires, expires
		return now.putPodTx(tx)
	})

	b.Expires, b.pod.Expires = expires, expires
	return b, err
}

func (b sandbox) putPodTx(tx *raftstore.Tx) error {
	return b.owner.node.Pods.PutTx(tx, b.PodKey, b.pod)
}

// sleepAtExpiry chooses whether the sandbox is saved or deleted at its expiry.
func (b sandbox) sleepAtExpiry(ctx context.Context, sleeps bool) error {
	if sleeps && !b.pod.KeepFiles {
		return errOldKind
	}

	_, err := b.update(ctx, func(tx *raftstore.Tx, now *sandbox) error {
		now.pod.SaveAtExpiry = sleeps
		return now.putPodTx(tx)
	})

	return err
}

func (b sandbox) pause(ctx context.Context) error {
	return b.askNode(ctx, b.owner.node.Pods.Pause, withProcesses...)
}

func (b sandbox) resume(ctx context.Context) error {
	return b.askNode(ctx, b.owner.node.Pods.Resume, withProcesses...)
}

// sleep ends the processes, saves the files, and frees the node.
func (b sandbox) sleep(ctx context.Context) (sandbox, error) {
	if !b.pod.KeepFiles {
		return sandbox{}, errOldKind
	}

	err := b.askNode(ctx, b.owner.node.Pods.Save, stateRunning, statePaused, stateEnded, stateSaving, stateAsleep)
	now, readErr := b.reread(ctx)
	if readErr != nil {
		return sandbox{}, readErr
	}
	if err != nil && now.state() == stateSaving { // the status says what holds it up
		return sandbox{}, &stateError{now.status()}
	}

	return now, err
}

// askNode makes a call that leaves a request in the pod's row, and waits until the node has carried it out.
func (b sandbox) askNode(ctx context.Context, call func(context.Context, string) error, states ...string) error {
	if err := b.require(states...); err != nil {
		return err
	}

	if err := b.ping(ctx); err != nil {
		return err
	}

	bounded, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	return b.explain(ctx, call(bounded, b.PodKey))
}

// ping comes before a write that waits for the node. A node that has just fallen silent would keep the client waiting,
// and act on the write much later.
func (b sandbox) ping(ctx context.Context) error {
	if _, err := b.session.Commands(ctx); errors.Is(err, io.ErrUnexpectedEOF) {
		return b.explain(ctx, err)
	}
	return nil
}

// start runs a sandbox again that has ended or sleeps, and waits for it. It leaves one alone that has processes. It
// refuses one whose files are lost, since its client would go on as if they were there.
func (b sandbox) start(ctx context.Context, ttl int64) (sandbox, error) {
	if status := b.status(); status.Reason == "FilesLost" {
		return sandbox{}, &stateError{status}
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

	return b.awaitStart(ctx)
}

func (b sandbox) restartPod(ctx context.Context, ttl int64) error {
	if !b.pod.KeepFiles {
		return errOldKind
	}

	// The record follows the pod also if the client has gone.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), patience)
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

	_, err = b.update(ctx, func(tx *raftstore.Tx, now *sandbox) error {
		now.Started, now.Expires = time.Now(), now.pod.Expires
		now.pod.SaveAtExpiry = now.Spec.Sleep
		return now.putPodTx(tx)
	})

	return err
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

func (b sandbox) delete(ctx context.Context) error {
	_, err := b.owner.update(ctx, func(tx *raftstore.Tx) error {
		if _, err := b.rereadTx(tx); err != nil {
			return err
		}
		return b.owner.deleteTx(tx, b.Name)
	})

	return err
}

// deleteTx deletes whatever is left of a sandbox. The pod takes its files, routes and policies along.
func (a *account) deleteTx(tx *raftstore.Tx, name string) error {
	row, err := a.sandboxes.GetTx(tx, name)
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}

	// The pod is not left to the garbage collector, since a new row with the same name would keep the pod alive.
	box, err := a.findTx(tx, name)
	if err == nil {
		err = a.node.Pods.DeleteTx(tx, box.PodKey)
	}
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return err
	}

	return errors.Join(a.locations.DeleteTx(tx, row.Value.ID), a.sandboxes.DeleteTx(tx, name))
}
