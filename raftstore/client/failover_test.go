package client_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// serverFaults are the ways in which a client loses its server.
var serverFaults = map[string]func(l *lab, server string){
	"killed": func(l *lab, server string) { l.Kill(server) },
	"paused": func(l *lab, server string) { l.Pause(server) },
	"cut off from the others": func(l *lab, server string) {
		l.Partition([]string{"app", server}, append(l.othersThan(server), "app"))
	},
	"deaf": func(l *lab, server string) { l.Cut("app", server) },
}

func TestWatchLockAndLeaseOutlastTheirServer(t *testing.T) {
	scale.Gate(t)

	isSampled := scale.RaceSample(t, 2)
	for i, name := range slices.Sorted(maps.Keys(serverFaults)) {
		if !isSampled(i) {
			continue
		}

		fail := serverFaults[name]
		t.Run(name, func(t *testing.T) {
			inLab(t, 3, func(l *lab) {
				server := l.leaderName()
				c, writer := l.connectTo(server), l.Follower()
				held := must(c.Campaign(l.ctx, "l", []byte("first"), raftstore.HoldTTL(8*time.Second)))
				successor := make(chan *raftstore.Held)
				go func() { successor <- must(c.Lock(l.ctx, "l", raftstore.HoldTTL(8*time.Second))) }()

				const writes = 100
				go func() {
					for i := range writes {
						time.Sleep(100 * time.Millisecond)
						if i == 10 {
							fail(l, server)
						}
						must(writer.Put(l.ctx, "k", nil))
					}
				}()

				version := uint64(0)
				for event, err := range c.Watch(l.ctx, raftstore.Range{Prefix: "k"}) {
					l.check(err)
					if event.Op == clusterparts.Reset ||
						event.Op == clusterparts.Put && event.Value.Version != version+1 {
						l.Fatalf("after version %d came %+v", version, event)
					}
					version = max(version, event.Value.Version)
					if version == writes {
						break
					}
				}

				if stats := c.Stats(); stats.Server == server || stats.Moves != 1 {
					l.Errorf("%+v", stats)
				}

				l.check(held.Proclaim(l.ctx, []byte("still")))
				for leader, err := range c.Observe(l.ctx, "l") {
					if err != nil || leader.Token != held.Token() || string(leader.Value) != "still" {
						l.Errorf("the leader is %+v, %v", leader, err)
					}
					break
				}

				l.expectError("TryLock", errorOf(c.TryLock(l.ctx, "l")), raftstore.ErrHeld)
				l.check(held.Release(l.ctx))
				if next := <-successor; next.Token() <= held.Token() {
					l.Errorf("token %d follows %d", next.Token(), held.Token())
				}
			})
		})
	}
}

func TestLockIsLostBeforeAnotherGetsIt(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		c := l.connectTo("n0")
		held := must(c.Lock(l.ctx, "l"))
		l.Partition([]string{"app"})
		must(l.Any().Lock(l.ctx, "l"))
		l.expectError("the client's lock", held.Err(), raftstore.ErrLost)
		l.Heal()
		l.expectError("a fenced write",
			errorOf(c.Put(l.ctx, "k", nil, raftstore.If(held.Fence()))), raftstore.ErrConflict)

		held = must(c.Lock(l.ctx, "deleted"))
		l.Any().DeleteRange(l.ctx, raftstore.Range{Prefix: "deleted/"})
		<-held.Done()
		l.expectError("a lock whose key is deleted", held.Err(), raftstore.ErrLost)
	})
}

func TestWriteThatWasNotProposedGoesElsewhere(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		server := l.followerName()
		c := l.openClient(client.Config{Timeout: 10 * time.Second}, server)
		l.check(c.WaitReady(l.ctx))
		serverFaults["cut off from the others"](l, server)
		l.Until("it has no leader", func() bool { return l.Node(server).Stats().Leader == "" })
		_, err := c.Put(l.within(100*time.Millisecond), "never", nil)
		l.expectError("a put that gives up", err, raftstore.ErrNoLeader, context.DeadlineExceeded)
		if errors.Is(err, raftstore.ErrUnknownOutcome) {
			l.Error(err)
		}

		must(c.Put(l.ctx, "k", nil))
		l.Heal()
		time.Sleep(5 * time.Second)
		if page := must(c.Query(l.ctx, raftstore.Query{})); len(page.KVs) != 1 || page.KVs[0].Version != 1 {
			l.Errorf("%+v", page)
		}
	})
}

