package raftstore_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// Acknowledgements to a leader come later and later, until they are late enough to reach it when another one has been
// elected; Raft's VerifyLeader then confirms the old leader in a third of the runs. Once the new leader has
// acknowledged x=2, no read through the old one may return x=1, neither while it is cut off nor when it no longer is.
func TestDelayedAcknowledgements(t *testing.T) {
	goal, runs, deposed, answered := seedCount(5), 0, 0, 0
	// About one run in twenty has two leaders. Under the race detector a few runs do, with or without that.
	enough := 500 * goal
	for seed := firstSeed(t); deposed < goal && runs < scale.ForRace(enough, 4); seed++ {
		runs++
		synctest.Test(t, func(t *testing.T) {
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)),
				raftstoretest.Configure(func(cfg *raftstore.Config) {
					cfg.HeartbeatTimeout = time.Second
				}))

			ctx := context.Background()
			old := c.Leader()
			name := old.Stats().Name
			if _, err := old.Put(ctx, "x", []byte("1")); err != nil {
				t.Fatal(err)
			}

			var rest []string
			for _, n := range c.Names() {
				if n != name {
					rest = append(rest, n)
				}
			}

			const late = 1300 * time.Millisecond
			for d := time.Duration(0); d < late; d += 10 * time.Millisecond {
				for _, n := range rest {
					c.Delay(n, name, d)
				}
				time.Sleep(23 * time.Millisecond)
			}

			for _, n := range rest {
				c.Cut(name, n)
			}

			var next *raftstore.Store
			c.Until("a new leader", func() bool {
				for _, n := range rest {
					if s := c.Node(n); s.Stats().Leading {
						next = s
					}
				}
				return next != nil
			})

			if _, err := next.Put(ctx, "x", []byte("2")); err != nil {
				t.Fatal(err)
			}

			if old.Stats().Leading {
				deposed++ // it still believes that it leads
			}

			if seed%2 == 1 {
				c.Heal()
				for _, n := range rest {
					c.Delay(n, name, late)
				}
			}

			for range 20 {
				op, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
				kv, err := old.Get(op, "x")
				cancel()

				switch {
				case err == nil && string(kv.Value) != "2":
					t.Errorf("seed %d: read x=%s after x=2 was acknowledged", seed, kv.Value)
				case err == nil:
					answered++
				case !errors.Is(err, raftstore.ErrNoLeader):
					t.Errorf("seed %d: %v", seed, err)
				}
			}

			c.Heal()
			if kv, err := old.Get(ctx, "x"); err != nil || string(kv.Value) != "2" {
				t.Errorf("seed %d: after healing %q, %v", seed, kv.Value, err)
			}
		})
	}

	t.Logf("%d runs: the old leader still believed to lead in %d; %d reads were answered", runs, deposed, answered)
	if deposed == 0 && runs == enough {
		t.Error("no run had two leaders: the scenario was not met")
	}
}

// A new leader's commit index may be behind the old leader's. It serves no read until it has applied an entry of its
// own term.
func TestNewLeaderKnowsAllThatWasAcknowledged(t *testing.T) {
	met, runs := 0, seedCount(10)
	for seed := range seeds(t, 10) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
			old := c.Leader()
			name := old.Stats().Name
			mustPut(t, ctx, old, "x", "1")
			time.Sleep(time.Second)

			var rest []string
			for _, n := range c.Names() {
				if n != name {
					rest = append(rest, n)
				}
			}

			// The followers acknowledge the entry, but never learn that it is committed.
			for _, n := range rest {
				c.Delay(n, name, 100*time.Millisecond)
			}

			time.Sleep(time.Second)
			acked := make(chan error, 1)
			op, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()

			go func() { _, err := old.Put(op, "x", []byte("2")); acked <- err }()
			time.Sleep(50 * time.Millisecond)
			for _, n := range rest {
				c.Cut(name, n)
				c.SlowDisk(n, 50*time.Millisecond)
			}

			switch err := <-acked; {
			case errors.Is(err, raftstore.ErrUnknownOutcome):
				return // the cut came before the entry had reached a follower
			case err != nil:
				t.Fatal(err)
			}

			met++
			c.Kill(name)
			for _, n := range rest {
				s := c.Node(n)
				wantValue(t, ctx, s, "x", "1", raftstore.Local()) // it has the new value in its log only
			}

			lead := c.Leader()
			wantValue(t, ctx, lead, "x", "2")
		})
	}

	if runs >= 5 && met < runs/2 { // a few runs may all have bad luck
		t.Errorf("of %d runs only %d met the scenario", runs, met)
	}
}

// A round first asks only the voter that confirmed the last round. Each follower is that voter in one of the turns.
func TestReadDoesNotWaitForASlowVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		leader := c.Leader()
		name := leader.Stats().Name

		for _, slow := range append(c.Names(), c.Names()...) {
			if slow == name {
				continue
			}

			c.Delay(slow, name, 200*time.Millisecond)
			began := time.Now()
			err := leader.WaitReady(t.Context())
			if took := time.Since(began); err != nil || took > 20*time.Millisecond {
				t.Errorf("while %s is slow, a read takes %v: %v", slow, took, err)
			}

			c.Delay(slow, name, 0)
			time.Sleep(time.Second)
		}
	})
}
