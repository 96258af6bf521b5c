package remote_test

import (
	"context"
	"errors"
	"io"
	"log"
	"os"

	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// A program outside the cluster runs a pod, and prints its output wherever it runs.
func ExampleClient_Logs() {
	ctx := context.Background()
	c, err := remote.OpenWithToken(ctx, client.Config{Servers: []string{"127.0.0.1:7001"}}, os.Getenv("TOKEN"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	if _, err := c.Pods.Put(ctx, "default/build", workload.Pod{
		Command: []string{"make"},
		Restart: workload.Never,
	}); err != nil {
		log.Fatal(err)
	}

	for err = state.ErrPodMoved; errors.Is(err, state.ErrPodMoved); {
		var output io.ReadCloser
		output, err = c.Logs(ctx, "default/build", state.LogOptions{Follow: true})
		if err == nil {
			_, err = io.Copy(os.Stdout, output)
			output.Close()
		}
	}

	if err != nil {
		log.Fatal(err)
	}
}
