// Benchpull is our side of the pull in bench. It pulls an image into a new store, and prints the directory of its top
// layer.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/clusterparts/clusterparts/cluster/container/image"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: benchpull DIR NAME")
	}

	store, err := image.Open(image.Config{Dir: os.Args[1]})
	if err != nil {
		log.Fatal(err)
	}

	img, err := store.Pull(context.Background(), os.Args[2], image.PullOptions{})
	if err != nil {
		log.Fatal(err)
	}

	fmt.Println(img.Layers[len(img.Layers)-1])
}
