package glue_test

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/service"
)

func newPool(store *raftstore.Store, network string, prefixBits int) *glue.Pool {
	return must(glue.NewPool(store, "/claims/", service.PoolConfig{
		Prefixes: []netip.Prefix{netip.MustParsePrefix(network)}, PrefixBits: prefixBits,
		Ports: [2]uint16{30000, 30003},
	}))
}

func newServices(store *raftstore.Store, network string) *table.Table[clusterparts.Service] {
	services := table.New[clusterparts.Service](store, "/services/")
	services.Admit = newPool(store, network, 0).AdmitService
	return services
}

func serviceOfType(kind clusterparts.ServiceType) clusterparts.Service {
	return clusterparts.Service{Type: kind, Ports: []clusterparts.ServicePort{{Port: 80}}}
}

func readClaims(t *testing.T, store *raftstore.Store) map[string]service.Claim {
	return must(clusterparts.Collect(t.Context(), table.New[service.Claim](store, "/claims/").Watch))
}

func wantClaims(t *testing.T, store *raftstore.Store, want int) {
	t.Helper()
	if claims := readClaims(t, store); len(claims) != want {
		t.Fatalf("the claims are %v, want %d", claims, want)
	}
}

func withStore(t *testing.T, test func(*testing.T, *raftstore.Store)) {
	synctest.Test(t, func(t *testing.T) { test(t, raftstoretest.New(t, 1).Leader()) })
}

func TestFullPool(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		pool := newPool(store, "10.0.0.0/25", 0)
		must(store.Put(t.Context(), "/claims/10.0.0.1", []byte("no claim")))
		must(store.Put(t.Context(), "/claims/10.0.0.2", []byte(`{"owner":"later","addr":"10.0.0.2","version":2}`)))
		for i := range 124 {
			must(pool.Take(t.Context(), fmt.Sprint(i)))
		}

		_, err := pool.Take(t.Context(), "late")
		wantError(t, err, service.ErrExhausted)

		freed := must(pool.Take(t.Context(), "7"))
		check(pool.Free(t.Context(), "7"))
		if got := must(pool.Take(t.Context(), "late")); got != freed {
			t.Errorf("the address is %v, want %v", got, freed)
		}
	})
}

func TestPoolKeepsTheReleasedFormat(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		var rows []json.RawMessage
		check(json.Unmarshal(must(os.ReadFile("../../service/testdata/claims-v1/prefixes4.json")), &rows))
		const key = "/claims/10.244.159.0/24"

		must(store.Put(t.Context(), key, rows[0]))
		pool := newPool(store, "10.244.159.0/24", 24)
		must(pool.TakePrefix(t.Context(), "node-1"))
		check(pool.Free(t.Context(), "node-1"))
		wantClaims(t, store, 0)

		must(pool.TakePrefix(t.Context(), "node-1"))
		if got := must(store.Get(t.Context(), key)).Value; string(got) != string(rows[0]) {
			t.Errorf("the claim is stored as %s, want %s", got, rows[0])
		}
	})
}

func TestPoolHonorsFencesAndLeases(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		pool := newPool(store, "fd00::/64", 0)
		lease := must(store.Grant(t.Context(), time.Minute))
		for range 2 {
			must(pool.Take(t.Context(), `"<escaped>"`, raftstore.OnLease(lease.ID())))
		}

		lost := raftstore.If(raftstore.Exists("lock"))
		_, err := pool.Take(t.Context(), "other", lost)
		wantError(t, err, raftstore.ErrConflict)
		wantError(t, pool.Free(t.Context(), `"<escaped>"`, lost), raftstore.ErrConflict)
		wantClaims(t, store, 1)

		check(lease.Revoke(t.Context()))
		wantClaims(t, store, 0)
	})
}

func TestPoolRefusesBadInput(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		_, err := glue.NewPool(nil, "/claims/", service.PoolConfig{})
		wantFieldError(t, err, "store")
		_, err = glue.NewPool(store, "/claims", service.PoolConfig{})
		wantFieldError(t, err, "prefix")
		_, err = glue.NewPool(store, "/claims/", service.PoolConfig{})
		wantFieldError(t, err, "Prefixes")

		pool := newPool(store, "10.0.0.0/16", 24)
		for _, owner := range []string{"", "\xff"} {
			_, err = pool.TakePrefix(t.Context(), owner)
			wantFieldError(t, err, "owner")
		}
		_, err = pool.Take(t.Context(), "a")
		wantError(t, err, service.ErrOutside)

		// Other nodes have another idea of the pool.
		must(pool.TakePrefix(t.Context(), "a"))
		_, err = newPool(store, "10.0.0.0/16", 20).TakePrefix(t.Context(), "b")
		wantFieldError(t, err, "PrefixBits")
		_, err = newPool(store, "10.1.0.0/16", 24).TakePrefix(t.Context(), "a")
		wantFieldError(t, err, "")
		wantClaims(t, store, 1)
	})
}

func TestClaimsFollowTheirService(t *testing.T) {
	withStore(t, func(t *testing.T, store *raftstore.Store) {
		ctx, services := t.Context(), newServices(store, "10.96.0.0/24")
		must(services.Put(ctx, "shop/web", serviceOfType(clusterparts.TypeNodePort)))
		wantClaims(t, store, 2)

		rival := must(services.Get(ctx, "shop/web")).Value
		rival.Name = "rival"
		must(services.Put(ctx, "shop/web", serviceOfType(clusterparts.TypeClusterIP)))
		_, err := services.Put(ctx, rival.Key(), rival)
		wantError(t, err, service.ErrTaken)
		wantClaims(t, store, 1)

		// A service that came in past the pool does not take another's claim with it.
		must(table.New[clusterparts.Service](store, "/services/").Put(ctx, rival.Key(), rival))
		must(services.Delete(ctx, rival.Key()))
		wantClaims(t, store, 1)

		must(store.Put(ctx, "/services/shop/web", []byte("damaged")))
		must(services.Delete(ctx, "shop/web"))
		wantClaims(t, store, 0)
	})
}
