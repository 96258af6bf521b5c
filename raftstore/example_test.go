package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// openThreeNodes opens three nodes in this process, which find each other and form a cluster.
func openThreeNodes(dir string) (stores []*raftstore.Store) {
	var join []string
	for _, name := range []string{"a", "b", "c"} {
		s, err := raftstore.Open(raftstore.Config{Name: name, Dir: dir + "/" + name, BootstrapExpect: 3, Join: join})
		if err != nil {
			log.Fatal(err)
		}
		join = append(join, s.AdvertisedHost())
		stores = append(stores, s)
	}

	return stores
}

// Three nodes of one process; each serves every call.
func Example() {
	dir, err := os.MkdirTemp("", "raftstore")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	stores := openThreeNodes(dir)
	rev, err := stores[1].Put(ctx, "greeting", []byte("hello"))
	if err != nil {
		log.Fatal(err)
	}
	kv, err := stores[2].Get(ctx, "greeting")
	fmt.Println(string(kv.Value), kv.Mod == rev, err)

	_, err = stores[0].Put(ctx, "greeting", []byte("hi"), raftstore.IfAbsent())
	fmt.Println(errors.Is(err, raftstore.ErrConflict))

	for _, s := range stores {
		if err := s.Close(); err != nil {
			log.Fatal(err)
		}
	}
	// Output:
	// hello true <nil>
	// true
}

// Update is a serializable read-modify-write.
func ExampleStore_Update() {
	dir, err := os.MkdirTemp("", "raftstore")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	ctx := context.Background()
	s, err := raftstore.Open(raftstore.Config{Name: "a", Dir: dir, BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close()

	for range 3 {
		_, err = s.Update(ctx, func(tx *raftstore.Tx) error {
			kv, err := tx.Get("visits")
			if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
				return err
			}
			tx.Put("visits", append(kv.Value, '|'))
			return nil
		})

		if err != nil {
			log.Fatal(err)
		}
	}

	kv, err := s.Get(ctx, "visits")
	fmt.Println(string(kv.Value), kv.Version, err)
	// Output: ||| 3 <nil>
}

// A watch is a snapshot, Synced, and then every change.
func ExampleStore_Watch() {
	dir, err := os.MkdirTemp("", "raftstore")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	ctx := context.Background()
	s, err := raftstore.Open(raftstore.Config{Name: "a", Dir: dir, BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close()

	if _, err := s.Put(ctx, "pods/a", []byte("running")); err != nil {
		log.Fatal(err)
	}

	for ev, err := range s.Watch(ctx, raftstore.Range{Prefix: "pods/"}) {
		if err != nil {
			log.Fatal(err)
		}

		fmt.Printf("%v %q %q\n", ev.Op, ev.Key, ev.Value.Value)
		switch ev.Op {
		case clusterparts.Synced:
			if _, err := s.Delete(ctx, "pods/a"); err != nil {
				log.Fatal(err)
			}
		case clusterparts.Progress:
			return // the deletion's revision is complete
		}
	}
	// Output:
	// Put "pods/a" "running"
	// Synced "" ""
	// Delete "pods/a" ""
	// Progress "" ""
}

// A lock's fence makes a write depend on the lock still being held.
func ExampleStore_Lock() {
	dir, err := os.MkdirTemp("", "raftstore")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	ctx := context.Background()
	s, err := raftstore.Open(raftstore.Config{Name: "a", Dir: dir, BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close()

	held, err := s.Lock(ctx, "locks/migration")
	if err != nil {
		log.Fatal(err)
	}

	_, err = s.Put(ctx, "schema", []byte("2"), raftstore.If(held.Fence()))
	fmt.Println("while held:", err)
	if err := held.Release(ctx); err != nil {
		log.Fatal(err)
	}

	_, err = s.Put(ctx, "schema", []byte("3"), raftstore.If(held.Fence()))
	fmt.Println("afterwards, a conflict:", errors.Is(err, raftstore.ErrConflict))
	// Output:
	// while held: <nil>
	// afterwards, a conflict: true
}
