package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"syscall"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// A node whose disk refuses a write stops, but its process keeps running. After the disk is repaired, open the node
// again. It has every acknowledged write, and catches up from its peers. ErrDiskFull describes an exception for a
// single voter.
func ExampleErrStorage() {
	d := disk.New()
	cfg := raftstore.Config{Name: "a", Dir: "data", FS: d, BootstrapExpect: 1}

	store, err := raftstore.Open(cfg)
	if err != nil {
		log.Fatal(err)
	}

	ctx := context.Background()
	if _, err := store.Put(ctx, "k", []byte("v")); err != nil {
		log.Fatal(err)
	}

	d.Intercept(func(disk.Op) disk.Fault { return disk.Fault{Err: syscall.ENOSPC} }) // the disk fills up
	_, err = store.Put(ctx, "k", []byte("w"))
	fmt.Println("put:", errors.Is(err, raftstore.ErrStorage))
	<-store.Done()
	fmt.Println("full:", errors.Is(store.Err(), syscall.ENOSPC))

	d.Intercept(nil) // space is freed; a real program would retry Open every few seconds
	store, err = raftstore.Open(cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()
	kv, err := store.Get(ctx, "k")
	fmt.Println(len(kv.Value), err)
	// Output:
	// put: true
	// full: true
	// 1 <nil>
}
