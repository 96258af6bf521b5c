package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
)

// printStatus fails unless the node is ready, so scripts can wait with it.
func (n *node) printStatus(ctx context.Context, c *call) error {
	stats := n.Stats()
	if !stats.Ready {
		return fmt.Errorf("%s is not ready: %s", n.Name(), stats.Waiting)
	} else if n.IsWorker() && stats.Worker.Server == "" {
		return fmt.Errorf("%s has no connection to a server", n.Name())
	} else if n.IsWorker() {
		return c.printf("Worker %s is connected to %s; %d of its %d pods are ready.\n",
			n.Name(), stats.Worker.Server, stats.ReadyPods, stats.LocalPods)
	}

	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	table := newTable(c.out)
	fmt.Fprintln(table, "NODE\tROLE\tSTATE\tADDRESS\tNOTES")
	for row, err := range n.Nodes.All(ctx) {
		if err != nil {
			return fmt.Errorf("reading the nodes, which takes a majority of the servers: %w", err)
		}

		status, role := row.Value.Status, "server"
		if status.Worker {
			role = "worker"
		}
		if status.State != "" {
			fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", row.Key, role, status.State, status.Addr.Addr(),
				strings.Join(listNotes(row.Value, stats.Leader), "; "))
		}
	}

	return errors.Join(table.Flush(), c.printf("\nVoting servers: %d. Pods: %d, of which %d are on this node.\n",
		stats.Store.Voters, stats.Pods, stats.LocalPods))
}

func listNotes(info cluster.NodeInfo, leader string) (notes []string) {
	if info.Name == leader {
		notes = append(notes, "leader")
	}

	if info.IsDraining() {
		notes = append(notes, "draining")
	} else if info.Cordoned {
		notes = append(notes, "cordoned")
	}

	for _, troubles := range []map[string]string{info.Status.Conditions, info.Status.Warnings} {
		for _, name := range slices.Sorted(maps.Keys(troubles)) {
			// A worker's words must not steer the terminal.
			notes = append(notes, fmt.Sprintf("%q", name+": "+troubles[name]))
		}
	}

	if info.Status.Message != "" {
		notes = append(notes, fmt.Sprintf("%q", info.Status.Message))
	}

	return notes
}

func (n *node) leaveCluster(ctx context.Context, c *call) error {
	n.leaving.Store(true)
	if err := n.Leave(ctx); err != nil {
		n.leaving.Store(false)
		return err
	}
	return c.printf("%s has left the cluster. The data of its volumes is still in %s.\n", n.Name(), n.settings.Dir)
}

func (n *node) forgetNode(ctx context.Context, c *call) error {
	_, unknown := n.Nodes.Get(ctx, c.args[0]) // to Forget, a mistyped name is no error
	if err := errors.Join(n.Forget(ctx, c.args[0]), unknown); err != nil {
		return fmt.Errorf("node %q: %w", c.args[0], err)
	}
	return nil
}
