package main

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func wantNoError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startSimulated starts the parts of a node that need no kernel.
func startSimulated(t *testing.T, network *memnet.Net, name string) (n *node) {
	n = &node{name: name}
	host, seed := network.Host(name), network.Host("n0").Addr().String()+":7946"

	var err error
	n.members, err = membership.Open(membership.Config{
		Name: name, Cluster: "mini", Network: host, Listen: host.Addr().String() + ":7946", Seeds: []string{seed},
	})
	wantNoError(t, err)
	t.Cleanup(func() { n.members.Close() })

	n.store, err = raftstore.Open(raftstore.Config{
		Name: name, Dir: "store", FS: disk.New(), Network: host, BootstrapExpect: 3, AwaitDiscovery: true,
		Listen: storeListen, Advertise: glue.Advertise(n.members),
	})
	wantNoError(t, err)
	t.Cleanup(func() { n.store.Close() })

	wantNoError(t, n.defineTables())
	go glue.Discover(t.Context(), n.store, n.members)
	return n
}

func TestForgetFreesThePrefixOnceNoTaskUsesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, network := t.Context(), memnet.New(memnet.Config{Link: memnet.Link{Latency: time.Millisecond}})
		t.Cleanup(func() { network.Close() })

		var nodes []*node
		for i := range 3 {
			nodes = append(nodes, startSimulated(t, network, fmt.Sprint("n", i)))
		}
		n, lost := nodes[0], nodes[2]
		time.Sleep(30 * time.Second)

		_, err := lost.podNetworks.TakePrefix(ctx, lost.name)
		wantNoError(t, err)
		task := Task{Name: "web", Node: lost.name}
		_, err = n.putTask(ctx, task)
		wantNoError(t, err)

		forget := func(step string, wantErr error, wantPrefixes int) {
			if err := n.forget(ctx, lost.name); !errors.Is(err, wantErr) {
				t.Fatalf("%s: the error is %v, want %v", step, err, wantErr)
			}

			time.Sleep(time.Second) // for the local replica
			claims, err := clusterparts.Collect(ctx, n.prefixes.Watch)
			if err != nil || len(claims) != wantPrefixes {
				t.Fatalf("%s: the claims are %v, and the error is %v", step, claims, err)
			}
		}

		forget("while the machine runs", membership.ErrAlive, 1)
		lost.store.Close()
		lost.members.Close()
		time.Sleep(30 * time.Second)
		forget("while a task is bound to it", context.DeadlineExceeded, 1)

		_, err = n.tasks.Delete(ctx, task.Key())
		wantNoError(t, err)
		forget("once the task has gone", nil, 0)
		forget("again", nil, 0)
	})
}
