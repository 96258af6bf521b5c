package shards_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

// A shard's function counts in memory, and saves the count when the shard goes.
func Example() {
	dir := must(os.MkdirTemp("", "shards"))
	defer os.RemoveAll(dir)
	store := must(raftstore.Open(raftstore.Config{Name: "a", Dir: dir, Listen: "127.0.0.1:0", BootstrapExpect: 1}))
	defer store.Close()

	ctx, stop := context.WithCancel(context.Background())
	group := must(shards.Open(ctx, store, shards.Config{Name: "rooms", Shards: 4}))
	defer group.Close()

	mux := http.NewServeMux()
	mux.Handle("/rooms/{id}", group.Handler(func(r *http.Request) string { return r.PathValue("id") }))
	server := httptest.NewServer(mux)
	defer server.Close()

	go func() {
		defer stop()
		for range 3 {
			must(http.Post(server.URL+"/rooms/lobby", "", nil)).Body.Close()
		}
	}()

	member := shards.Member{Name: "a", Addr: server.URL}
	err := group.Run(ctx, member, func(ctx context.Context, held *shards.Held) error {
		var visits atomic.Int64
		held.Serve(ctx, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { visits.Add(1) }))

		saving, cancel := context.WithTimeout(context.WithoutCancel(ctx), 4*time.Second)
		defer cancel()
		_, err := store.Add(saving, fmt.Sprint("/visits/", held.Shard()), visits.Load(), raftstore.If(held.Fence()))
		return err
	})

	saved := must(store.Get(context.Background(), fmt.Sprint("/visits/", group.ShardOf("lobby"))))
	fmt.Printf("%s visits; error: %v\n", saved.Value, err)
	// Output: 3 visits; error: <nil>
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
