package scenarios

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func TestFirstReplicaRejoinsWithAnEmptyDisk(t *testing.T) {
	for name, test := range map[string]struct {
		link      memnet.Link
		heartbeat time.Duration
		mode      memnet.CrashMode
		down      time.Duration
	}{
		"later":                       {link: foundingLAN, mode: memnet.Reset, down: 10 * time.Second},
		"immediately":                 {link: foundingLAN, mode: memnet.Reset},
		"far away":                    {link: foundingWAN, mode: memnet.Silent, down: 10 * time.Second},
		"far away, immediately":       {link: foundingWAN, mode: memnet.Reset},
		"before the others time out":  {link: foundingLAN, mode: memnet.Reset, heartbeat: 10 * time.Second},
		"while a dial to it is stuck": {link: foundingLAN, mode: memnet.Silent, heartbeat: 5 * time.Second, down: 34 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			atFoundingSite(t, 1, test.link, func(s *foundingSite) {
				cluster := s.grow(raftstore.Config{HeartbeatTimeout: test.heartbeat}, "n1", "n2", "n3")
				s.wipe(test.mode, "n1")
				time.Sleep(test.down)
				s.start("n1")

				s.awaitReady()
				s.wantNoOtherCluster(cluster)
			})
		})
	}
}

func TestFoundersAwaitEachAddressInJoin(t *testing.T) {
	for _, founders := range [][]string{{"n1"}, {"n1", "n2", "n3"}} {
		atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
			join := s.addrs(append(founders, "n4")...)
			s.open(raftstore.Config{BootstrapExpect: len(founders), Join: join}, founders...)
			time.Sleep(10 * time.Second)

			got := s.stores["n1"].Stats()
			if got.Cluster != "" || !strings.Contains(got.Waiting, "from "+s.addrs("n4")[0]) {
				s.Fatalf("n1 is in the cluster %q, and waits %q", got.Cluster, got.Waiting)
			}

			s.open(raftstore.Config{Join: s.addrs("n1")}, "n4")
			s.awaitReady()
		})
	}
}

func TestFirstStartListensForAtMostTwoSeconds(t *testing.T) {
	for _, heartbeat := range []time.Duration{0, time.Minute} {
		atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
			began := time.Now()
			s.open(raftstore.Config{BootstrapExpect: 1, HeartbeatTimeout: heartbeat}, "n1")
			s.awaitReady()
			if took := time.Since(began); took > 2*time.Second {
				s.Errorf("the start took %v", took)
			}

			began = time.Now()
			store, err := raftstore.Open(raftstore.Config{
				Name: "n2", Dir: "data", FS: disk.New(), Network: s.net.Host("n2"), BootstrapExpect: 1,
			})
			s.check(err)
			defer store.Close()

			s.check(store.WaitReady(s.Context()))
			if took := time.Since(began); took > 100*time.Millisecond {
				s.Errorf("on port 0 the start took %v", took)
			}
		})
	}
}

func TestFoundersDoNotOutrunTheSurvivors(t *testing.T) {
	atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
		founders := []string{"n1", "n2", "n3"}
		s.open(raftstore.Config{Founders: founders, Join: s.addrs(founders...)}, "n1", "n2", "n3", "n4", "n5")
		cluster := s.awaitReady()
		time.Sleep(15 * time.Second)

		s.wipe(memnet.Reset, founders...)
		s.start(founders...)
		time.Sleep(10 * time.Second)
		s.wantNoOtherCluster(cluster)
	})
}

func TestRetiredFoundersRejoin(t *testing.T) {
	scale.Gate(t)

	atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
		founders, successors := []string{"n1", "n2", "n3"}, []string{"n4", "n5", "n6"}
		s.open(raftstore.Config{Founders: founders, Join: s.addrs(founders...)}, append(founders, successors...)...)
		cluster := s.awaitReady()
		time.Sleep(15 * time.Second)

		for _, name := range founders {
			s.check(s.stores[name].Retire(s.Context()))
			s.wipe(memnet.Silent, name)
		}

		s.crash(memnet.Reset, successors...)
		s.start(successors...)
		time.Sleep(20 * time.Second)

		s.start(founders...)
		s.awaitReady()
		s.wantNoOtherCluster(cluster)
	})
}

