package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/membership"
	"github.com/hashicorp/memberlist"
)

const (
	gossipNodes    = 10
	gossipClusters = 5 // concurrent samples: the time to detect an exit depends on the random probe order
	gossipJoins    = 6 // repetitions for joining, which is quick
)

// Ten nodes on real loopback sockets. Both sides use the timings of our LAN preset: probe 500 ms, timeout 200 ms,
// gossip 100 ms. The targets require that we are no slower than the underlying memberlist, with slack for randomness
// and because we join seeds in the background.
var membershipRows = []row{
	{
		area:   "membership",
		work:   "10 nodes: from the first Open until all see all",
		unit:   "ms",
		peer:   "memberlist 0.6.0",
		target: ratioAtMost(1.3),
		ours:   measureGossip(gossipJoins, openOurs, untilJoined),
		theirs: measureGossip(gossipJoins, openMemberlist, untilJoined),
	},
	{
		area:   "membership",
		work:   "10 nodes: one exits, until all others show it",
		unit:   "ms",
		peer:   "memberlist 0.6.0",
		target: ratioAtMost(1.2),
		ours:   measureGossip(1, openOurs, untilExitSeen),
		theirs: measureGossip(1, openMemberlist, untilExitSeen),
	},
}

// gossipNode is a node of either contender.
type gossipNode interface {
	seedAddress() string // the address to join at
	aliveCount() int     // live nodes in its view, including itself
	exit() error         // close its sockets without notifying the others; the machine stays up
}

// measureGossip repeatedly measures several concurrent clusters, and returns the mean in milliseconds.
func measureGossip(times int, open func(i int, seed string) (gossipNode, error),
	measure func(context.Context, func(i int, seed string) (gossipNode, error)) (time.Duration, error)) measureFunc {
	return func(ctx context.Context) (float64, error) {
		var sum time.Duration
		for range times {
			var took [gossipClusters]time.Duration
			var errs [gossipClusters]error
			var wg sync.WaitGroup
			for i := range gossipClusters {
				wg.Go(func() { took[i], errs[i] = measure(ctx, open) })
			}

			wg.Wait()
			if err := errors.Join(errs[:]...); err != nil {
				return 0, err
			}

			for _, d := range took {
				sum += d
			}
		}

		return toMillis(sum) / float64(times*gossipClusters), nil
	}
}

func untilJoined(ctx context.Context, open func(i int, seed string) (gossipNode, error)) (time.Duration, error) {
	from := time.Now()
	nodes, err := openGossip(ctx, open)
	took := time.Since(from)
	return took, errors.Join(err, exitAll(nodes))
}

func untilExitSeen(ctx context.Context, open func(i int, seed string) (gossipNode, error)) (time.Duration, error) {
	nodes, err := openGossip(ctx, open)
	if err != nil {
		return 0, errors.Join(err, exitAll(nodes))
	}

	from := time.Now()
	err = nodes[gossipNodes-1].exit()
	if err == nil {
		err = waitUp(ctx, nodes[:gossipNodes-1], gossipNodes-1)
	}

	took := time.Since(from)
	return took, errors.Join(err, exitAll(nodes))
}

// openGossip opens all nodes, one after the other, and waits until each sees all.
func openGossip(
	ctx context.Context, open func(i int, seed string) (gossipNode, error),
) (nodes []gossipNode, err error) {
	seed := ""
	for i := range gossipNodes {
		n, err := open(i, seed)
		if err != nil {
			return nodes, err
		}
		nodes = append(nodes, n)
		if i == 0 {
			seed = n.seedAddress()
		}
	}

	return nodes, waitUp(ctx, nodes, gossipNodes)
}

// waitUp waits until each node sees want nodes up.
func waitUp(ctx context.Context, nodes []gossipNode, want int) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()

	for _, n := range nodes {
		for n.aliveCount() != want {
			select {
			case <-tick.C:
			case <-ctx.Done():
				return fmt.Errorf("a node sees %d nodes up, not %d: %w", n.aliveCount(), want, ctx.Err())
			}
		}
	}

	return nil
}

func exitAll(nodes []gossipNode) (err error) {
	for _, n := range nodes {
		err = errors.Join(err, n.exit())
	}
	return err
}

type ourMember struct{ *membership.Members }

func openOurs(i int, seed string) (gossipNode, error) {
	cfg := membership.Config{Name: fmt.Sprint("n", i), Cluster: "c"}
	if seed != "" {
		cfg.Seeds = []string{seed}
	}
	m, err := membership.Open(cfg)
	return ourMember{m}, err
}

func (m ourMember) seedAddress() string { return m.Addr().String() }
func (m ourMember) exit() error         { return m.Close() }
func (m ourMember) aliveCount() int {
	s := m.Stats()
	return s.Alive + s.Suspect
}

type bareMember struct{ *memberlist.Memberlist }

func openMemberlist(i int, seed string) (gossipNode, error) {
	cfg := memberlist.DefaultLANConfig()
	cfg.Name = fmt.Sprint("n", i)
	cfg.BindAddr, cfg.BindPort, cfg.AdvertisePort = "127.0.0.1", 0, 0
	cfg.ProbeInterval = 500 * time.Millisecond
	cfg.ProbeTimeout = 200 * time.Millisecond
	cfg.GossipInterval = 100 * time.Millisecond
	cfg.Logger = log.New(io.Discard, "", 0)

	m, err := memberlist.Create(cfg)
	if err != nil {
		return nil, err
	}
	if seed != "" {
		if _, err := m.Join([]string{seed}); err != nil {
			return nil, errors.Join(err, m.Shutdown())
		}
	}

	return bareMember{m}, nil
}

func (m bareMember) seedAddress() string {
	n := m.LocalNode()
	return net.JoinHostPort(n.Addr.String(), strconv.Itoa(int(n.Port)))
}
func (m bareMember) exit() error     { return m.Shutdown() }
func (m bareMember) aliveCount() int { return m.NumMembers() }
