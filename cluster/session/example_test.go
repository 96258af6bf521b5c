package session_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// The containers here are pretended, so the example needs no root. Package cluster/container has real ones.
func Example() {
	if err := greet(context.Background()); err != nil {
		log.Fatal(err)
	}
	// Output: hello
}

func greet(ctx context.Context) error {
	containers := new(runnertest.Containers)
	nodes, err := cluster.Local(ctx, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: containers.Run}})
	if err != nil {
		return fmt.Errorf("starting the cluster: %w", err)
	}
	defer nodes.Close()

	node := nodes.Node("n1")
	if _, err := node.Pods.Put(ctx, "default/box", workload.Pod{Image: "busybox"}); err != nil {
		return fmt.Errorf("creating the pod: %w", err)
	}
	if _, err := node.Pods.Wait(ctx, "default/box"); err != nil {
		return fmt.Errorf("waiting for the pod: %w", err)
	}

	s := node.Session("default/box")
	if err := s.WriteFile(ctx, "/work/greeting", strings.NewReader("hello\n"), session.WriteOptions{}); err != nil {
		return fmt.Errorf("writing the file: %w", err)
	}

	cat := session.Command{Args: []string{"cat", "greeting"}, WorkDir: "/work"}
	return s.Run(ctx, cat, session.Streams{Stdout: os.Stdout})
}
