package glue_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/service"
)

// callUnderFaults makes calls on all nodes at once, in rounds, while nodes crash and are cut off. Many calls time out
// before they know their outcome. It returns a store of the healed cluster.
func callUnderFaults(
	t *testing.T, seed uint64, call func(ctx context.Context, store *raftstore.Store, round int, rng *rand.Rand) error,
) *raftstore.Store {
	c := raftstoretest.New(t, 3, raftstoretest.Seed(int64(seed)))
	rng := rand.New(rand.NewPCG(seed, 0))
	var succeeded, unknown atomic.Int64

	for round := range 40 {
		var calls sync.WaitGroup
		for _, name := range c.Names() {
			c.SlowDisk(name, 2*time.Millisecond)
			store, own := c.Node(name), rand.New(rand.NewPCG(rng.Uint64(), 0))
			calls.Go(func() {
				switch err := call(within(t, time.Millisecond<<own.IntN(9)), store, round, own); {
				case err == nil:
					succeeded.Add(1)
				case errors.Is(err, raftstore.ErrUnknownOutcome):
					unknown.Add(1)
				}
			})
		}

		time.Sleep(time.Duration(rng.IntN(5)) * time.Millisecond)
		switch victim := c.Names()[rng.IntN(3)]; rng.IntN(8) {
		case 0:
			c.Crash(victim)
			c.Restart(victim)
		case 1:
			c.Partition([]string{victim})
		}

		calls.Wait()
		c.Heal()
		c.Ready()
	}

	if succeeded.Load() == 0 || unknown.Load() == 0 {
		t.Errorf("%d calls succeeded, and %d had an unknown outcome; want both", succeeded.Load(), unknown.Load())
	}

	time.Sleep(5 * time.Second) // for the writes that are still under way
	return c.Leader()
}

func TestEachOwnerGetsOneAddressUnderFaults(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 30) {
		synctest.Test(t, func(t *testing.T) {
			var granted sync.Map // of service.Claim
			take := func(ctx context.Context, store *raftstore.Store, round int, rng *rand.Rand) error {
				owner := fmt.Sprint("owner-", round+rng.IntN(2))
				addr, err := newPool(store, "10.0.0.0/27", 0).Take(ctx, owner)
				if err == nil {
					granted.Store(service.Claim{Owner: owner, Addr: addr}, nil)
				}
				return err
			}
			stored := readClaims(t, callUnderFaults(t, seed, take))

			for claim := range granted.Range {
				if got := stored[claim.(service.Claim).Key()]; got != claim {
					t.Errorf("%v was granted, but the store has %v", claim, got)
				}
			}

			held := map[string]netip.Addr{}
			for _, claim := range stored {
				if other, hasOther := held[claim.Owner]; hasOther {
					t.Errorf("%s has %v and %v", claim.Owner, claim.Addr, other)
				}
				held[claim.Owner] = claim.Addr
			}
		})
	}
}

func TestClaimsEqualTheServicesUnderFaults(t *testing.T) {
	scale.Gate(t)

	const network = "10.96.0.0/29" // too small for all services
	write := func(ctx context.Context, store *raftstore.Store, _ int, rng *rand.Rand) (err error) {
		services, key := newServices(store, network), fmt.Sprint("shop/web-", rng.IntN(8))
		switch rng.IntN(4) {
		case 0:
			_, err = services.Delete(ctx, key)
		case 1:
			_, err = services.Put(ctx, key, serviceOfType(clusterparts.TypeClusterIP))
		default:
			_, err = services.Put(ctx, key, serviceOfType(clusterparts.TypeNodePort))
		}
		return err
	}

	for seed := range scale.Seeds(t, 30) {
		synctest.Test(t, func(t *testing.T) {
			store := callUnderFaults(t, seed, write)

			unused := readClaims(t, store)
			for _, s := range must(clusterparts.Collect(t.Context(), newServices(store, network).Watch)) {
				for _, claim := range service.ServiceClaims(s) {
					if unused[claim.Key()] != claim {
						t.Errorf("%s uses %s without its claim", s.Key(), claim.Key())
					}
					delete(unused, claim.Key())
				}
			}

			if len(unused) > 0 {
				t.Errorf("these claims have leaked: %v", unused)
			}
		})
	}
}

// A distant node loses each race while the leader allocates, more often than Store.Update tries.
func TestTakeOutlastsContention(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		near, far := c.Leader(), c.Follower()
		c.Delay(far.Stats().Name, near.Stats().Name, 100*time.Millisecond)

		result := inBackground(t, func(ctx context.Context) error {
			_, err := newPool(far, "10.0.0.0/16", 0).Take(ctx, "far")
			return err
		})

		for i := range 300 {
			must(newPool(near, "10.0.0.0/16", 0).Take(t.Context(), fmt.Sprint(i)))
			time.Sleep(50 * time.Millisecond)
		}

		wantError(t, <-result, nil)
		wantClaims(t, near, 301)
	})
}

// Update gives up after hundreds of conflicts, unless it has a deadline.
func TestTakeOutlastsAnUpdateThatGivesUp(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		hasGivenUp := false
		update := func(f func(*raftstore.Tx) error, commit func(func(*raftstore.Tx) error) error) error {
			if hasGivenUp {
				return commit(f)
			}

			hasGivenUp = true
			for range 2 {
				_ = commit(func(tx *raftstore.Tx) error { return errors.Join(f(tx), errors.New("lost")) })
			}
			return raftstore.ErrConflict
		}

		cfg := service.PoolConfig{Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")}}
		pool := must(glue.NewPool(hookedStore{store, update}, "/claims/", cfg))
		_, err := pool.Take(t.Context(), "owner")
		wantError(t, err, nil)
		wantClaims(t, store, 1)
	})
}
