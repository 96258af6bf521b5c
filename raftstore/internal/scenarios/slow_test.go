package scenarios

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// With default settings, a cluster forms, grows, reports its failure tolerance, and survives as many failures.
func TestSlowIsNotBroken(t *testing.T) {
	scale.Gate(t)

	const ms = time.Millisecond
	for name, site := range map[string]slowSite{
		"links":        {link: memnet.Link{Latency: 200 * ms, Loss: 0.01}},
		"disks":        {link: memnet.Link{Latency: ms}, sync: 400 * ms},
		"both":         {link: memnet.Link{Latency: 200 * ms, Loss: 0.01}, sync: 400 * ms},
		"slower links": {link: memnet.Link{Latency: 800 * ms, Loss: 0.01}, heartbeat: 2000 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range scale.Seeds(t, 10) {
				synctest.Test(t, func(t *testing.T) { site.run(t, seed) })
			}
		})
	}
}

type slowSite struct {
	link            memnet.Link
	sync, heartbeat time.Duration
}

func (s slowSite) open(t *testing.T, network *memnet.Net, name string) *raftstore.Store {
	volume := disk.New()
	volume.Intercept(func(op disk.Op) disk.Fault {
		if op.Kind == disk.WriteSync || op.Kind == disk.Sync {
			time.Sleep(s.sync)
		}
		return disk.Fault{}
	})

	secret, err := raftstore.SecretTLS(name, "7f3a9c1e5b8d2046af71c93e0b5d8246")
	if err != nil {
		t.Fatal(err)
	}

	host := network.Host(name)
	store, err := raftstore.Open(raftstore.Config{
		Name: name, Dir: "data", FS: volume, Network: host, TLS: secret, HeartbeatTimeout: s.heartbeat,
		Listen: fmt.Sprint(host.Addr(), ":7100"), Join: []string{fmt.Sprint(network.Host("a").Addr(), ":7100")},
		Founders: []string{"a", "b", "c"}, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
	})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { store.Close() })
	return store
}

func (s slowSite) run(t *testing.T, seed uint64) {
	network := memnet.New(memnet.Config{Seed: seed, Link: s.link})
	t.Cleanup(func() { network.Close() })

	unit := 2 * cmp.Or(s.heartbeat, 500*time.Millisecond)
	stores := map[string]*raftstore.Store{}
	writeOnAll := func(when string) (last raftstore.Stats) {
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 60*unit)
		defer cancel()

		for name, store := range stores {
			if _, err := store.Put(ctx, "k", nil); err != nil {
				t.Fatalf("%s, on %s: %v", when, name, err)
			}
			last = store.Stats()
		}

		t.Logf("%s: %v, term %d", when, time.Since(began), last.Term)
		return last
	}

	for _, name := range []string{"a", "b", "c", "d", "e"} {
		stores[name] = s.open(t, network, name)
	}
	formed := writeOnAll("at the start")
	time.Sleep(40 * unit)

	// Several lost packets in one probe look like a broken link.
	var tolerances []int
	for range 5 {
		quorum, err := stores["e"].CheckQuorum(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		tolerances = append(tolerances, quorum.FailureTolerance())
	}
	if slices.Sorted(slices.Values(tolerances))[1] != 2 {
		t.Errorf("five voters have the tolerances %v", tolerances)
	}

	now := writeOnAll("after the growth")
	if now.Term != formed.Term {
		t.Errorf("the term has risen from %d to %d without a failure", formed.Term, now.Term)
	}

	for range 2 {
		network.Host(now.Leader).Crash(memnet.Silent)
		stores[now.Leader].Close()
		delete(stores, now.Leader)
		now = writeOnAll("after the leader's crash")
	}
}

// A round trip takes longer than the heartbeat timeout, within which Raft's leader expects a quorum to respond.
func TestLeaderStaysOnSlowLinks(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(memnet.Config{Link: memnet.Link{Latency: 300 * time.Millisecond}})
		t.Cleanup(func() { network.Close() })

		store := slowSite{}.open(t, network, "a")
		slowSite{}.open(t, network, "b")
		slowSite{}.open(t, network, "c")
		time.Sleep(time.Minute)

		before := store.Stats()
		time.Sleep(30 * time.Second)
		if now := store.Stats(); now.Leader == "" || now.Term != before.Term {
			t.Errorf("%q leads in term %d, after %q in term %d", now.Leader, now.Term, before.Leader, before.Term)
		}
	})
}

// The successor has one election. If that times out, the old leader has the longest log, and may win again and again.
func TestTransferOnSlowDisksTakesOneElection(t *testing.T) {
	scale.Gate(t)

	const slow = 400 * time.Millisecond
	for name, syncs := range map[string][]time.Duration{"all": {slow, slow, slow}, "all but one": {0, slow, slow}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := memnet.New(memnet.Config{Link: memnet.Link{Latency: time.Millisecond}})
				t.Cleanup(func() { network.Close() })

				names := []string{"a", "b", "c"}
				stores := map[string]*raftstore.Store{}
				for i, name := range names {
					stores[name] = slowSite{sync: syncs[i]}.open(t, network, name)
				}
				time.Sleep(time.Minute)

				for range 6 {
					before := stores["a"].Stats()
					next := names[(slices.Index(names, before.Leader)+1)%len(names)]
					if err := stores[before.Leader].TransferLeadership(t.Context(), next); err != nil {
						t.Fatal(err)
					}

					time.Sleep(10 * time.Second)
					if now := stores["a"].Stats(); now.Leader != next || now.Term != before.Term+1 {
						t.Fatalf("%q leads in term %d, want %s in term %d", now.Leader, now.Term, next, before.Term+1)
					}
				}
			})
		})
	}
}

func TestSlowLinkBetweenFollowersIsNotBroken(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		network := memnet.New(memnet.Config{Link: memnet.Link{Latency: time.Millisecond}})
		t.Cleanup(func() { network.Close() })

		names := []string{"a", "b", "c"}
		stores := map[string]*raftstore.Store{}
		for _, name := range names {
			stores[name] = slowSite{}.open(t, network, name)
		}
		time.Sleep(5 * time.Second)

		followers := slices.DeleteFunc(names, func(name string) bool { return stores[name].Stats().Leading })
		network.SetLink(followers[0], followers[1], memnet.Link{Latency: 200 * time.Millisecond})
		network.SetLink(followers[1], followers[0], memnet.Link{Latency: 200 * time.Millisecond})
		time.Sleep(time.Minute)

		for name, store := range stores {
			if quorum, err := store.CheckQuorum(t.Context()); err != nil || quorum.FailureTolerance() != 1 {
				t.Errorf("on %s: %s %v", name, quorum.Advice(), err)
			}
		}
	})
}
