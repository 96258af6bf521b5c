package glue_test

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service"
)

// lifetime is a way to limit the life of a key.
type lifetime struct {
	opts []raftstore.WriteOption
	end  func() // nil for a key that stays
}

var lifetimeKinds = []string{"lease", "TTL", "none"}

func newLifetime(t *testing.T, store *raftstore.Store, kind string, ttl time.Duration) lifetime {
	switch kind {
	case "lease":
		lease := must(store.Grant(t.Context(), time.Minute))
		revoke := func() { check(lease.Revoke(t.Context())) }
		return lifetime{[]raftstore.WriteOption{raftstore.OnLease(lease.ID())}, revoke}
	case "TTL":
		return lifetime{[]raftstore.WriteOption{raftstore.TTL(ttl)}, func() { time.Sleep(ttl + time.Second) }}
	}
	return lifetime{}
}

// testMoves lets an owner take a value with each lifetime and then with each other. hold returns the value. The pool
// has two addresses.
func testMoves(
	t *testing.T, hold func(*testing.T, *raftstore.Store, string, ...raftstore.WriteOption) (netip.Addr, error),
) {
	for _, from := range lifetimeKinds {
		for _, to := range lifetimeKinds {
			t.Run(from+" to "+to, func(t *testing.T) {
				withStore(t, func(t *testing.T, store *raftstore.Store) {
					first := newLifetime(t, store, from, 2*time.Second)
					second := newLifetime(t, store, to, 6*time.Second)
					must(hold(t, store, "a/filler"))

					addr := must(hold(t, store, "a/owner", first.opts...))
					if again := must(hold(t, store, "a/owner", second.opts...)); again != addr {
						t.Fatalf("the owner had %v, and got %v", addr, again)
					}

					if first.end != nil {
						first.end()
					}
					_, err := hold(t, store, "a/rival")
					wantError(t, err, service.ErrExhausted)

					if second.end != nil {
						second.end()
						must(hold(t, store, "a/rival"))
						wantClaims(t, store, 2)
					}
				})
			})
		}
	}
}

func TestTakeMovesAClaimToTheLatestLifetime(t *testing.T) {
	testMoves(t, func(t *testing.T, s *raftstore.Store, key string, opts ...raftstore.WriteOption) (netip.Addr, error) {
		return newPool(s, "10.0.0.0/30", 0).Take(t.Context(), key, opts...)
	})
}

func TestClaimsLiveAsLongAsTheirService(t *testing.T) {
	testMoves(t, func(t *testing.T, s *raftstore.Store, key string, opts ...raftstore.WriteOption) (netip.Addr, error) {
		services := newServices(s, "10.0.0.0/30")
		if _, err := services.Put(t.Context(), key, serviceOfType(clusterparts.TypeClusterIP), opts...); err != nil {
			return netip.Addr{}, err
		}

		must(services.Update(t.Context(), key, func(s *clusterparts.Service) error { s.Ports[0].Port++; return nil }))
		return service.ServiceClaims(must(services.Get(t.Context(), key)).Value)[0].Addr, nil
	})
}

func TestProlongedServiceKeepsItsClaims(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		ctx, services := t.Context(), newServices(store, "10.0.0.0/30")
		for i := range 2 {
			key := fmt.Sprint("a/web", i)
			must(services.Put(ctx, key, serviceOfType(clusterparts.TypeClusterIP), raftstore.TTL(time.Second)))
			must(store.Touch(ctx, "/services/"+key, raftstore.TTL(time.Hour)))
		}

		time.Sleep(5 * time.Second)
		_, err := services.Put(ctx, "a/rival", serviceOfType(clusterparts.TypeClusterIP))
		wantError(t, err, service.ErrExhausted)
	})
}

func TestUnchangedOwnersWriteNothing(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		ctx, services, pool := t.Context(), newServices(store, "10.0.0.0/24"), newPool(store, "10.0.0.0/24", 0)
		lease := newLifetime(t, store, "lease", 0)
		must(services.Put(ctx, "a/web", serviceOfType(clusterparts.TypeNodePort), lease.opts...))
		must(pool.Take(ctx, "owner"))

		before := store.Revision()
		must(pool.Take(ctx, "owner"))
		must(services.Update(ctx, "a/web", func(*clusterparts.Service) error { return nil }))
		if after := store.Revision(); after != before {
			t.Errorf("the revision went from %d to %d", before, after)
		}
	})
}

func TestPoolInTheCallersTransaction(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		ctx, pool, errAbort := t.Context(), newPool(store, "10.0.0.0/23", 24), errors.New("abort")
		takeBoth := func(result error) func(*raftstore.Tx) error {
			return func(tx *raftstore.Tx) error {
				a, b := must(pool.TakePrefixTx(tx, "a")), must(pool.TakePrefixTx(tx, "b"))
				if again := must(pool.TakePrefixTx(tx, "a")); a == b || again != a {
					t.Errorf("a got %v and %v, and b %v", a, again, b)
				}
				return result
			}
		}

		_, err := store.Update(ctx, takeBoth(errAbort))
		wantError(t, err, errAbort)
		wantClaims(t, store, 0)

		must(store.Update(ctx, takeBoth(nil)))
		must(store.Update(ctx, func(tx *raftstore.Tx) error {
			pool.FreeTx(tx, "a")
			pool.FreeTx(tx, "b")
			_, err := pool.TakePrefixTx(tx, "c")
			return err
		}))
		wantClaims(t, store, 1)
	})
}

func TestPoolKeepsNothingOfItsConfig(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		network := netip.MustParsePrefix("10.0.0.0/24")
		cfg := service.PoolConfig{
			Prefixes: []netip.Prefix{network}, Retired: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/24")},
		}
		pool := must(glue.NewPool(store, "/claims/", cfg))

		aliastest.Mutate(cfg)
		if addr := must(pool.Take(t.Context(), "a")); !network.Contains(addr) {
			t.Errorf("the address is %v", addr)
		}
	})
}
