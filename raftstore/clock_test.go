package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// leaderFirst returns the names of the nodes.
func leaderFirst(c *raftstoretest.Cluster) []string {
	leader := c.Leader().Stats().Name
	others := slices.DeleteFunc(slices.Clone(c.Names()), func(name string) bool { return name == leader })
	return append([]string{leader}, others...)
}

func TestOnlyAnOutvotedClockIsIgnored(t *testing.T) {
	for wrong := range 2 {
		for _, skew := range []time.Duration{8 * time.Hour, -8 * time.Hour} {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				c := raftstoretest.New(t, 3)
				names, ttl := leaderFirst(c), raftstore.TTL(2*time.Second)
				c.SkewClock(names[wrong], skew)
				mustPut(t, ctx, c.Leader(), "first", "v", ttl)
				time.Sleep(time.Second)

				c.Stop(names[2])
				for _, s := range c.Stores() {
					mustPut(t, ctx, s, "k", "v", ttl)
					wantExpiry(t, ctx, s, "k", time.Now().Add(2*time.Second))
				}

				// The other clock leaves the agreement, which may be its correction.
				c.SkewClock(names[1-wrong], time.Hour)
				for _, s := range c.Stores() {
					wantError(t, "Put", onlyError(s.Put(ctx, "k", nil, ttl)), raftstore.ErrClockSkew)
					wantError(t, "Get", onlyError(s.Get(ctx, "k")), raftstore.ErrNotFound)
					mustPut(t, ctx, s, "plain", "v")
				}
			})
		}
	}
}

func TestTTLIsWholeJustAfterACorrection(t *testing.T) {
	for writer := range 2 {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3)
			names := leaderFirst(c)
			for _, name := range names {
				c.SkewClock(name, -24*time.Hour)
			}
			s := c.Node(names[writer])
			mustPut(t, ctx, s, "first", "v", raftstore.TTL(time.Hour))

			c.SkewClock(names[1-writer], 0)
			c.SkewClock(names[2], 0)
			mustPut(t, ctx, s, "k", "v", raftstore.TTL(5*time.Second))
			wantExpiry(t, ctx, s, "k", time.Now().Add(5*time.Second))
		})
	}
}

func TestBusyNodeNoticesACorrection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		names, s := leaderFirst(c), c.Leader()
		for _, name := range names {
			c.SkewClock(name, -24*time.Hour)
		}

		var writers sync.WaitGroup
		end := time.Now().Add(200 * time.Millisecond)
		for range 32 {
			writers.Go(func() {
				for ; time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
					if _, err := s.Put(ctx, "other", nil, raftstore.TTL(time.Hour)); err != nil {
						t.Error(err)
					}
				}
			})
		}
		defer writers.Wait()

		time.Sleep(100 * time.Millisecond)
		c.SkewClock(names[1], 0)
		c.SkewClock(names[2], 0)
		time.Sleep(51 * time.Millisecond)
		mustPut(t, ctx, s, "k", "v", raftstore.TTL(5*time.Second))
		wantExpiry(t, ctx, s, "k", time.Now().Add(5*time.Second))
	})
}

func TestSilentVoterDelaysNoTTL(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		names, s := leaderFirst(c), c.Leader()
		c.SkewClock(names[1], 500*time.Millisecond)
		mustPut(t, ctx, s, "k", "v", raftstore.TTL(time.Hour))

		c.Partition(names[2:])
		began := time.Now()
		for range 100 {
			mustPut(t, ctx, s, "k", "v", raftstore.TTL(time.Hour))
		}
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("100 writes took %v", took)
		}
	})
}

// At any time, at most one clock is wrong and one voter is down. A write then gets exactly its TTL, or fails, which it
// may only do while the wrong clock is needed for a quorum. Likewise a read finds a key exactly until its expiry.
func TestOneWrongClockChangesNoTTL(t *testing.T) {
	for seed := range scale.Seeds(t, 30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, _ context.Context) {
				r := clockRun{t: t, c: raftstoretest.New(t, 3), rng: rand.New(rand.NewPCG(seed, 0))}
				for i := range 40 {
					r.disturb()
					r.write(fmt.Sprint(i))
					r.checkKeys()
				}
			})
		})
	}
}

type clockRun struct {
	t           *testing.T
	c           *raftstoretest.Cluster
	rng         *rand.Rand
	wrong, down string // names, or ""
	keys        []raftstore.KV
}

func (r *clockRun) disturb() {
	name := r.c.Names()[r.rng.IntN(3)]
	switch step := r.rng.IntN(5); {
	case step == 0: // corrects one clock, and may set another wrong
		if r.wrong != "" {
			r.c.SkewClock(r.wrong, 0)
		}
		skews := []time.Duration{0, 3 * time.Second, -3 * time.Second, 8 * time.Hour, -200_000 * time.Hour}
		r.wrong = name
		r.c.SkewClock(name, skews[r.rng.IntN(len(skews))])
	case step == 1 && r.down == "":
		r.down = name
		r.c.Kill(name)
	case step == 1:
		r.c.Restart(r.down)
		r.down = ""
		r.c.Ready()
		time.Sleep(3 * time.Second) // until the leader has connected again
	case step == 2 && name != r.down:
		_ = r.c.Leader().TransferLeadership(r.t.Context(), name) // a failure is a disturbance too
	case step == 3:
		time.Sleep(time.Duration(r.rng.IntN(3000)) * time.Millisecond)
	}
}

func (r *clockRun) write(key string) {
	const precision = 50 * time.Millisecond

	stores := r.c.Stores()
	s, ttl := stores[r.rng.IntN(len(stores))], time.Duration(2+r.rng.IntN(10))*time.Second
	r.c.Leader()

	began := time.Now()
	rev, err := s.Put(r.t.Context(), key, nil, raftstore.TTL(ttl))
	if errors.Is(err, raftstore.ErrClockSkew) && r.down != "" && r.wrong != "" && r.down != r.wrong {
		wantError(r.t, "reading a rejected key", onlyError(s.Get(r.t.Context(), key)), raftstore.ErrNotFound)
		return
	}
	if err != nil {
		r.t.Fatalf("writing %s while the clock of %q is wrong and %q is down: %v", key, r.wrong, r.down, err)
	}

	ended := time.Now()
	kv, err := s.Get(r.t.Context(), key, raftstore.AtRevision(rev))
	if err != nil || kv.Expires.Before(began.Add(ttl)) || kv.Expires.After(ended.Add(ttl+precision)) {
		r.t.Fatalf("%s has %v left of %v: %v", key, time.Until(kv.Expires), ttl, err)
	}
	r.keys = append(r.keys, kv)
}

func (r *clockRun) checkKeys() {
	for _, kv := range r.keys {
		_, err := r.c.Leader().Get(r.t.Context(), kv.Key)
		if errors.Is(err, raftstore.ErrClockSkew) && r.down != "" && r.wrong != "" && r.down != r.wrong {
			continue
		}

		if left := time.Until(kv.Expires); err != nil && left > 0 {
			r.t.Fatalf("%v before the expiry of %s: %v", left, kv.Key, err)
		}
		if late := time.Since(kv.Expires); err == nil && late > time.Millisecond {
			r.t.Fatalf("%s exists %v after its expiry", kv.Key, late)
		}
	}
}
