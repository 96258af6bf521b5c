package raftstore_test

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// addrOf returns the address for a store on a host.
func addrOf(t *testing.T, c *raftstoretest.Cluster, host string) string {
	l, err := c.Network(host).Listen(t.Context(), "tcp", ":0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	return fmt.Sprint(netip.MustParseAddrPort(l.Addr().String()).Addr(), ":7000")
}

// openOnHost opens a node with an empty directory.
func openOnHost(t *testing.T, c *raftstoretest.Cluster, host string, cfg raftstore.Config) *raftstore.Store {
	cfg.Dir, cfg.FS, cfg.Network, cfg.Listen = "data", disk.New(), c.Network(host), addrOf(t, c, host)
	return openStore(t, cfg)
}

// A new node gets the address of n2. Then n0 loses its quorum, and calls that address.
func TestEmptyNodeAtAReusedAddress(t *testing.T) {
	const nowhere = "10.77.0.99:7000"

	for name, test := range map[string]struct {
		cfg       raftstore.Config
		discovers bool
		isSeed    bool
		joins     bool
	}{
		"with Join":            {cfg: raftstore.Config{Name: "b", Join: []string{nowhere}}},
		"as a founder":         {cfg: raftstore.Config{Name: "b", Join: []string{nowhere}, BootstrapExpect: 3}},
		"with discovery":       {cfg: raftstore.Config{Name: "b"}, discovers: true},
		"as the only seed":     {cfg: raftstore.Config{Name: "b", BootstrapExpect: 3}, isSeed: true},
		"with neither":         {cfg: raftstore.Config{Name: "b"}, joins: true},
		"with a member's name": {cfg: raftstore.Config{Name: "n2", Join: []string{nowhere}}, joins: true},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				c := raftstoretest.New(t, 3)
				cluster := c.Node("n0").Stats().Cluster
				c.Stop("n2")
				c.Stop("n1")
				time.Sleep(2 * time.Second)

				if test.isSeed {
					test.cfg.Join = []string{addrOf(t, c, "n2")}
				}

				s := openOnHost(t, c, "n2", test.cfg)
				if test.discovers {
					go s.Discover(ctx, clusterparts.Of(raftstore.Peer.Key))
				}

				// It must not lead another node there either.
				next := openOnHost(t, c, "next", raftstore.Config{Name: "next", Join: []string{s.AdvertisedHost()}})
				time.Sleep(3 * time.Second)
				c.Restart("n1")
				time.Sleep(5 * time.Second)

				for _, s := range []*raftstore.Store{s, next} {
					if got := s.Stats(); (got.Cluster == cluster) != test.joins {
						t.Errorf("%s is in the cluster %q, and the caller in %q", got.Name, got.Cluster, cluster)
					}
				}
				if peers := c.Leader().Peers(); !test.joins && len(peers) != 3 {
					t.Errorf("the caller's cluster has %+v", peers)
				}
			})
		})
	}
}

// The Join of a0 and a1 still has an address that now belongs to a founder of another cluster.
func TestFoundersOfTwoClustersStayApart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.Empty(t)
		open := func(name string, founders []string, hosts ...string) *raftstore.Store {
			cfg := raftstore.Config{Name: name, Founders: founders}
			for _, host := range hosts {
				cfg.Join = append(cfg.Join, addrOf(t, c, host))
			}
			return openOnHost(t, c, name, cfg)
		}

		a, b := []string{"a0", "a1", "a2"}, []string{"b0", "b1", "b2"}
		first := open("b0", b, "b1")
		strangers := []*raftstore.Store{open("a0", a, "a1", "b0"), open("a1", a, "a0", "b0")}
		open("b1", b, "b0")
		time.Sleep(5 * time.Second)
		if got := first.Stats().Cluster; got != "" {
			t.Fatalf("b0 has formed a cluster with %+v", first.Peers())
		}

		for _, s := range strangers {
			s.Close()
		}

		open("b2", b, "b0")
		if err := first.WaitReady(timeoutContext(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
	})
}

// The seeds list none of the other nodes, and a single seed is not even among the first voters.
func TestNodesMeetAtTheirSeeds(t *testing.T) {
	for _, seeds := range [][]string{{"d"}, {"a", "d"}} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.Empty(t)
			cfg := raftstore.Config{Founders: []string{"a", "b", "c"}}
			for _, seed := range seeds {
				cfg.Join = append(cfg.Join, addrOf(t, c, seed))
			}

			var stores []*raftstore.Store
			for _, name := range []string{"a", "b", "c", "d"} {
				cfg.Name = name
				stores = append(stores, openOnHost(t, c, name, cfg))
			}

			for _, s := range stores {
				if err := s.WaitReady(timeoutContext(t, time.Minute)); err != nil {
					t.Fatalf("with the seeds %v: %v", seeds, err)
				}
			}
		})
	}
}

func TestFounderIgnoresCallersUntilItReachesItsSeeds(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.Empty(t)
		open := func(name, seed string) *raftstore.Store {
			cfg := raftstore.Config{Name: name, BootstrapExpect: 2, Join: []string{addrOf(t, c, seed)}}
			return openOnHost(t, c, name, cfg)
		}

		s := open("b0", "b1")
		open("a0", "b0")
		time.Sleep(5 * time.Second)
		if s.Stats().Cluster != "" {
			t.Errorf("b0 has formed a cluster with %+v", s.Peers())
		}
	})
}
