package raftstore_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// acrossZones runs a test on three nodes, on which a round trip and a sync take a millisecond each.
func acrossZones(t *testing.T, test func(*testing.T, context.Context, *raftstoretest.Cluster)) {
	scale.Gate(t)

	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		for _, from := range c.Names() {
			c.SlowDisk(from, time.Millisecond)
			for _, to := range c.Names() {
				c.Delay(from, to, time.Millisecond/2)
			}
		}
		test(t, ctx, c)
	})
}

func incrementCounter(tx *raftstore.Tx) error { return onlyError(tx.Add("counter", 1)) }

func takeFirstJob(tx *raftstore.Tx) error {
	for job := range tx.Range(raftstore.Range{Prefix: "jobs/", Limit: 1}) {
		tx.Delete(job.Key)
	}
	return nil
}

// contend spreads callers over some stores for a while, and returns each store's calls a second.
func contend(t *testing.T, d time.Duration, callers int, f func(*raftstore.Tx) error, stores ...keyStore) []int {
	began, done := time.Now(), make([]atomic.Int64, len(stores))

	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() {
			for {
				_, err := stores[i%len(stores)].Update(t.Context(), f)
				if err != nil {
					t.Error(err)
				}
				if err != nil || time.Since(began) > d {
					return
				}
				done[i%len(stores)].Add(1)
			}
		})
	}
	wg.Wait()

	rates := make([]int, len(stores))
	for i := range rates {
		rates[i] = int(float64(done[i].Load()) / d.Seconds())
	}
	return rates
}

func wantFairShares(t *testing.T, what string, rates []int) (total int) {
	t.Helper()
	for _, rate := range rates {
		total += rate
	}

	t.Logf("%s: %v, in all %d", what, rates, total)
	if slices.Min(rates) <= total/len(rates)/8 {
		t.Errorf("%s: the calls a second are %v", what, rates)
	}
	return total
}

func TestContendedUpdatesAreFairAndKeepTheirRate(t *testing.T) {
	acrossZones(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster) {
		nodes := []keyStore{c.Node("n0"), c.Node("n1"), c.Node("n2")}
		alone := contend(t, time.Second, 1, incrementCounter, c.Leader())[0]

		wantFairShares(t, "3 callers", contend(t, time.Second, 3, incrementCounter, nodes...))
		rates := contend(t, 2*time.Second, 64, incrementCounter, nodes...)
		total := wantFairShares(t, "64 callers", rates)
		if slices.Max(rates) > total*2/3 {
			t.Errorf("the followers' queued callers share no turn: the calls a second are %v", rates)
		}
		if total < alone*9/10 {
			t.Errorf("64 callers make %d calls a second, and one makes %d", total, alone)
		}

		stop := inBackground(func() {
			nodes[1].Update(ctx, incrementCounter)
			time.Sleep(12 * time.Millisecond)
		})
		if rate := contend(t, time.Second, 8, incrementCounter, nodes[0])[0]; rate < alone*2/3 {
			t.Errorf("beside a node that pauses, 8 callers make %d calls a second, and one alone makes %d", rate, alone)
		}
		stop()

		var jobs raftstore.Txn
		for i := range 600 {
			jobs.Then = append(jobs.Then, raftstore.Op{Kind: raftstore.PutKey, Key: fmt.Sprint("jobs/", i)})
		}
		wantError(t, "Txn", onlyError(nodes[0].Txn(ctx, jobs)), nil)
		wantFairShares(t, "consumers", contend(t, time.Second, 12, takeFirstJob, nodes...))

		var clients []keyStore
		for i, name := range c.Names() {
			network := c.Network(fmt.Sprint("c", i))
			remote, err := client.Open(client.Config{Servers: []string{c.Addr(name)}, Network: network})
			wantError(t, "Open", err, nil)
			defer remote.Close()
			clients = append(clients, remote)
		}
		wantFairShares(t, "clients", contend(t, time.Second, 24, incrementCounter, clients...))
		wantFairShares(t, "both", contend(t, 3*time.Second, 24, incrementCounter, append(nodes, clients...)...))
	})
}

// inBackground repeats a call until stop is called.
func inBackground(call func()) (stop func()) {
	var isStopped atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for !isStopped.Load() {
			call()
		}
	})

	return func() {
		isStopped.Store(true)
		wg.Wait()
	}
}

