package image_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/clusterparts/clusterparts/cluster/container/image"
)

func Example() {
	store, err := image.Open(image.Config{Dir: "/var/lib/app/images"})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	img, err := store.Pull(context.Background(), "registry.example/team/app:1.2", image.PullOptions{
		Lease: "app-0",
		Credentials: []image.Credential{
			{Registry: "registry.example", Username: "robot", Password: os.Getenv("PASSWORD")},
		},
		Progress: func(p image.Progress) { fmt.Println(p) },
	})
	if err != nil {
		log.Print(err)
		return
	}

	fmt.Println("mount", img.Layers, "and run", img.Entrypoint)
}

func ExampleParsePullSecret() {
	credentials, err := image.ParsePullSecret(
		[]byte(`{"auths": {"registry.example": {"username": "robot", "password": "secret"}}}`),
	)
	fmt.Println(credentials, err)
	// Output: [robot at registry.example] <nil>
}
