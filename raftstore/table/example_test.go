package table_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Room is the row type of the examples.
type Room struct {
	Node    string
	Players int
}

var byNode = table.Index[Room]{Name: "node", Keys: func(r Room) []string { return []string{r.Node} }}

// openStore opens a single-node store on an in-memory disk.
func openStore() *raftstore.Store {
	store, err := raftstore.Open(raftstore.Config{Name: "a", Dir: "data", FS: disk.New(), BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}
	return store
}

func Example() {
	ctx := context.Background()
	store := openStore()
	defer store.Close()

	rooms := table.New(store, "/rooms/", byNode)
	if _, err := rooms.Put(ctx, "42", Room{Node: "n1"}); err != nil {
		log.Fatal(err)
	}
	rev, err := rooms.Update(ctx, "42", func(r *Room) error { r.Players++; return nil })
	if err != nil {
		log.Fatal(err)
	}

	cache, err := table.OpenCache(ctx, rooms)
	if err != nil {
		log.Fatal(err)
	}
	defer cache.Close()

	if err := cache.WaitRevision(ctx, rev); err != nil {
		log.Fatal(err)
	}

	for _, row := range cache.By("node", "n1") {
		fmt.Println(row.Key, row.Value.Players)
	}
	// Output: 42 1
}

func ExampleReconcile() {
	ctx, cancel := context.WithCancel(context.Background())
	store := openStore()
	defer store.Close()

	rooms := table.New(store, "/rooms/", byNode)
	cache, err := table.OpenCache(ctx, rooms)
	if err != nil {
		log.Fatal(err)
	}
	defer cache.Close()

	if _, err := rooms.Put(ctx, "42", Room{Node: "n1"}); err != nil {
		log.Fatal(err)
	}

	err = table.Reconcile(ctx, cache, func(ctx context.Context, key string) (time.Duration, error) {
		if row, ok := cache.Get(key); ok {
			fmt.Println("room", key, "runs on", row.Value.Node)
		} else {
			fmt.Println("room", key, "is over")
		}
		cancel()
		return 0, nil
	}, table.ReconcileConfig{})

	fmt.Println(err)
	// Output:
	// room 42 runs on n1
	// <nil>
}

func ExampleReconcile_leader() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	store := openStore()
	defer store.Close()

	rooms := table.New(store, "/rooms/", byNode)
	cache, err := table.OpenCache(ctx, rooms)
	if err != nil {
		log.Fatal(err)
	}
	defer cache.Close()

	if _, err := rooms.Put(ctx, "42", Room{}); err != nil {
		log.Fatal(err)
	}

	// The write causes one more call, which changes nothing and so writes nothing.
	place := func(r *Room) error {
		if r.Node != "" {
			fmt.Println("the room runs on", r.Node)
			cancel() // ends the example
		}
		r.Node = "n1"
		return nil
	}

	err = store.Lead(ctx, "placer", nil, func(ctx context.Context, held *raftstore.Held) error {
		return table.Reconcile(ctx, cache, func(ctx context.Context, key string) (time.Duration, error) {
			_, err := rooms.Update(ctx, key, place, raftstore.If(held.Fence()))
			if errors.Is(err, raftstore.ErrNotFound) { // the room was deleted, so there is nothing to retry
				return 0, nil
			}
			return 0, err
		}, table.ReconcileConfig{Held: held})
	})
	if err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
	// Output: the room runs on n1
}

// Each page begins after the last key of the one before, and a short page is the last.
func ExamplePage() {
	ctx := context.Background()
	store := openStore()
	defer store.Close()

	rooms := table.New[Room](store, "/rooms/")
	for _, key := range []string{"a", "b", "c"} {
		if _, err := rooms.Put(ctx, key, Room{}); err != nil {
			log.Fatal(err)
		}
	}

	const limit = 2
	for after, isLast := "", false; !isLast; {
		page, err := table.Page(ctx, rooms, after, limit)
		if err != nil {
			log.Fatal(err)
		}

		var keys []string
		for _, row := range page {
			keys, after = append(keys, row.Key), row.Key
		}
		fmt.Println(keys)
		isLast = len(page) < limit
	}
	// Output:
	// [a b]
	// [c]
}