func TestSlowUpdateGetsItsTurn(t *testing.T) {
	acrossZones(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster) {
		leader := c.Leader()
		defer inBackground(func() { leader.Update(t.Context(), incrementCounter) })()

		for _, s := range []*raftstore.Store{leader, c.Follower()} {
			_, err := s.Update(timeoutContext(t, 2*time.Second), func(tx *raftstore.Tx) error {
				time.Sleep(200 * time.Millisecond)
				return incrementCounter(tx)
			})
			wantError(t, "Update", err, nil)
		}
	})
}

func TestUpdateOfManyHotKeysGetsItsTurn(t *testing.T) {
	acrossZones(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster) {
		const keys = 12
		leader := c.Leader()
		for i := range keys {
			defer inBackground(func() {
				leader.Update(ctx, func(tx *raftstore.Tx) error { return onlyError(tx.Add(fmt.Sprint(i), 1)) })
			})()
		}

		for _, s := range []*raftstore.Store{leader, c.Follower()} {
			_, err := s.Update(timeoutContext(t, 200*time.Millisecond), func(tx *raftstore.Tx) error {
				time.Sleep(10 * time.Millisecond)
				for i := range keys {
					tx.Add(fmt.Sprint(i), 1)
				}
				return nil
			})
			wantError(t, "Update", err, nil)
		}
	})
}

func TestLosersThatGiveUpDelayNobody(t *testing.T) {
	acrossZones(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster) {
		for round := range int64(10) {
			var claims sync.WaitGroup
			for _, s := range c.Stores() {
				claims.Go(func() {
					s.Update(ctx, func(tx *raftstore.Tx) error {
						if n, _ := tx.Add("counter", 1); n != 2*round+1 {
							return raftstore.ErrHeld
						}
						return nil
					})
				})
			}
			claims.Wait()

			_, err := c.Leader().Update(timeoutContext(t, 10*time.Millisecond), incrementCounter)
			wantError(t, "Update", err, nil)
			time.Sleep(time.Second)
		}
	})
}

func TestPutsAndAddsStarveNoUpdate(t *testing.T) {
	acrossZones(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster) {
		leader := c.Leader()
		defer inBackground(func() { leader.Add(ctx, "counter", 1) })()
		defer inBackground(func() { leader.Put(ctx, "counter", []byte("0")) })()

		for _, s := range c.Stores() {
			wantError(t, "Update", onlyError(s.Update(timeoutContext(t, 200*time.Millisecond), incrementCounter)), nil)
		}
	})
}

func TestTransactionsStarveNoUpdate(t *testing.T) {
	add := raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.AddKey, Key: "counter", Delta: 1}}}
	nested := raftstore.Txn{
		If:   []raftstore.Cond{raftstore.Exists("absent")},
		Else: []raftstore.Op{{Kind: raftstore.Nested, Txn: &add}},
	}

	for _, txn := range []raftstore.Txn{add, nested} {
		acrossZones(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster) {
			leader := c.Leader()
			servers := []string{c.Addr(leader.Stats().Name)}
			remote, err := client.Open(client.Config{Servers: servers, Network: c.Network("client")})
			wantError(t, "Open", err, nil)
			defer remote.Close()
			wantError(t, "Txn", onlyError(remote.Txn(ctx, txn)), nil)

			for _, rival := range []keyStore{leader, leader, remote, remote} {
				defer inBackground(func() { rival.Txn(ctx, txn) })()
				time.Sleep(time.Millisecond)
			}
			for _, s := range c.Stores() {
				_, err := s.Update(timeoutContext(t, 200*time.Millisecond), incrementCounter)
				wantError(t, "Update", err, nil)
			}
		})
	}
}

func TestUpdateOutlastsTransactions(t *testing.T) {
	acrossZones(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster) {
		leader := c.Leader()
		add := raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.AddKey, Key: "counter", Delta: 1}}}
		time.AfterFunc(3*time.Second, inBackground(func() { raftstore.TxnWithoutYielding(ctx, leader, add) }))

		runs := 0
		_, err := c.Follower().Update(ctx, func(tx *raftstore.Tx) error {
			runs++
			time.Sleep(15 * time.Millisecond)
			return incrementCounter(tx)
		})
		if err != nil || runs <= 32 {
			t.Errorf("after %d runs: %v", runs, err)
		}
	})
}

