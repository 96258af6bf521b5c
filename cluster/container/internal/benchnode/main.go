// Benchnode is our side of the pods in bench: a node with containers in Namespaces mode. It prints a line when it is
// ready.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/image"
)

func main() {
	container.Main()
	if len(os.Args) != 5 {
		log.Fatal("usage: benchnode DIR ADDRESS RUNTIME ARCHIVE")
	}

	ctx, dir := context.Background(), os.Args[1]
	rt := must(container.Open(container.Config{Dir: dir + "/containers", LogDir: dir + "/log", Program: os.Args[3]}))
	must(rt.Images().Import(ctx, must(os.Open(os.Args[4])), image.ImportOptions{}))
	n := must(cluster.Open(cluster.Config{
		Name:       "box",
		Dir:        dir + "/node",
		Listen:     os.Args[2],
		Insecure:   true, // in a network namespace of the benchmark, whose client has no token
		PodNetwork: cluster.PodNetwork{Mode: cluster.Namespaces},
		Addons:     []cluster.Addon{rt.Addon()},
	}))

	serveMetrics(n)
	must(0, n.WaitReady(ctx))
	fmt.Println("ready")
	<-n.Done()
	log.Fatal(n.Err())
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
