package scenarios

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// distantCluster has replicas a, b, c and so on at several sites. Within a site a round trip takes 0.1 ms.
type distantCluster struct {
	t         *testing.T
	network   *memnet.Net
	roundTrip time.Duration // between two sites, at most
	configure func(*raftstore.Config)
	stores    []*raftstore.Store
}

// newDistantCluster starts no replica. sites has a digit for each one.
func newDistantCluster(t *testing.T, sites string, roundTrip time.Duration) *distantCluster {
	network := memnet.New(memnet.Config{Link: memnet.Link{Latency: 50 * time.Microsecond}})
	t.Cleanup(func() { network.Close() })

	jitter := roundTrip / 100
	far := memnet.Link{Latency: roundTrip/2 - jitter, Jitter: jitter}
	for i := range sites {
		for j := range sites {
			if sites[i] != sites[j] {
				network.SetLink(replicaName(i), replicaName(j), far)
			}
		}
	}

	return &distantCluster{t: t, network: network, roundTrip: roundTrip, configure: func(*raftstore.Config) {}}
}

func replicaName(i int) string { return string(rune('a' + i)) }

// growTo starts replicas until there are n, and waits until all are ready.
func (c *distantCluster) growTo(n int) {
	for len(c.stores) < n {
		name := replicaName(len(c.stores))
		secret, err := raftstore.SecretTLS(name, "7f3a9c1e5b8d2046af71c93e0b5d8246")
		if err != nil {
			c.t.Fatal(err)
		}

		host := c.network.Host(name)
		cfg := raftstore.Config{
			Name: name, Dir: "data", FS: disk.New(), Network: host, TLS: secret,
			Listen: fmt.Sprint(host.Addr(), ":7100"), Join: []string{fmt.Sprint(c.network.Host("a").Addr(), ":7100")},
			Founders: []string{"a", "b", "c"},
			Logger:   slog.New(slog.NewTextHandler(c.t.Output(), nil)).With("on", name),
		}
		c.configure(&cfg)

		store, err := raftstore.Open(cfg)
		if err != nil {
			c.t.Fatal(err)
		}
		c.t.Cleanup(func() { store.Close() })
		c.stores = append(c.stores, store)
	}

	c.await("readiness", c.checkReady)
}

func (c *distantCluster) await(what string, check func() error) {
	c.t.Helper()

	began := time.Now()
	for err := check(); err != nil; err = check() {
		if time.Since(began) > 40*time.Second {
			c.t.Fatalf("waiting for %s: %v", what, err)
		}
		time.Sleep(200 * time.Millisecond)
	}
	c.t.Logf("%s took %v", what, time.Since(began))
}

// checkReady probes all replicas side by side, so that their reads meet on the leader.
func (c *distantCluster) checkReady() (err error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*c.roundTrip)
	defer cancel()

	results := make(chan error)
	for _, store := range c.stores {
		go func() { results <- store.CheckReady(ctx) }()
	}
	for range c.stores {
		if result := <-results; result != nil {
			err = result
		}
	}
	return err
}

func (c *distantCluster) leader() *raftstore.Store {
	i := slices.IndexFunc(c.stores, func(s *raftstore.Store) bool { return s.Stats().Leading })
	if i < 0 {
		c.t.Fatal("no replica leads")
	}
	return c.stores[i]
}

func (c *distantCluster) transferTo(i int) {
	c.t.Helper()

	if from := c.leader(); from != c.stores[i] {
		if err := from.TransferLeadership(c.t.Context(), replicaName(i)); err != nil {
			c.t.Fatalf("transferring leadership to %s: %v", replicaName(i), err)
		}
	}
	c.await("the new leader", c.checkReady)
	if c.leader() != c.stores[i] {
		c.t.Fatalf("%s leads, want %s", c.leader().Stats().Name, replicaName(i))
	}
}