func TestUpdateWithoutADeadlineEndsBesideOtherWriters(t *testing.T) {
	scale.Gate(t)

	withSingleNode(t, func(t *testing.T, _ context.Context, s *raftstore.Store) {
		ctx := t.Context()
		add := raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.AddKey, Key: "counter", Delta: 1}}}
		defer inBackground(func() {
			raftstore.TxnWithoutYielding(ctx, s, add)
			time.Sleep(20 * time.Millisecond)
		})()

		runs := 0
		_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
			runs++
			if runs > 512 {
				return fmt.Errorf("run %d", runs)
			}
			time.Sleep(30 * time.Millisecond)
			return incrementCounter(tx)
		})

		wantError(t, "Update", err, raftstore.ErrConflict)
		if runs != 512 {
			t.Errorf("%d runs", runs)
		}
	})
}

func TestHungUpdateBlocksOthersOnlyBriefly(t *testing.T) {
	acrossZones(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster) {
		s, hangs, runs := c.Leader(), make(chan struct{}), 0
		go s.Update(ctx, func(tx *raftstore.Tx) error {
			runs++
			if runs == 4 {
				close(hangs)
				<-t.Context().Done()
			}
			s.Add(ctx, "counter", 1)
			return incrementCounter(tx)
		})
		<-hangs

		unrelated := func(tx *raftstore.Tx) error { return onlyError(tx.Add("other", 1)) }
		wantError(t, "another key", onlyError(s.Update(timeoutContext(t, 5*time.Millisecond), unrelated)), nil)
		for _, s := range c.Stores() {
			wantError(t, "that key", onlyError(s.Update(timeoutContext(t, time.Second), incrementCounter)), nil)
		}
	})
}

func TestUpdateThatConflictsWithItselfEnds(t *testing.T) {
	scale.Gate(t)

	onNodeAndClient(t, func(t *testing.T, _ context.Context, c *raftstoretest.Cluster, s keyStore) {
		ctx := timeoutContext(t, 5*time.Minute)
		for name, write := range map[string]func() error{
			"add":              func() error { return onlyError(s.Add(ctx, "counter", 1)) },
			"nested":           func() error { return onlyError(s.Update(ctx, incrementCounter)) },
			"nested elsewhere": func() error { return onlyError(c.Leader().Update(ctx, incrementCounter)) },
		} {
			runs := 0
			_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
				runs++
				incrementCounter(tx)
				return write()
			})

			wantError(t, name, err, raftstore.ErrConflict)
			if runs != 32 {
				t.Errorf("%s: %d runs", name, runs)
			}
		}
	})
}

func TestRangeConflictsOnlyOnThePartThatWasRead(t *testing.T) {
	onNodeAndClient(t, func(t *testing.T, ctx context.Context, cluster *raftstoretest.Cluster, s keyStore) {
		leader := cluster.Leader()
		for _, c := range []struct {
			keys             raftstore.Range
			deleted, breakAt string
			want             string // the keys whose concurrent put is a conflict
		}{
			{keys: raftstore.Range{Limit: 1}, want: "ab"},
			{keys: raftstore.Range{Limit: 2}, want: "abcd"},
			{keys: raftstore.Range{Limit: 3}, want: "abcde"},
			{keys: raftstore.Range{Limit: 1, Reverse: true}, want: "de"},
			{keys: raftstore.Range{Limit: 1, From: "c", To: "d"}, want: "c"},
			{keys: raftstore.Range{Limit: 1}, deleted: "b", want: "abcd"},
			{breakAt: "b", want: "ab"},
		} {
			got := ""
			for _, key := range []string{"a", "b", "c", "d", "e"} {
				leader.DeleteRange(ctx, raftstore.Range{})
				mustPut(t, ctx, leader, "b", "")
				mustPut(t, ctx, leader, "d", "")

				isRetry := false
				_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
					if isRetry {
						got += key
						return nil
					}

					isRetry = true
					tx.Delete(cmp.Or(c.deleted, "z"))
					for kv := range tx.Range(c.keys) {
						if kv.Key == c.breakAt {
							break
						}
					}
					return onlyError(leader.Put(ctx, key, nil))
				})
				wantError(t, "Update", err, nil)
			}

			if got != c.want {
				t.Errorf("%+v: conflicts with %q", c, got)
			}
		}
	})
}
