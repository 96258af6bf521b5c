// This program forms a replicated store of three nodes, and keeps using it after one node has shut down. In production,
// each node is a process on a machine of its own.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	// Without a deadline, a call waits for as long as the cluster has no quorum.
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()

	dir, err := os.MkdirTemp("", "raftstore")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()

	secret := rand.Text() // in production, keep it in a file and use raftstore.LoadSecret
	stores := map[string]*raftstore.Store{}

	var join []string
	for _, name := range []string{"n1", "n2", "n3"} {
		store, err := openNode(name, filepath.Join(dir, name), secret, join)
		if err != nil {
			return fmt.Errorf("opening %s: %w", name, err)
		}
		defer store.Close()

		stores[name] = store
		join = append(join, store.AdvertisedHost())
	}

	for name, store := range stores {
		if err := store.WaitReady(ctx); err != nil {
			return fmt.Errorf("waiting for %s: %w", name, err)
		}
	}

	// Any node serves any call, whether it is the leader or not.
	if _, err := stores["n1"].Put(ctx, "waiting/42", []byte("send the invoice")); err != nil {
		return fmt.Errorf("adding a job: %w", err)
	}
	fmt.Println("n1 added job 42")

	if err := stores["n1"].Shutdown(ctx); err != nil {
		return fmt.Errorf("shutting n1 down: %w", err)
	}
	fmt.Println("n1 shut down")

	if err := claimJob(ctx, stores["n2"], "42"); err != nil {
		return fmt.Errorf("claiming the job: %w", err)
	}
	fmt.Println("n2 claimed job 42")

	job, err := stores["n3"].Get(ctx, "running/42")
	if err != nil {
		return fmt.Errorf("reading the job: %w", err)
	}
	fmt.Printf("n3 reads %s: %s\n", job.Key, job.Value)

	return nil
}

func openNode(name, dir, secret string, join []string) (*raftstore.Store, error) {
	tlsConfig, err := raftstore.SecretTLS(name, secret)
	if err != nil {
		return nil, err
	}

	return raftstore.Open(raftstore.Config{
		Name:            name,
		Dir:             dir,
		Listen:          "127.0.0.1:0", // in production, the machine's address and a fixed port
		Join:            join,          // in production, the addresses of all three
		BootstrapExpect: 3,             // leave it out on nodes that you add later
		TLS:             tlsConfig,
	})
}

// claimJob moves a job in one transaction, so only one of several callers succeeds.
func claimJob(ctx context.Context, store *raftstore.Store, id string) error {
	// After a conflict, Update calls the function again, so the function must have no side effects.
	_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
		job, err := tx.Get("waiting/" + id)
		if err != nil {
			return err
		}

		tx.Delete("waiting/" + id)
		tx.Put("running/"+id, job.Value)

		return nil
	})

	return err
}