// Only a follower has the address in its Join, and no member has the name.
func TestRetiredFounderWaitsEvenAfterTheCallsEnd(t *testing.T) {
	atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
		s.grow(raftstore.Config{}, "n2", "n3", "n4")
		s.crash(memnet.Reset, "n4")
		s.open(raftstore.Config{Join: s.addrs("n1", "n2")}, "n4")
		time.Sleep(3 * time.Second)

		s.open(raftstore.Config{BootstrapExpect: 1}, "n1")
		time.Sleep(3 * time.Second)
		s.crash(memnet.Reset, "n2", "n3", "n4")
		time.Sleep(time.Minute)

		got := s.stores["n1"].Stats()
		if got.Cluster != "" || !strings.Contains(got.Waiting, "called from "+s.addrs("n2")[0]) {
			s.Errorf("n1 is in the cluster %q, and waits %q", got.Cluster, got.Waiting)
		}
	})
}

func TestOtherClustersDoNotHoldAFounder(t *testing.T) {
	otherSecret, err := raftstore.SecretTLS("n1", "Zi5oXu0AeN3gJs6FdH1pYc8WmL4zTb9RxK2nV7qQ")
	if err != nil {
		t.Fatal(err)
	}

	for _, cfg := range []raftstore.Config{{Cluster: "other"}, {TLS: otherSecret}} {
		atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
			s.grow(raftstore.Config{}, "n1", "n2", "n3")
			s.wipe(memnet.Reset, "n1")

			cfg.BootstrapExpect = 1
			s.open(cfg, "n1")
			time.Sleep(2 * time.Second)
			if got := s.stores["n1"].Stats(); !got.Leading {
				s.Errorf("n1 waits %q", got.Waiting)
			}
		})
	}
}

func TestSurvivorsDoNotStopARecoveredCluster(t *testing.T) {
	atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
		old := s.grow(raftstore.Config{}, "n1", "n2", "n3")
		s.crash(memnet.Reset, "n1")
		_, err := raftstore.Recover(raftstore.Config{Dir: "data", FS: s.disks["n1"], Listen: s.addrs("n1")[0]})
		s.check(err)

		s.start("n1")
		s.open(raftstore.Config{Join: s.addrs("n1")}, "n4")
		time.Sleep(10 * time.Second)

		_, err = s.stores["n4"].Put(s.Context(), "k", nil)
		if outsiders := s.listOutsiders(old); err != nil || fmt.Sprint(outsiders) != "[n1 n4]" {
			s.Errorf("the new cluster has %v: %v", outsiders, err)
		}
	})
}

// countPassingDials leaves out the connections that stay open. Raft adds one to its pool whenever a heartbeat first
// meets another request to that follower.
func countPassingDials(s memnet.Stats) uint64 { return s.Dials - s.Streams + s.Closed }

func TestOnlyTheLeaderTellsAndOnlyWhileNeeded(t *testing.T) {
	atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
		const period = 6 * time.Second
		countDials := func(join ...string) uint64 {
			s.crash(memnet.Reset, s.running()...)
			s.open(raftstore.Config{BootstrapExpect: 3, Join: join}, "n1", "n2", "n3")
			s.awaitReady()
			time.Sleep(10 * time.Second)

			before := countPassingDials(s.net.Stats())
			time.Sleep(period)
			return countPassingDials(s.net.Stats()) - before
		}

		aliases := []string{"n1:7001", "n2:7001", "n3:7001"}
		if dials := countDials(aliases...); dials > 0 {
			s.Errorf("%d dials while each address is a member's", dials)
		}
		if dials := countDials(append(aliases, s.addrs("n4")...)...); dials != uint64(period/(300*time.Millisecond)) {
			s.Errorf("%d dials with one address that is no member's", dials)
		}
	})
}

// n3 proposes a cluster with n4, which accepts, and n5, which still waits for an address. Then a lower name appears.
func TestLosingProposalsBindNobody(t *testing.T) {
	atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
		cfg := raftstore.Config{BootstrapExpect: 3, Join: s.addrs("n4")}
		s.open(cfg, "n3", "n4")
		s.open(raftstore.Config{BootstrapExpect: 3, Join: s.addrs("n1", "n4")}, "n5")
		time.Sleep(3 * time.Second)
		if got := s.stores["n4"].Stats().Waiting; !strings.Contains(got, "for n3 to complete") {
			s.Fatalf("n4 waits %q", got)
		}

		s.open(cfg, "n2")
		s.awaitReady()
	})
}

func TestReplicaWithoutJoinFollowsACall(t *testing.T) {
	atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
		s.grow(raftstore.Config{}, "n1", "n2", "n3")
		s.wipe(memnet.Reset, "n3")
		s.open(raftstore.Config{}, "n3")
		s.awaitReady()
	})
}