// load makes evenly spaced puts on the first replica until the test ends. None may fail.
func (c *distantCluster) load(perSecond int) {
	if perSecond == 0 {
		return
	}

	var writers sync.WaitGroup
	c.t.Cleanup(writers.Wait)

	ctx, store := c.t.Context(), c.stores[0]
	writers.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(time.Second / time.Duration(perSecond)) {
			writers.Go(func() {
				if _, err := store.Put(ctx, "load", []byte("a small value")); err != nil && ctx.Err() == nil {
					c.t.Errorf("put: %v", err)
				}
			})
		}
	})
}

// checkTolerance returns an error unless each replica reports that a minority of the voters may fail.
func (c *distantCluster) checkTolerance(voters int) error {
	for i, store := range c.stores {
		if q := store.Quorum(); len(q.Voters) != voters || q.HealthyVoters() != voters {
			return fmt.Errorf("%s sees %d healthy voters: %s", replicaName(i), q.HealthyVoters(), q.Advice())
		}
	}
	return nil
}

// expectSteady watches the cluster for longer than the interval of its probes.
func (c *distantCluster) expectSteady(voters int) {
	c.t.Helper()
	c.await("healthy voters", func() error { return c.checkTolerance(voters) })
	time.Sleep(8 * c.roundTrip) // a new connection takes three

	leader := c.leader()
	before := make([]raftstore.Stats, len(c.stores))
	for i, store := range c.stores {
		before[i] = store.Stats()
	}

	for end := time.Now().Add(6 * time.Second); time.Now().Before(end); {
		due := leader.Stats().Applied
		time.Sleep(3 * c.roundTrip)
		for i, store := range c.stores {
			if applied := store.Stats().Applied; applied < due {
				c.t.Fatalf("%s lacks %d entries after three round trips", replicaName(i), due-applied)
			}
		}

		if err := c.checkTolerance(voters); err != nil {
			c.t.Fatal(err)
		}
		if err := c.checkReady(); err != nil {
			c.t.Fatal(err)
		}
	}

	for i, store := range c.stores {
		if now := store.Stats(); now.Term != before[i].Term || now.Restored != before[i].Restored {
			c.t.Errorf("%s went from term %d to %d, and needed %d snapshots",
				replicaName(i), before[i].Term, now.Term, now.Restored-before[i].Restored)
		}
	}
}

// runDistantCluster grows a cluster of three to all its replicas under load, and then moves its leader.
func runDistantCluster(t *testing.T, sites string, roundTrip time.Duration, perSecond int) {
	c := newDistantCluster(t, sites, roundTrip)
	c.configure = func(cfg *raftstore.Config) { cfg.SnapshotBytes = 128 << 10 } // newcomers need a snapshot
	c.growTo(3)
	time.Sleep(5 * time.Second) // the losers of the first election stay candidates until their timeout
	c.transferTo(0)

	c.load(perSecond)
	c.expectSteady(3)

	voters := len(sites) - 1 + len(sites)%2
	if len(sites) > 3 {
		c.growTo(len(sites))
		c.expectSteady(voters)
	}
	for i, store := range c.stores {
		if n := store.Stats().Restored; n > 1 {
			t.Errorf("%s needed %d snapshots", replicaName(i), n)
		}
	}

	c.transferTo(voters - 1)
	c.expectSteady(voters)
}

type distanceCase struct {
	sites     string
	roundTrip time.Duration
	perSecond int
}

func (d distanceCase) run(t *testing.T) {
	t.Run(fmt.Sprintf("%s/%v/%d", d.sites, d.roundTrip, d.perSecond), func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { runDistantCluster(t, d.sites, d.roundTrip, d.perSecond) })
	})
}

// The first leader is at site 0. So these have a distant follower, leader and standby, distant newcomers that are a
// minority or that complete a majority, and no two replicas near each other.
var siteMixes = []string{"001", "011", "012", "0001", "00011", "00012", "00111", "01234"}

func TestIdleDistantReplicas(t *testing.T) {
	scale.Gate(t)

	for _, sites := range siteMixes {
		distanceCase{sites, 270 * time.Millisecond, 0}.run(t)
		distanceCase{sites, 400 * time.Millisecond, 0}.run(t)
	}
}

