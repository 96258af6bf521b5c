package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// openSingleNode opens a single-node cluster. stop closes and deletes it.
func openSingleNode() (s *raftstore.Store, stop func()) {
	dir, err := os.MkdirTemp("", "raftstore")
	if err != nil {
		log.Fatal(err)
	}

	s, err = raftstore.Open(raftstore.Config{Name: "a", Dir: dir, BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}

	return s, func() {
		s.Close()
		os.RemoveAll(dir)
	}
}

// Any caller can follow an election.
func ExampleStore_Observe() {
	s, stop := openSingleNode()
	defer stop()
	ctx := context.Background()

	leading, err := s.Campaign(ctx, "boss", []byte("10.0.0.1:80"))
	if err != nil {
		log.Fatal(err)
	}

	if err := leading.Proclaim(ctx, []byte("10.0.0.1:443")); err != nil {
		log.Fatal(err)
	}

	for l, err := range s.Observe(ctx, "boss") {
		if err != nil {
			log.Fatal(err)
		}

		if l.Token == 0 {
			fmt.Println("nobody leads")
			break
		}

		fmt.Printf("%s leads\n", l.Value)
		if err := leading.Release(ctx); err != nil {
			log.Fatal(err)
		}
	}
	// Output:
	// 10.0.0.1:443 leads
	// nobody leads
}

// A lease with a chosen ID that the caller renews, for example on behalf of a client.
func ExampleStore_GrantLease() {
	s, stop := openSingleNode()
	defer stop()
	ctx := context.Background()

	const client raftstore.LeaseID = 4711
	if _, err := s.GrantLease(ctx, client, time.Minute); err != nil {
		log.Fatal(err)
	}
	if _, err := s.Put(ctx, "online/4711", nil, raftstore.OnLease(client)); err != nil {
		log.Fatal(err)
	}
	if _, err := s.KeepAlive(ctx, client); err != nil { // on each heartbeat of the client
		log.Fatal(err)
	}

	keys, err := s.LeaseKeys(ctx, client)
	fmt.Println(keys, err)
	if err := s.Revoke(ctx, client); err != nil { // the client disconnects
		log.Fatal(err)
	}

	_, err = s.KeepAlive(ctx, client)
	fmt.Println("gone:", errors.Is(err, raftstore.ErrNoLease))
	// Output:
	// [online/4711] <nil>
	// gone: true
}

// A registered key lasts as long as its process wants it, and goes soon after a crash.
func ExampleStore_Register() {
	s, stop := openSingleNode()
	defer stop()
	ctx, leave := context.WithCancel(context.Background())

	err := s.Register(ctx, "/peers/a", []byte("10.0.0.1:80"), func(ctx context.Context, _ *raftstore.Held) error {
		defer leave()
		for peer, err := range s.Range(ctx, raftstore.Range{Prefix: "/peers/"}) {
			if err != nil {
				return err
			}
			fmt.Printf("%s is at %s\n", peer.Key, peer.Value)
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}

	_, err = s.Get(context.Background(), "/peers/a")
	fmt.Println("it has left:", errors.Is(err, raftstore.ErrNotFound))
	// Output:
	// /peers/a is at 10.0.0.1:80
	// it has left: true
}
