package orchestrator

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
)

// printStatus fails unless the node is ready, so scripts can wait with it.
func printStatus(ctx context.Context, call *Call, n *Node) error {
	stats := n.Stats()
	if !stats.Ready {
		return fmt.Errorf("%s is not ready: %s", n.Name(), stats.Waiting)
	}

	if n.IsWorker() {
		if stats.Worker.Server == "" {
			return fmt.Errorf("%s has no connection to a server", n.Name())
		}
		return call.printf("Worker %s is connected to %s; %d of its %d pods are ready.\n",
			n.Name(), stats.Worker.Server, stats.ReadyPods, stats.LocalPods)
	}

	if err := printNodes(ctx, call, n, stats.Leader); err != nil {
		return err
	}

	return call.printf("\nVoting servers: %d. Pods: %d, of which %d are on this node.\n",
		stats.Store.Voters, stats.Pods, stats.LocalPods)
}

func printNodes(ctx context.Context, call *Call, n *Node, leader string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	table := newTable(call.Stdout)
	fmt.Fprintln(table, "NODE\tROLE\tSTATE\tADDRESS\tNOTES")

	for row, err := range n.Nodes.All(ctx) {
		if err != nil {
			return fmt.Errorf("reading the nodes, which takes a majority of the servers: %w", err)
		}

		status := row.Value.Status
		if status.State == "" { // it has not joined yet
			continue
		}

		role := "server"
		if status.Worker {
			role = "worker"
		}

		notes := strings.Join(listNotes(row.Value, leader), "; ")
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", row.Key, role, status.State, status.Addr.Addr(), notes)
	}

	return table.Flush()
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

	// Quoted, since a worker's words must not steer the terminal.
	for _, conditions := range []map[string]string{info.Status.Conditions, info.Status.Warnings} {
		for _, name := range slices.Sorted(maps.Keys(conditions)) {
			notes = append(notes, fmt.Sprintf("%q", name+": "+conditions[name]))
		}
	}

	if info.Status.Message != "" {
		notes = append(notes, fmt.Sprintf("%q", info.Status.Message))
	}

	return notes
}
