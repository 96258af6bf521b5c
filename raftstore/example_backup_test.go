package raftstore_test

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// Restore turns a backup into a new single-node cluster that other nodes can join.
func ExampleRestore() {
	dir, err := os.MkdirTemp("", "raftstore")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	stores := openThreeNodes(dir)
	if _, err := stores[0].Put(ctx, "k", []byte("v")); err != nil {
		log.Fatal(err)
	}

	var file bytes.Buffer // or a file
	if _, err := stores[1].Backup(ctx, &file); err != nil {
		log.Fatal(err)
	}

	for _, s := range stores {
		_ = s.Close()
	}

	cfg := raftstore.Config{Name: "a", Dir: dir + "/restored"}
	info, err := raftstore.Restore(cfg, &file)
	if err != nil {
		log.Fatal(err)
	}

	s, err := raftstore.Open(cfg)
	if err != nil {
		log.Fatal(err)
	}

	kv, err := s.Get(ctx, "k")
	fmt.Println(string(kv.Value), err, "from a copy of", info.Node)
	fmt.Println("another cluster:", s.Stats().Cluster != info.ID)
	_ = s.Close()
	// Output:
	// v <nil> from a copy of b
	// another cluster: true
}

// Query reads like etcd's Range, with filters, sorting, a limit and a total count.
func ExampleStore_Query() {
	dir, err := os.MkdirTemp("", "raftstore")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	s, err := raftstore.Open(raftstore.Config{Name: "a", Dir: dir, BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}

	for _, k := range []string{"c", "a", "b"} {
		if _, err := s.Put(ctx, k, nil); err != nil {
			log.Fatal(err)
		}
	}

	p, err := s.Query(ctx, raftstore.Query{
		Range: raftstore.Range{Limit: 2}, By: raftstore.ByCreate, Order: raftstore.Descending,
	})
	for _, kv := range p.KVs {
		fmt.Println(kv.Key, kv.Create)
	}

	fmt.Println("of", p.Count, "more:", p.More, err)
	_ = s.Close()
	// Output:
	// b 4
	// a 3
	// of 3 more: true <nil>
}
