// Benchshare is for bench: five nodes with a registry each pull one image at the same time. It prints their top layers'
// directories.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: benchshare DIR NAME")
	}

	ctx := context.Background()
	var stores []*image.Store
	var join []string
	for i := range 5 {
		dir := fmt.Sprintf("%s/%d", os.Args[1], i)
		store := must(image.Open(image.Config{Dir: dir + "/images"}))
		shared := must(registry.Open(registry.Config{Dir: dir + "/registry", Images: store}))
		n := must(cluster.Open(cluster.Config{
			Name:   fmt.Sprint("n", i),
			Dir:    dir + "/node",
			Join:   join,
			Addons: []cluster.Addon{shared.Addon()},
		}))

		must(0, n.WaitReady(ctx))
		stores, join = append(stores, store), []string{n.Addr().String()}
	}

	var wg sync.WaitGroup
	for _, store := range stores {
		wg.Go(func() {
			img := must(store.Pull(ctx, os.Args[2], image.PullOptions{}))
			fmt.Println(img.Layers[len(img.Layers)-1])
		})
	}

	wg.Wait()
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