func TestRollingShutdownFailsNoWrite(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		c := l.connectTo("n0")
		ctx, stop := context.WithCancel(l.ctx)
		var writers sync.WaitGroup

		for _, name := range l.Names() {
			l.Delay("app", name, 10*time.Millisecond) // so that writes are under way
		}

		for i := range 3 {
			writers.Go(func() {
				for version := uint64(1); ctx.Err() == nil; version++ {
					key := fmt.Sprint(i)
					_, err := c.Put(l.ctx, key, nil,
						raftstore.If(raftstore.Cond{Key: key, Field: raftstore.Version, Number: version - 1}))
					if err != nil {
						l.Errorf("version %d: %v", version, err)
						return
					}
				}
			})
		}

		for range 3 {
			time.Sleep(100 * time.Millisecond)
			server := c.Stats().Server
			l.check(l.Node(server).Shutdown(l.ctx))
			l.Stop(server)
			l.Restart(server)
			l.Ready()
			l.Until("it has a server", func() bool { return c.Stats().Ready })
		}

		stop()
		writers.Wait()
	})
}

func TestRangeGoesOnAtItsRevision(t *testing.T) {
	for _, keys := range []raftstore.Range{{}, {Reverse: true, Limit: 25}} {
		inLab(t, 3, func(l *lab) {
			server := l.followerName()
			c := l.connectTo(server)
			for i := range 30 {
				must(c.Put(l.ctx, fmt.Sprintf("%02d", i), make([]byte, 20_000)))
			}

			var got, want []string
			for kv := range l.Leader().Range(l.ctx, keys) {
				want = append(want, kv.Key)
			}

			for kv, err := range c.Range(l.ctx, keys) {
				l.check(err)
				if len(got) == 0 {
					l.Leader().DeleteRange(l.ctx, raftstore.Range{})
					l.Kill(server)
				}
				got = append(got, kv.Key)
			}

			if fmt.Sprint(got) != fmt.Sprint(want) {
				l.Errorf("got %v, want %v", got, want)
			}
		})
	}
}

func TestLocalReadsNeverGoBack(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		behind := l.followerName()
		ahead := l.othersThan(behind)
		c := l.connectTo(ahead[0])
		l.Partition(append(ahead, "app"), []string{behind})
		must(c.Put(l.ctx, "k", nil))
		l.Partition(ahead, []string{behind, "app"})
		l.Until("it has moved", func() bool { return c.Stats().Server == behind })
		l.expectError("from a server that is behind",
			errorOf(c.Get(l.within(time.Second), "k", raftstore.Local())), context.DeadlineExceeded)
		l.expectError("a new client", errorOf(l.openClient(client.Config{}, behind).Get(l.ctx, "k", raftstore.Local())),
			raftstore.ErrNotFound)
		l.Heal()
		must(c.Get(l.ctx, "k", raftstore.Local()))
	})
}

func TestNearestServerIsFoundFromAnyOne(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		for name, delay := range map[string]time.Duration{
			"n0": 40 * time.Millisecond,
			"n1": 20 * time.Millisecond,
			"n2": 2 * time.Millisecond,
		} {
			l.Delay("app", name, delay)
		}

		c, pinned := l.connectTo("n0"), l.openClient(client.Config{OnlyServers: true}, "n0")
		time.Sleep(3 * time.Second)

		stats := c.Stats()
		if stats.Server != "n2" || stats.Known != 3 || stats.Moves != 1 || stats.Cluster != l.Any().Stats().Cluster {
			l.Errorf("%+v", stats)
		}

		if stats := pinned.Stats(); stats.Server != "n0" || stats.Known != 1 {
			l.Errorf("with OnlyServers: %+v", stats)
		}
	})
}

func TestElectionMovesNoClient(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		c := l.connectTo(l.followerName())
		l.Pause(l.leaderName())
		time.Sleep(5 * time.Second)
		if stats := c.Stats(); stats.Moves != 0 || !stats.Ready {
			l.Errorf("%+v", stats)
		}
	})
}

func TestErrorSaysWhyServersFail(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		l.expectError("another name",
			l.openClient(client.Config{Cluster: "other"}, "n0").WaitReady(l.ctx), raftstore.ErrCluster)
		c := l.connectTo("n0")
		l.Kill("n0")
		err := c.WaitReady(l.within(time.Second))
		l.expectError("none is up", err, raftstore.ErrNoLeader, context.DeadlineExceeded)
		if !strings.Contains(err.Error(), l.Addr("n0")+": ") {
			l.Error(err)
		}
	})
}

func lastError[T any](seq iter.Seq2[T, error]) (last error) {
	for _, err := range seq {
		last = err
	}
	return last
}

func TestClientWithoutAClusterNameTakesAny(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		must(l.openClient(client.Config{}, "n0").Put(l.ctx, "k", nil))
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.Cluster = "named" }))
}

