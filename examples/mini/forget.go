package main

import (
	"context"
	"fmt"
	"net/http"

	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/membership"
)

func (n *node) forgetOnRequest(r *http.Request) (any, error) {
	return "the machine is forgotten", n.forget(r.Context(), r.PathValue("name"))
}

// forget removes a lost machine, and frees its pod network. It may be repeated after an error.
func (n *node) forget(ctx context.Context, name string) error {
	err := glue.Forget(ctx, n.store, n.members, name)
	if err != nil {
		return fmt.Errorf("removing %s from the cluster: %w", name, err)
	}

	err = n.awaitNoTasks(ctx, name) // their rows have addresses of the prefix
	if err != nil {
		return fmt.Errorf("waiting for the tasks to move: %w", err)
	}

	if member, _ := n.members.Member(name); member.State.Up() { // a new machine has the name, and so the prefix
		return membership.ErrAlive
	}
	return n.podNetworks.Free(ctx, name)
}
