package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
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

func checkTTL(seconds int64, left time.Duration) error {
	if most := int64(left.Seconds()); seconds < 1 || seconds > most {
		return invalid("ttl", "is %d; must be from 1 to %d seconds", seconds, most)
	}
	return nil
}

func fromNow(seconds int64) time.Time {
	return time.Now().Add(time.Duration(seconds) * time.Second).UTC()
}

// outlastClient is for a step that must not end when the client leaves.
func outlastClient(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), patience)
}

func (r record) endOfLife() time.Time { return cmp.Or(r.Started, r.Created).Add(maxLife).UTC() }

// cappedExpiry is for a TTL that is mostly a default, and must not lock a client out near the end of the life.
func (r record) cappedExpiry(ttl int64) time.Time {
	if expires := fromNow(ttl); expires.Before(r.endOfLife()) {
		return expires
	}
	return r.endOfLife()
}

// setExpiry also works while the node is silent, so that a client can go on waiting for its files.
func (b sandbox) setExpiry(ctx context.Context, ttl int64) (sandbox, error) {
	expires := fromNow(ttl)
	_, err := b.update(ctx, func(tx *raftstore.Tx, now *sandbox) error {
		if err := checkTTL(ttl, time.Until(now.endOfLife())); err != nil && !now.sleeps() {
			return err
		}
		return now.putExpiryTx(tx, expires)
	})

	b.Expires, b.pod.Expires = expires, expires
	return b, err
}

// putExpiryTx stores the pod, within [sandbox.update].
func (b *sandbox) putExpiryTx(tx *raftstore.Tx, expires time.Time) error {
	if b.sleeps() {
		return &stateError{b.status()}
	}

	b.Expires, b.pod.Expires = expires, expires
	return b.owner.node.Pods.PutTx(tx, b.PodKey, b.pod)
}

// sleeps also holds on the way to sleep, which may wait for a silent node.
func (b sandbox) sleeps() bool { return b.pod.Saved() || b.pod.Status.Stop == workload.Save }

// saveAtExpiry holds until confirmStart.
func (b sandbox) saveAtExpiry(ctx context.Context) error {
	if !b.pod.KeepFiles {
		return errOldKind
	}

	_, err := b.update(ctx, func(tx *raftstore.Tx, now *sandbox) error {
		now.pod.SaveAtExpiry = true
		return b.owner.node.Pods.PutTx(tx, now.PodKey, now.pod)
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

	if b.hasLostFiles() {
		return sandbox{}, &stateError{b.status()}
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

// SleepAllOn puts the sandboxes of a node to sleep, one by one, and calls report after each. It goes on after a sandbox
// that fails, and returns the errors of all such sandboxes.
func (s *Service) SleepAllOn(ctx context.Context, node string, report func(key, sandbox string)) error {
	if _, err := s.node.Nodes.Get(ctx, node); err != nil {
		return orMissing(err, "node", node)
	}

	keys, err := values(ctx, s.keys)
	if err != nil {
		return err
	}

	var failures []error
	for _, key := range keys {
		boxes, err := s.accountOf(key).list(ctx)
		if err != nil {
			failures = append(failures, fmt.Errorf("listing the sandboxes of key %s: %w", key.Name, err))
		}

		for _, box := range boxes {
			if box.pod.Status.Node != node {
				continue
			}

			if _, err := box.sleep(ctx); err == nil {
				report(key.Name, box.Name)
			} else if !errors.As(err, new(*missingError)) {
				failures = append(failures, fmt.Errorf("saving sandbox %s of key %s: %w", box.Name, key.Name, err))
			}
		}
	}

	return errors.Join(failures...)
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

	id := row.Value.ID
	return errors.Join(
		a.node.Secrets.DeleteTx(tx, secretPrefix+id), a.locations.DeleteTx(tx, id), a.sandboxes.DeleteTx(tx, name),
	)
}
