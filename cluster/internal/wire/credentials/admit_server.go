package credentials

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// checkServerName keeps a new machine that merely has the host name of a node from taking that node's place. A token
// for the name says that the operator means it.
func (r Replica) checkServerName(ctx context.Context, token trust.Grant, q request) error {
	if token.Name != "" || !q.NeverWorker {
		return nil
	}

	row, err := table.New[state.NodeInfo](r.Store, schema.Nodes).Get(ctx, q.Name)
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	if err != nil {
		return errNoMajority
	}

	// The worker would be shut out, with the data of its claims.
	status := row.Value.Status
	if status.Worker {
		return &clusterparts.FieldError{
			Path:   "Name",
			Reason: "is taken; forget that node first, or use a token for this name",
		}
	}

	isSameMachine := status.Addr.Addr().Unmap() == q.from
	isRestored := status.Cluster != r.Store.Stats().Cluster
	if isSameMachine || isRestored {
		return nil
	}

	pods, err := r.FindWaitingPods(ctx, q.Name)
	if err != nil {
		return errNoMajority
	}
	if len(pods) == 0 {
		return nil
	}

	return &clusterparts.FieldError{Path: "Name", Reason: fmt.Sprintf(
		"is that of the server at %v, which may still run the pod %s; if that machine is switched off, "+
			"use a token for this name", status.Addr.Addr(), pods[0])}
}
