package glue_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
	"github.com/clusterparts/clusterparts/service"
)

// Three stores that know nothing of each other form a cluster by gossip.
func ExampleDiscover() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	var seeds []string
	var stores []*raftstore.Store
	for _, name := range []string{"n1", "n2", "n3"} {
		members, err := membership.Open(membership.Config{Name: name, Cluster: "example", Seeds: seeds})
		if err != nil {
			log.Fatal(err)
		}
		defer members.Close()
		seeds = append(seeds, members.Addr().String())

		store, err := raftstore.Open(raftstore.Config{Name: name, Dir: "data", FS: disk.New(), BootstrapExpect: 3})
		if err != nil {
			log.Fatal(err)
		}
		defer store.Close()
		stores = append(stores, store)

		go glue.Discover(ctx, store, members) // a real program stops if this returns an error
	}

	if err := stores[0].WaitReady(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println(len(stores[0].Peers()), "peers")
	// Output: 3 peers
}

// An owner keeps its address until it is freed.
func ExamplePool() {
	ctx := context.Background()
	store, err := raftstore.Open(raftstore.Config{Name: "n1", Dir: "data", FS: disk.New(), BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	pool, err := glue.NewPool(store, "/addresses/", service.PoolConfig{
		Prefixes: []netip.Prefix{netip.MustParsePrefix("192.0.2.7/32")},
	})
	if err != nil {
		log.Fatal(err)
	}

	fmt.Println(pool.Take(ctx, "mail"))
	fmt.Println(pool.Take(ctx, "mail"))
	fmt.Println(pool.Free(ctx, "mail"))
	fmt.Println(pool.Take(ctx, "web"))
	// Output:
	// 192.0.2.7 <nil>
	// 192.0.2.7 <nil>
	// <nil>
	// 192.0.2.7 <nil>
}

// The leader writes a node into each row of a table.
func ExampleSchedule() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	store, err := raftstore.Open(raftstore.Config{Name: "n1", Dir: "data", FS: disk.New(), BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()

	type Room struct{ Name, Node string }
	rooms := glue.PodTable[Room]{
		Table: table.New[Room](store, "/rooms/"),
		Pod: func(r Room) (scheduler.Pod, bool) {
			return scheduler.Pod{Namespace: "game", Name: r.Name, Node: r.Node}, true
		},
		Bind:  func(r *Room, to scheduler.Placement) { r.Node = to.Node },
		Evict: func(r *Room, _ string) { r.Node = "" },
	}

	nodes := clusterparts.Of(scheduler.Node.Key, scheduler.Node{Name: "n1"}) // or glue.SchedulerNodes(members.Watch)
	go store.Lead(ctx, "scheduler", nil, func(ctx context.Context, held *raftstore.Held) error {
		return glue.Schedule(ctx, held, rooms, loop.Config{Nodes: nodes})
	})

	if _, err := rooms.Table.Put(ctx, "lobby", Room{Name: "lobby"}); err != nil {
		log.Fatal(err)
	}

	for ev, err := range rooms.Table.Watch(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		if ev.Value.Node != "" {
			fmt.Println(ev.Key, "is on", ev.Value.Node)
			break
		}
	}
	// Output: lobby is on n1
}
