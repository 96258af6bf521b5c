package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

const (
	benchpool      = "../cluster/container/internal/benchpool"
	poolServerHost = "192.168.78.1"
	poolWorkerHost = "192.168.78.2"
	poolServer     = poolServerHost + ":7000"
)

// poolCluster is our server and a worker that runs containers, each on a machine of its own.
type poolCluster struct {
	ociRuntime string
	images     map[string]int // for the registry, by name: the bytes beside BusyBox

	// run sets these for its work.
	program        string
	server, worker *kubernetes
}

// run gives work a client that reaches only the server.
func (p *poolCluster) run(ctx context.Context, work func(context.Context, *remote.Client) error) error {
	if err := findPrograms(errUnjudged, p.ociRuntime); err != nil {
		return err
	}

	program, err := buildProgram(ctx, benchpool)
	if err != nil {
		return err
	}

	return onNewMachine(ctx, func(ctx context.Context, server *kubernetes) error {
		return onNewMachine(ctx, func(ctx context.Context, worker *kubernetes) error {
			if err := p.boot(ctx, program, server, worker); err != nil {
				return err
			}

			c, err := server.openOurClient(ctx, poolServer)
			if err != nil {
				return err
			}
			defer c.Close()

			p.program, p.server, p.worker = program, server, worker
			return work(ctx, c)
		})
	})
}

func (p *poolCluster) boot(ctx context.Context, program string, server, worker *kubernetes) error {
	err := errors.Join(netns.Veth(server.net, "eth1", worker.net, "eth1"),
		server.net.AddAddr("eth1", netip.MustParsePrefix(poolServerHost+"/24")),
		worker.net.AddAddr("eth1", netip.MustParsePrefix(poolWorkerHost+"/24")))
	if err != nil {
		return fmt.Errorf("connecting the machines: %w", err)
	}

	args := []string{"server", poolServer}
	for name, padding := range p.images {
		archive := fmt.Sprintf("image%d.tar", len(args))
		if err := writePaddedImage(filepath.Join(server.dir, archive), name, padding); err != nil {
			return fmt.Errorf("writing the image %s: %w", name, err)
		}
		args = append(args, archive)
	}

	if err := server.startBenchpool(ctx, program, args...); err != nil {
		return err
	}

	token, err := os.ReadFile(server.dir + "/worker.token")
	if err != nil {
		return err
	}

	return worker.startBenchpool(ctx, program, "worker", poolServer, string(token), p.ociRuntime)
}

// startBenchpool returns when the node is ready.
func (k *kubernetes) startBenchpool(ctx context.Context, program string, args ...string) error {
	if err := k.startAll(program + " " + strings.Join(args, " ")); err != nil {
		return err
	}

	return k.await(ctx, filepath.Base(program), func() error {
		_, err := os.Stat(k.dir + "/ready")
		return err
	})
}

func (m *podMachine) openOurClient(ctx context.Context, server string) (*remote.Client, error) {
	token, err := os.ReadFile(m.dir + "/client.token")
	if err != nil {
		return nil, err
	}
	return remote.OpenWithToken(ctx, client.Config{Servers: []string{server}, Network: m.net}, string(token))
}

func idlePod(image string) workload.Pod {
	return workload.Pod{Image: image, Command: []string{podProgram, "-f"}}
}

// startIdlePod returns when the pod is ready.
func startIdlePod(ctx context.Context, c *remote.Client, key, image string) error {
	if _, err := c.Pods.Put(ctx, key, idlePod(image)); err != nil {
		return err
	}

	_, err := c.Pods.Wait(ctx, key)
	return err
}

// fillPool returns when the pool's pods are ready.
func fillPool(ctx context.Context, c *remote.Client, key string, pool workload.Pool, pod workload.Pod) error {
	if _, err := c.Sets.Put(ctx, key, workload.Set{Pool: &pool, Pod: pod}); err != nil {
		return err
	}

	status, err := c.Sets.Wait(ctx, key)
	if err == nil && status.Ready != int(pool.Buffer) {
		err = fmt.Errorf("the pool %s has %d ready pods; want %d", key, status.Ready, int(pool.Buffer))
	}

	return err
}
