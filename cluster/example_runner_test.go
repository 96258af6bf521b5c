package cluster_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// A runner is one function. This runner has no processes: a pod's work is to write its Command in upper case.
func Example_runner() {
	shout := func(ctx context.Context, r runner.Running) error {
		if ctx.Err() != nil { // the call is only to stop what an earlier call has left running
			return nil
		}

		r.Agent.EndsWithNode()
		if err := r.Agent.Enforces(nil, nil); err != nil { // a pod that asks for a guard does not start
			return err
		}

		_, err := fmt.Fprintln(r.Log, strings.ToUpper(strings.Join(r.Command, " ")))
		return err
	}

	ctx := context.Background()
	local, err := cluster.Local(ctx, cluster.LocalConfig{Nodes: 1, InMemory: true, Node: cluster.Config{Run: shout}})
	if err != nil {
		log.Fatal(err)
	}
	defer local.Close()

	node := local.Node("n1")
	job := workload.Set{Kind: workload.Job, Pod: workload.Pod{Command: []string{"hello", "world"}}}
	if _, err := node.Sets.Put(ctx, "default/hello", job); err != nil {
		log.Fatal(err)
	}
	if _, err := node.Sets.Wait(ctx, "default/hello"); err != nil {
		log.Fatal(err)
	}

	pods, err := node.Sets.Pods(ctx, "default/hello")
	if err != nil {
		log.Fatal(err)
	}

	output, err := node.Logs(ctx, pods[0].Key(), cluster.LogOptions{})
	if err != nil {
		log.Fatal(err)
	}
	defer output.Close()

	io.Copy(os.Stdout, output)
	// Output: HELLO WORLD
}

// A step prepares each pod for whichever runner the node has, and cleans up before the pod counts as finished.
func Example_step() {
	// Undo may be called more than once for a pod.
	giveBack := sync.OnceFunc(func() { fmt.Println("giving the licence back") })
	licence := runner.Step{
		Name: "licence",
		Prepare: func(_ context.Context, r *runner.Running) error {
			r.Env = map[string]string{"LICENCE": "42"} // a new map: the pod's own must not be modified
			return nil
		},
		Undo: func(context.Context, workload.Pod) error {
			giveBack()
			return nil
		},
	}

	addon := cluster.Addon{Name: "licences", Open: func(*cluster.Node) (cluster.Attachment, error) {
		return cluster.Attachment{Steps: []runner.Step{licence}}, nil
	}}

	functions := runner.Goroutines{"render": func(_ context.Context, r runner.Running) error {
		fmt.Println("rendering with licence", r.Env["LICENCE"])
		return nil
	}}

	ctx := context.Background()
	cfg := cluster.Config{Run: functions.Run, Addons: []cluster.Addon{addon}}
	local, err := cluster.Local(ctx, cluster.LocalConfig{Nodes: 1, InMemory: true, Node: cfg})
	if err != nil {
		log.Fatal(err)
	}
	defer local.Close()

	node := local.Node("n1")
	job := workload.Set{Kind: workload.Job, Pod: workload.Pod{Command: []string{"render"}}}
	if _, err := node.Sets.Put(ctx, "default/render", job); err != nil {
		log.Fatal(err)
	}
	if _, err := node.Sets.Wait(ctx, "default/render"); err != nil {
		log.Fatal(err)
	}

	// Output:
	// rendering with licence 42
	// giving the licence back
}