func TestClientKeepsToItsCluster(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		c := l.connectTo("n0")
		var watchers sync.WaitGroup
		watchers.Go(func() {
			l.expectError("Watch", lastError(c.Watch(l.ctx, raftstore.Range{})), raftstore.ErrCluster)
		})

		watchers.Go(func() {
			l.expectError("History", lastError(c.History(l.ctx, raftstore.Range{}, 1)), raftstore.ErrCluster)
		})

		watchers.Go(func() { l.expectError("Observe", lastError(c.Observe(l.ctx, "l")), raftstore.ErrCluster) })
		lead := func(ctx context.Context, _ *raftstore.Held) error { <-ctx.Done(); return nil }
		watchers.Go(func() {
			l.expectError("Lead", c.Lead(l.ctx, "l", nil, lead, raftstore.HoldTTL(3*time.Second)), raftstore.ErrCluster)
		})

		time.Sleep(time.Second)
		for _, name := range l.Names() { // the others stay down
			l.Kill(name)
		}

		time.Sleep(time.Second)
		successor := must(raftstore.Open(raftstore.Config{
			Name: "n0", Dir: "data", FS: disk.New(), Network: l.Network("n0"), Listen: l.Addr("n0"), BootstrapExpect: 1,
		}))
		defer successor.Close()

		l.expectError("a new cluster at the same address",
			errorOf(c.Put(l.within(3*time.Second), "k", nil)), raftstore.ErrCluster)
		began := time.Now()
		watchers.Wait()
		if time.Since(began) > 5*time.Second {
			l.Errorf("the watches have ended after %v", time.Since(began))
		}
	})
}

func TestIdleClientCostsOneConnectionAndGoroutine(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		const clients, ownGoroutines = 20, 3
		synctest.Sleep(time.Second)
		before := runtime.NumGoroutine()

		for range clients {
			l.connectTo("n0")
		}

		synctest.Sleep(1100 * time.Millisecond)

		connections := 0
		for _, s := range l.Stores() {
			connections += s.Stats().Clients
		}

		// The nodes open a few connections of their own for the first reads.
		if added := runtime.NumGoroutine() - before; connections != clients || added >= clients*(ownGoroutines+2) {
			l.Errorf("%d clients have %d connections and %d goroutines", clients, connections, added)
		}
	})
}

func TestClientAtItsLimitStillMovesAndKeepsItsLock(t *testing.T) {
	scale.Gate(t)

	inLab(t, 3, func(l *lab) {
		server := l.followerName()
		c, value := l.connectTo(server), strings.Repeat("k", 1<<20)
		held := must(c.Lock(l.ctx, "l", raftstore.HoldTTL(8*time.Second)))
		serverFaults["cut off from the others"](l, server)
		var waiters sync.WaitGroup
		defer waiters.Wait()

		ctx, cancel := context.WithCancel(l.ctx)
		defer cancel()

		for range 34 {
			waiters.Go(func() { c.Count(ctx, raftstore.Range{Prefix: value}, raftstore.MinRevision(1000)) })
		}

		time.Sleep(10 * time.Second)
		if stats := c.Stats(); stats.Server == server || held.Err() != nil {
			l.Errorf("%+v, %v", stats, held.Err())
		}
	})
}

func TestLockIsTakenAndReleasedWhileServersAreLost(t *testing.T) {
	for step := range 3 { // the reply to the grant, the put or the revocation is lost
		inLab(t, 3, func(l *lab) {
			server := l.followerName()
			c := l.connectTo(server)
			l.Delay("app", server, 50*time.Millisecond)

			cut := time.AfterFunc(time.Duration(25+50*step)*time.Millisecond, func() { l.Cut(server, "app") })
			if step == 2 {
				cut.Stop()
			}

			held := must(c.Lock(l.ctx, "l", raftstore.HoldTTL(20*time.Second)))
			page := must(l.Leader().Query(l.ctx, raftstore.Query{}))
			if len(page.KVs) != 1 || page.KVs[0].Create != held.Token() {
				l.Errorf("step %d: token %d for %+v", step, held.Token(), page.KVs)
			}

			l.Cut(server, "app")
			l.check(held.Release(l.ctx))
		})
	}
}

func TestHistoryNeverGoesBack(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		behind, ask := l.followerName(), make(chan struct{}, 1)
		ahead := l.othersThan(behind)
		c := l.connectTo(ahead[0])
		l.Partition(append(ahead, "app"), []string{behind})

		written := must(c.Put(l.ctx, "k", nil))
		for batch, err := range c.History(l.ctx, raftstore.Range{}, 1, raftstore.ProgressOn(ask)) {
			l.check(err)
			if batch.Revision != written {
				l.Errorf("revision %d follows %d", batch.Revision, written)
			}
			if c.Stats().Server == behind {
				break
			}

			l.Partition(ahead, []string{behind, "app"})
			l.Until("it has moved", func() bool { return c.Stats().Server == behind })
			ask <- struct{}{}
		}
	})
}

func TestLocalReadsWaitForAServerThatHasNotJoined(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		must(l.Any().Put(l.ctx, "k", nil))
		l.Partition([]string{"n0"})
		c := l.openClient(client.Config{}, l.Add(nil))
		l.expectError("from an empty server",
			errorOf(c.Get(l.within(10*time.Second), "k", raftstore.Local())), context.DeadlineExceeded)
		l.Heal()
		must(c.Get(l.ctx, "k", raftstore.Local()))
	})
}
