package client_test

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// startNode stands for a cluster elsewhere.
func startNode() *raftstore.Store {
	return must(raftstore.Open(raftstore.Config{Name: "a", Dir: "data", FS: disk.New(), BootstrapExpect: 1}))
}

func Example() {
	ctx, node := context.Background(), startNode()
	defer node.Close()

	c := must(client.Open(client.Config{Servers: []string{node.AdvertisedHost()}}))
	defer c.Close()
	must(c.Put(ctx, "greeting", []byte("hello")))
	for event, err := range c.Watch(ctx, raftstore.Range{Prefix: "greet"}) {
		if err != nil || event.Op == clusterparts.Synced {
			break
		}
		fmt.Printf("%s is %s\n", event.Key, event.Value.Value)
	}
	// Output: greeting is hello
}

func Example_lock() {
	ctx, node := context.Background(), startNode()
	defer node.Close()
	c := must(client.Open(client.Config{Servers: []string{node.AdvertisedHost()}}))
	defer c.Close()

	held := must(c.Lock(ctx, "migration"))
	_, err := c.Put(ctx, "schema", []byte("2"), raftstore.If(held.Fence()))
	fmt.Println("while held:", err)
	held.Release(ctx)
	_, err = c.Put(ctx, "schema", []byte("3"), raftstore.If(held.Fence()))
	fmt.Println("refused afterwards:", err != nil)
	// Output:
	// while held: <nil>
	// refused afterwards: true
}

func Example_table() {
	ctx, node := context.Background(), startNode()
	defer node.Close()
	c := must(client.Open(client.Config{Servers: []string{node.AdvertisedHost()}}))
	defer c.Close()

	type Room struct{ Players int }
	rooms := table.NewOn[Room](c, "/rooms/")
	must(rooms.Put(ctx, "lobby", Room{}))
	must(rooms.Update(ctx, "lobby", func(r *Room) error { r.Players++; return nil }))
	cache := must(table.OpenCache(ctx, rooms))
	defer cache.Close()
	row, _ := cache.Get("lobby")
	fmt.Println(row.Value.Players)
	// Output: 1
}
