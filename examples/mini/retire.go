package main

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/membership"
)

// retireTimeout limits the drain, and then the removal from the cluster.
const retireTimeout = time.Minute

// requestRetirement does not wait, since the API stops with the store.
func (n *node) requestRetirement(*http.Request) (any, error) {
	select {
	case n.retireRequests <- struct{}{}:
	default: // one is waiting already
	}
	return "the node exits once it has retired", nil
}

// retireOnRequest keeps the node running after a failure, since the cluster may need its vote.
func (n *node) retireOnRequest(ctx context.Context) error {
	for !n.hasRetired {
		select {
		case <-ctx.Done():
			return nil
		case <-n.retireRequests:
		}

		if err := n.retire(ctx); err != nil {
			n.log.Error("cannot retire; keep the machine on, and ask again", "error", err)
			continue
		}
		n.hasRetired = true
	}
	return nil
}

func (n *node) retire(ctx context.Context) error {
	err := n.members.Set(func(a *membership.Attributes) { a.Draining = true })
	if err != nil {
		return fmt.Errorf("announcing the drain: %w", err)
	}

	err = n.awaitNoTasks(ctx, n.name)
	if err != nil {
		return fmt.Errorf("waiting for the tasks to move: %w", err)
	}

	// The other loops fail with raftstore.ErrRemoved, which cancels ctx before Retire is done.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), retireTimeout)
	defer cancel()

	err = n.podNetworks.Free(ctx, n.name) // a retired machine cannot write
	if err != nil {
		return fmt.Errorf("freeing the pod network: %w", err)
	}

	return glue.Retire(ctx, n.store, n.members)
}

// awaitNoTasks returns once no row names a node.
func (n *node) awaitNoTasks(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, retireTimeout)
	defer cancel()

	own := clusterparts.Map(n.tasks.Watch, func(t Task) (Task, bool) { return t, t.Node == name })
	for {
		left, err := clusterparts.Collect(ctx, own)
		if err != nil || len(left) == 0 {
			return err
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second):
		}
	}
}
