// Benchpool is our side of the area pool in bench. It keeps its data in the working directory.
//
//	benchpool server ADDRESS [ARCHIVE…]      a server with a registry that has these images
//	benchpool worker SERVER TOKEN RUNTIME    a worker that runs containers
//	benchpool fleet ADDRESS                  a server for the pretended workers of cluster/internal/testing/benchfleet
//	benchpool time COUNT PROGRAM ARG…        no node: it prints how long each run of a program takes
//
// A server writes the files worker.token and client.token. Each node creates the file "ready" last.
package main

import (
	"context"
	"log"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/scheduler"
)

func main() {
	container.Main()

	var node *cluster.Node
	switch ctx, args := context.Background(), os.Args[1:]; {
	case len(args) >= 2 && args[0] == "server":
		node = openRegistryServer(ctx, args[1], args[2:])
	case len(args) == 4 && args[0] == "worker":
		node = openWorker(ctx, args[1], args[2], args[3])
	case len(args) == 2 && args[0] == "fleet":
		node = openFleetServer(ctx, args[1])
	case len(args) > 3 && args[0] == "time":
		printTimes(must(strconv.Atoi(args[1])), args[2:])
		return
	default:
		log.Fatal("usage: benchpool server ADDRESS [ARCHIVE…] | worker SERVER TOKEN RUNTIME | fleet ADDRESS | " +
			"time COUNT PROGRAM ARG…")
	}

	must(0, os.WriteFile("ready", nil, 0o600))
	<-node.Done()
	log.Fatal(node.Err())
}

func openRegistryServer(ctx context.Context, addr string, archives []string) *cluster.Node {
	store := must(image.Open(image.Config{Dir: dataDir("images")}))
	images := must(registry.Open(registry.Config{Dir: dataDir("registry"), Images: store}))
	node := openServer(ctx, cluster.Config{
		Listen:     addr,
		PodNetwork: cluster.PodNetwork{Mode: cluster.Namespaces},
		Addons:     []cluster.Addon{images.Addon()},
	})

	for _, path := range archives {
		archive := must(os.Open(path))
		must(images.Import(ctx, archive))
		archive.Close()
	}

	return node
}

// openFleetServer has the ranges of benchfleet's workers.
func openFleetServer(ctx context.Context, addr string) *cluster.Node {
	return openServer(ctx, cluster.Config{
		Listen: addr,
		PodNetwork: cluster.PodNetwork{
			Mode:     cluster.Loopback,
			Pods:     []netip.Prefix{netip.MustParsePrefix("127.128.0.0/9")},
			Services: []netip.Prefix{netip.MustParsePrefix("127.104.0.0/13")},
		},
		Tune: func(p *cluster.Parts) {
			p.Proxy, p.Pressure = nil, nil                             // the peer has neither
			p.Scheduler.Scheduler.Objective = scheduler.LeastAllocated // the peer's pods are spread too
		},
	})
}

func openServer(ctx context.Context, cfg cluster.Config) *cluster.Node {
	cfg.Name, cfg.Token = "server", cluster.NewCluster
	node := openNode(ctx, cfg)

	for file, opts := range map[string]cluster.TokenOptions{
		"worker.token": {Role: cluster.WorkerRole},
		"client.token": {Role: cluster.ClientRole, Name: "bench"},
	} {
		token := must(node.Credentials.CreateToken(ctx, opts))
		must(0, os.WriteFile(file, []byte(token), 0o600))
	}

	return node
}

func openWorker(ctx context.Context, server, token, ociRuntime string) *cluster.Node {
	containers := must(container.Open(container.Config{Dir: dataDir("containers"), Program: ociRuntime}))
	pulls := must(registry.Open(registry.Config{Dir: dataDir("registry"), Images: containers.Images()}))
	return openNode(ctx, cluster.Config{
		Name:   "worker",
		Join:   []string{server},
		Token:  token,
		Addons: []cluster.Addon{containers.Addon(), pulls.Addon()},
	})
}

func openNode(ctx context.Context, cfg cluster.Config) *cluster.Node {
	cfg.Dir = dataDir("node")
	cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))

	node := must(cluster.Open(cfg))
	must(0, node.WaitReady(ctx))
	return node
}

func dataDir(name string) string { return must(filepath.Abs(name)) }

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
