package raftstore_test

import (
	"context"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// disputeClocks kills the leader, and with it the memory of which clock is wrong. It returns the leader's name.
func disputeClocks(c *raftstoretest.Cluster, skew time.Duration) string {
	names := leaderFirst(c)
	c.SkewClock(names[1], skew)
	c.Kill(names[0])
	c.Leader()
	return names[0]
}

// readsOf returns each kind of call whose result depends on whether a key exists.
func readsOf(ctx context.Context, s keyStore, key string) map[string]func() error {
	return map[string]func() error{
		"Get":   func() error { return onlyError(s.Get(ctx, key)) },
		"Count": func() error { return onlyError(s.Count(ctx, raftstore.Range{Prefix: key})) },
		"If":    func() error { return onlyError(s.Put(ctx, "other", nil, raftstore.If(raftstore.Exists(key)))) },
		"Add":   func() error { return onlyError(s.Add(ctx, key, 1)) },
		"Touch": func() error { return onlyError(s.Touch(ctx, key, raftstore.TTL(1000*time.Hour))) },
		"Update, as its second read": func() error {
			return onlyError(s.Update(ctx, func(tx *raftstore.Tx) error {
				tx.Get("other")
				return onlyError(tx.Get(key))
			}))
		},
		"Update": func() error {
			return onlyError(s.Update(ctx, func(tx *raftstore.Tx) error { return onlyError(tx.Get(key)) }))
		},
	}
}

func TestADisputeFailsOnlyTheKeysInDoubt(t *testing.T) {
	onNodeAndClient(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster, s keyStore) {
		wantError(t, "the first call", onlyError(s.Put(ctx, "other", nil)), nil)
		time.Sleep(5 * time.Second) // a client learns of all servers
		mustPut(t, ctx, c.Leader(), "code", "1", raftstore.TTL(10*time.Second))
		mustPut(t, ctx, c.Leader(), "ended", "1", raftstore.TTL(10*time.Second))
		mustPut(t, ctx, c.Leader(), "session", "1", raftstore.TTL(time.Hour))

		down := disputeClocks(c, -8*time.Hour)
		time.Sleep(time.Minute)
		for call, read := range readsOf(ctx, s, "code") {
			wantError(t, call+" of the expired key", read(), raftstore.ErrClockSkew)
		}
		for call, read := range readsOf(ctx, s, "session") {
			wantError(t, call+" of the valid key", read(), nil)
		}

		for _, err := range c.Leader().Watch(ctx, raftstore.Range{}) {
			wantError(t, "Watch", err, nil)
			break
		}

		wantError(t, "Delete", onlyError(c.Leader().Delete(ctx, "ended")), nil)
		wantError(t, "Get of the deleted key", onlyError(s.Get(ctx, "ended")), raftstore.ErrNotFound)

		c.Restart(down)
		time.Sleep(3 * time.Second)
		wantError(t, "Get with all voters", onlyError(s.Get(ctx, "code")), raftstore.ErrNotFound)
	})
}

func TestASmallDisputeFailsNoWrite(t *testing.T) {
	for _, skew := range []time.Duration{2 * time.Second, -2 * time.Second} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3)
			disputeClocks(c, skew)

			for _, s := range c.Stores() {
				_, err := s.Put(ctx, "k", nil, raftstore.TTL(19*time.Second))
				wantError(t, "Put", err, raftstore.ErrClockSkew)

				end := time.Now().Add(20 * time.Second)
				mustPut(t, ctx, s, "k", "v", raftstore.TTL(20*time.Second))
				time.Sleep(time.Until(end) - 10*time.Millisecond)
				wantError(t, "Get before the end", onlyError(s.Get(ctx, "k")), nil)

				time.Sleep(2*time.Second + 20*time.Millisecond)
				wantError(t, "Get after the end", onlyError(s.Get(ctx, "k")), raftstore.ErrNotFound)
			}
		})
	}
}

// To the first leader, a pause of its machine looks as if the other clocks had jumped.
func TestAnAgreementEndsWithItsTerm(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		names, first := leaderFirst(c), c.Leader()
		c.SkewClock(names[2], -8*time.Hour)
		mustPut(t, ctx, first, "k", "v", raftstore.TTL(time.Second))
		time.Sleep(5 * time.Second)
		wantError(t, "the transfer", first.TransferLeadership(ctx, names[1]), nil)
		time.Sleep(5 * time.Second)

		c.SkewClock(names[1], time.Hour)
		c.SkewClock(names[2], time.Hour)
		c.Kill(names[1])
		if leader := c.Leader(); leader != first {
			wantError(t, "the transfer back", leader.TransferLeadership(ctx, names[0]), nil)
		}
		wantError(t, "Put", onlyError(first.Put(ctx, "k", nil, raftstore.TTL(time.Minute))), raftstore.ErrClockSkew)
	})
}
