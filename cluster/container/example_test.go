package container_test

import (
	"context"
	"io"
	"log"
	"os"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// A node runs one container to its end, and prints the container's log. The example needs Linux, crun or runc, and a
// way to the image's registry.
func Example() {
	container.Main() // the first call in main

	rt, err := container.Open(container.Config{Dir: "/var/lib/app/containers"})
	if err != nil {
		log.Fatal(err)
	}
	defer rt.Close()

	node, err := cluster.Open(cluster.Config{Name: "n1", Dir: "/var/lib/app", Addons: []cluster.Addon{rt.Addon()}})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close() // before the Runtime

	ctx := context.Background()
	job := workload.Set{
		Kind: workload.Job,
		Pod: workload.Pod{
			Image:   "busybox:1.37",
			Command: []string{"echo", "hello from a container"},
			Limits:  map[string]int64{"memory": 32 << 20},
		},
	}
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
}

// A node can change each pod before the Runtime gets the pod. This node gives all its containers a read-only root.
func ExampleRuntime_Run() {
	container.Main()

	rt, err := container.Open(container.Config{Dir: "/var/lib/app/containers"})
	if err != nil {
		log.Fatal(err)
	}
	defer rt.Close()

	addon := rt.Addon()
	addon.RunImage = func(ctx context.Context, r cluster.Running) error {
		r.Security.ReadOnlyRoot = true
		return rt.Run(ctx, r)
	}

	node, err := cluster.Open(cluster.Config{Name: "n1", Dir: "/var/lib/app", Addons: []cluster.Addon{addon}})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	<-node.Done()
}
