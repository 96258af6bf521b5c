package glue_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/service"
)

// putClaim writes a claim as v0.8.0 and a program's own table do.
func putClaim(t *testing.T, store *raftstore.Store, claim service.Claim, opts ...raftstore.WriteOption) {
	must(store.Put(t.Context(), "/claims/"+claim.Key(), must(json.Marshal(claim)), opts...))
}

// A client's traffic counts each key that a call reads.
func TestPoolCostsTheSameWhenTenTimesAsFull(t *testing.T) {
	measure := func(cfg service.PoolConfig, claims int) (traffic uint64) {
		synctest.Test(t, func(t *testing.T) {
			c, ctx := raftstoretest.New(t, 1), t.Context()
			remote := must(client.Open(client.Config{Servers: []string{c.Addr("n0")}, Network: c.Network("app")}))
			defer remote.Close()

			take := func(pool *glue.Pool, owner string) {
				if cfg.PrefixBits == 0 {
					must(pool.Take(ctx, owner))
				} else {
					must(pool.TakePrefix(ctx, owner))
				}
			}

			pool, other := must(glue.NewPool(remote, "/claims/", cfg)), must(glue.NewPool(c.Leader(), "/claims/", cfg))
			for i := range claims {
				take(other, fmt.Sprint("old-", i))
			}
			take(pool, "first")

			before := c.Traffic()
			for i := range 20 {
				owner := fmt.Sprint("new-", i)
				take(other, "rival")
				take(pool, owner)
				take(pool, owner)
				check(pool.Free(ctx, owner))
				check(other.Free(ctx, "rival"))
			}
			traffic = c.Traffic() - before
			wantClaims(t, c.Leader(), claims+1)
		})
		return traffic
	}

	for _, cfg := range []service.PoolConfig{
		{Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")}},
		{Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/16")}, PrefixBits: 24},
	} {
		few, many := measure(cfg, 25), measure(cfg, 250)
		t.Logf("PrefixBits %d: %d bytes with 25 claims, and %d with 250", cfg.PrefixBits, few, many)
		if many > few*5/4 {
			t.Error("the fuller pool costs more")
		}
	}
}

func TestPoolFindsTheClaimsOfOtherWriters(t *testing.T) {
	for _, isCompacted := range []bool{false, true} {
		withStore(t, func(t *testing.T, store *raftstore.Store) {
			ctx, pool := t.Context(), newPool(store, "10.0.0.0/16", 24)
			given, lost := must(pool.TakePrefix(ctx, "giver")), must(pool.TakePrefix(ctx, "loser"))
			check(pool.Free(ctx, "nobody")) // the pool has seen both

			putClaim(t, store, service.Claim{Owner: "heir", Prefix: given})
			must(store.Delete(ctx, "/claims/"+lost.String()))
			putClaim(t, store, service.Claim{Owner: "heir", Port: 30001})
			putClaim(t, store, service.Claim{Owner: "heir", Addr: netip.MustParseAddr("192.168.0.1")})
			putClaim(t, store, service.Claim{Owner: "late", Prefix: lost})
			if isCompacted {
				check(store.Compact(ctx, store.Revision()))
			}

			if got := must(pool.TakePrefix(ctx, "late")); got != lost {
				t.Errorf("the prefix is %v, want %v", got, lost)
			}
			check(pool.Free(ctx, "giver"))
			check(pool.Free(ctx, "loser"))
			wantClaims(t, store, 4)
			check(pool.Free(ctx, "heir"))
			wantClaims(t, store, 1)

			wider := service.Claim{Owner: "other", Prefix: netip.MustParsePrefix("10.0.0.0/20")}
			putClaim(t, store, wider, raftstore.TTL(time.Second))
			_, err := pool.TakePrefix(ctx, "next")
			wantFieldError(t, err, "PrefixBits")
			time.Sleep(2 * time.Second)
			must(pool.TakePrefix(ctx, "next"))

			keys := 0
			for range store.Range(ctx, raftstore.Range{}) {
				keys++
			}
			if keys != 2 {
				t.Errorf("the store has %d keys, want only the two claims", keys)
			}
		})
	}
}

func TestConcurrentTransactionsShareAPool(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		pool := newPool(store, "10.0.0.0/27", 0)

		var results []<-chan error
		for i := range 60 {
			results = append(results, inBackground(t, func(ctx context.Context) error {
				_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
					_, err := pool.TakeTx(tx, fmt.Sprint(i%30))
					return err
				})
				return err
			}))
		}

		for _, result := range results {
			wantError(t, <-result, nil)
		}
		wantClaims(t, store, 30)
	})
}
