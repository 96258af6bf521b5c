// Command taker runs the server for a moment while the archive is made. It does what only Go can do: it takes a pod from
// a Deployment, and lets the sandboxes live for longer than a day.
package main

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const life = 99 * 365 * 24 * time.Hour

func main() {
	orchestrator.Main(orchestrator.Options{
		Name: "sandbox",
		Commands: []orchestrator.Command{
			{Name: "take", Summary: "take a pod, and print its name", Serve: take},
			{Name: "prolong", Summary: "move each expiry far away", Serve: prolong},
		},
	})
}

func take(ctx context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
	opts := workload.TakeOptions{ID: "match-1", TTL: life, Protected: true}

	pod, err := node.Manifests.Take(ctx, "Deployment/shop/rooms", opts)
	if err != nil {
		return err
	}

	_, err = fmt.Fprintln(call.Stdout, pod.Name)

	return err
}

func prolong(ctx context.Context, _ *orchestrator.Call, node *orchestrator.Node) error {
	for row, err := range node.Pods.All(ctx) {
		if err != nil {
			return err
		}

		if row.Value.Expires.IsZero() {
			continue
		}

		_, err = node.Pods.SetExpiry(ctx, row.Key, time.Now().Add(life))
		if err != nil {
			return err
		}
	}

	return nil
}