// namingNetwork resolves each name to the addresses of some hosts.
type namingNetwork struct {
	*memnet.Host
	lookUp func() []string
}

func (n namingNetwork) LookupHost(context.Context, string) ([]string, error) { return n.lookUp(), nil }

func TestNameInJoinIsLookedUpOnlyWhileNeeded(t *testing.T) {
	atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
		var lookups atomic.Int32
		s.lookUp = func() (hosts []string) {
			lookups.Add(1)
			for _, name := range []string{"n1", "n2", "n3"} {
				hosts = append(hosts, s.net.Host(name).Addr().String())
			}
			return hosts
		}

		s.open(raftstore.Config{BootstrapExpect: 3, Join: []string{"store:7001"}}, "n1", "n2", "n3")
		s.awaitReady()
		time.Sleep(5 * time.Second)

		lookups.Store(0)
		time.Sleep(90 * time.Second)
		if n := lookups.Load(); n > 0 {
			s.Errorf("%d lookups while all members are up", n)
		}
	})
}

// A machine that is reset closes no connection, so its followers must notice the silence before it has listened.
func TestResetLeaderFoundsNothing(t *testing.T) {
	scale.Gate(t)

	for seed := range uint64(3) {
		for _, c := range []struct {
			link                memnet.Link
			heartbeat, downtime time.Duration
		}{
			{foundingWAN, 0, time.Second}, {foundingLAN, 2 * time.Second, 300 * time.Millisecond},
			{foundingLAN, 5 * time.Second, 5 * time.Second},
		} {
			c.link.Loss = 0 // a lost packet can make a call too late
			atFoundingSite(t, seed, c.link, func(s *foundingSite) {
				cluster := s.grow(raftstore.Config{HeartbeatTimeout: c.heartbeat}, "n1", "n2", "n3")
				time.Sleep(time.Duration(seed) * 930 * time.Millisecond)

				s.wipe(memnet.Silent, "n1")
				time.Sleep(c.downtime)
				s.start("n1")
				time.Sleep(6 * time.Second)
				s.wantNoOtherCluster(cluster)
			})
		}
	}
}

func TestFounderAtANewAddressBehindAName(t *testing.T) {
	scale.Gate(t)

	link := foundingWAN
	link.Loss = 0
	for seed := range uint64(4) {
		atFoundingSite(t, seed, link, func(s *foundingSite) {
			var machine atomic.Value
			machine.Store("n1")
			s.lookUp = func() []string { return []string{s.net.Host(machine.Load().(string)).Addr().String()} }

			s.open(raftstore.Config{BootstrapExpect: 1}, "n1")
			s.open(raftstore.Config{Join: []string{"first:7001"}}, "n2", "n3")
			cluster := s.awaitReady()
			time.Sleep(30 * time.Second)

			s.wipe(memnet.Reset, "n1")
			time.Sleep(20*time.Second + time.Duration(seed)*730*time.Millisecond)
			machine.Store("m1")
			s.open(raftstore.Config{Name: "n1", BootstrapExpect: 1}, "m1")
			time.Sleep(15 * time.Second)
			s.wantNoOtherCluster(cluster)
		})
	}
}

// The empty replicas start before the recovered one, while the old survivors call them.
func TestSurvivorsWithoutAQuorumCaptureNobody(t *testing.T) {
	atFoundingSite(t, 1, foundingLAN, func(s *foundingSite) {
		founders := []string{"n1", "n2", "n3"}
		s.open(raftstore.Config{Founders: founders, Join: s.addrs(founders...)}, "n1", "n2", "n3", "n4", "n5")
		old := s.awaitReady()
		time.Sleep(15 * time.Second)

		s.wipe(memnet.Reset, "n2", "n3")
		s.crash(memnet.Reset, "n1")
		_, err := raftstore.Recover(raftstore.Config{Dir: "data", FS: s.disks["n1"], Listen: s.addrs("n1")[0]})
		s.check(err)
		time.Sleep(3 * time.Second)

		s.open(raftstore.Config{Founders: founders, Join: s.addrs("n1")}, "n2", "n3")
		time.Sleep(time.Second)
		s.start("n1")
		time.Sleep(8 * time.Second)
		if got := s.listOutsiders(old); !slices.Equal(got, founders) {
			s.Errorf("the new cluster has %v", got)
		}
	})
}
