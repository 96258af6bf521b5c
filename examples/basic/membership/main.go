// This program starts two members that find each other by gossip. One watches the other join and leave. In production,
// each member is a process on a machine of its own.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/membership"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()

	secret := rand.Text() // in production, keep it in a file and use membership.LoadSecret

	n1, err := openMember("n1", "web", secret)
	if err != nil {
		return fmt.Errorf("opening n1: %w", err)
	}
	defer n1.Close()

	n2, err := openMember("n2", "cache", secret, n1.Addr().String())
	if err != nil {
		return fmt.Errorf("opening n2: %w", err)
	}
	defer n2.Close()

	if err := n2.WaitReady(ctx, 2); err != nil {
		return fmt.Errorf("joining: %w", err)
	}

	cache, err := waitFor(ctx, n1, func(m membership.Member) bool {
		return m.State.Up() && m.Attributes.Labels["role"] == "cache"
	})
	if err != nil {
		return fmt.Errorf("looking for a cache: %w", err)
	}
	fmt.Println("n1 found the cache", cache.Name)

	// Leave is for good. Before a restart, call Shutdown instead.
	if err := n2.Leave(ctx); err != nil {
		return fmt.Errorf("leaving: %w", err)
	}

	gone, err := waitFor(ctx, n1, func(m membership.Member) bool { return !m.State.Up() })
	if err != nil {
		return fmt.Errorf("waiting for the departure: %w", err)
	}
	fmt.Println("n1 sees that", gone.Name, "is gone")

	return nil
}

func openMember(name, role, secret string, seeds ...string) (*membership.Members, error) {
	tlsConfig, err := membership.SecretTLS(name, secret)
	if err != nil {
		return nil, err
	}

	return membership.Open(membership.Config{
		Name:       name,
		Cluster:    "shop",
		Listen:     "127.0.0.1:0", // in production, a fixed port that is open for UDP and TCP
		Seeds:      seeds,         // in production, the same two or three addresses on all members
		TLS:        tlsConfig,
		Attributes: membership.Attributes{Labels: clusterparts.Labels{"role": role}},
	})
}

// waitFor returns the first member that matches. A watch yields all known members, and then each change.
func waitFor(
	ctx context.Context, members *membership.Members, matches func(membership.Member) bool,
) (membership.Member, error) {
	for event, err := range members.Watch(ctx) {
		if err != nil {
			return membership.Member{}, err
		}

		if event.Op == clusterparts.Put && matches(event.Value) {
			return event.Value, nil
		}
	}

	return membership.Member{}, ctx.Err()
}