// These are the rates that the guide states.
func TestDistantVoterKeepsUp(t *testing.T) {
	scale.Gate(t)

	distanceCase{"001", 150 * time.Millisecond, 5000}.run(t)
	distanceCase{"001", 400 * time.Millisecond, 2000}.run(t)
}

func TestAnyMixOfSitesKeepsUp(t *testing.T) {
	scale.Nightly(t)

	distanceCase{"00111", 90 * time.Millisecond, 5000}.run(t) // too near for longer timeouts
	for _, sites := range siteMixes {
		distanceCase{sites, 150 * time.Millisecond, 5000}.run(t)
		distanceCase{sites, 400 * time.Millisecond, 2000}.run(t)
	}
}

// After an outage the limit of a request starts from nothing. Then the distant voter has to complete the quorum.
func TestDistantVoterRecoversUnderLoad(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		c := newDistantCluster(t, "001", 400*time.Millisecond)
		c.growTo(3)
		time.Sleep(5 * time.Second)
		c.transferTo(0)
		c.load(2000)

		time.Sleep(time.Second)
		c.network.Partition([]string{"c"})
		time.Sleep(4 * time.Second)
		c.network.Heal()
		time.Sleep(10 * time.Second)
		c.expectSteady(3)

		c.stores[1].Close()
		for i := range 6 {
			began := time.Now()
			if _, err := c.stores[0].Put(t.Context(), "k", nil); err != nil || time.Since(began) > 3*c.roundTrip {
				t.Errorf("without the near follower, put %d took %v: %v", i, time.Since(began), err)
			}
		}
	})
}

// Under load each request carries the commit index, so a new leader's first push may come long after its election.
func TestFirstPushWaitsForNoConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newDistantCluster(t, "001", 90*time.Millisecond)
		c.growTo(3)
		time.Sleep(5 * time.Second)
		successor := 0
		if c.leader() == c.stores[0] {
			successor = 1
		}

		busy, calm := context.WithCancel(t.Context())
		var writer sync.WaitGroup
		writer.Go(func() {
			for ; busy.Err() == nil; time.Sleep(10 * time.Millisecond) {
				if _, err := c.stores[successor].Put(t.Context(), "k", nil); err != nil {
					t.Errorf("put: %v", err)
				}
			}
		})

		c.transferTo(successor)
		time.Sleep(2 * time.Second)
		calm()
		writer.Wait()

		time.Sleep(time.Second)
		rev, err := c.leader().Put(t.Context(), "k", nil)
		time.Sleep(2 * c.roundTrip) // the entry, its response and the push take one and a half
		if err != nil || c.stores[2].Revision() < rev {
			t.Errorf("the distant follower lacks a put after two round trips: %v", err)
		}
	})
}

// A successor that first has to connect to the voters must not lose to one that is near the old leader.
func TestTransferToDistantVoter(t *testing.T) {
	scale.Gate(t)

	for range 5 {
		synctest.Test(t, func(t *testing.T) {
			c := newDistantCluster(t, "00011", 400*time.Millisecond)
			c.growTo(3)
			c.growTo(5)
			c.expectSteady(5)

			term := c.leader().Stats().Term
			c.transferTo(4)
			if now := c.leader().Stats().Term; now != term+1 {
				t.Errorf("the transfer took %d elections", now-term)
			}
		})
	}
}

// A follower's reads wait for the leader's round in progress, and then for their own.
func TestDistantReadersShareALeader(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		c := newDistantCluster(t, "012", 400*time.Millisecond)
		c.growTo(3)
		c.expectSteady(3)

		var readers sync.WaitGroup
		defer readers.Wait()
		for i, store := range c.stores {
			readers.Go(func() {
				for j := range 40 {
					began := time.Now()
					if err := store.WaitReady(t.Context()); err != nil || time.Since(began) > 3*c.roundTrip {
						t.Errorf("a read on %s took %v: %v", replicaName(i), time.Since(began), err)
						return
					}
					if !store.Stats().Leading {
						time.Sleep(time.Duration(j) * 10 * time.Millisecond) // to meet each phase of a round
					}
				}
			})
		}
	})
}
