package service_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/service"
)

// assign allocates an address that is unique among all pools over the store, by writing the pool's proposal only if its
// key is absent. If another pool was first, it frees the proposal and retries; the pool learns of the other claim by
// following the store.
func assign(
	ctx context.Context, claims *table.Table[service.Claim], pool *service.Pool, owner string,
) (netip.Addr, error) {
	for {
		addr, err := pool.Take(owner)
		if err != nil {
			return addr, err
		}

		c := service.Claim{Owner: owner, Addr: addr}
		if _, err = claims.Put(ctx, c.Key(), c, raftstore.IfAbsent()); !errors.Is(err, raftstore.ErrConflict) {
			return addr, err
		}

		there, err := claims.Get(ctx, c.Key())
		switch {
		case errors.Is(err, raftstore.ErrNotFound): // deleted in the meantime
		case err != nil:
			return addr, err
		case there.Value.Owner == owner:
			return addr, nil
		default:
			pool.FreeClaim(c) // not SetClaim: the watch may already have reported the deletion of the other claim
		}
	}
}

// release frees an address in the store and in the pool.
func release(ctx context.Context, claims *table.Table[service.Claim], pool *service.Pool, c service.Claim) error {
	if _, err := claims.Delete(ctx, c.Key()); err != nil {
		return err
	}
	pool.FreeClaim(c)
	return nil
}

// Two pools that share a store, as on two nodes, never allocate the same address twice.
func ExamplePool_store() {
	ctx, cancel := context.WithCancel(context.Background())
	store, err := raftstore.Open(raftstore.Config{Name: "a", Dir: "data", FS: disk.New(), BootstrapExpect: 1})
	if err != nil {
		panic(err)
	}
	defer store.Close()
	claims := table.New[service.Claim](store, "/addresses/")

	var follow, take sync.WaitGroup
	defer follow.Wait()
	defer cancel()

	var mu sync.Mutex
	has := map[netip.Addr]string{}
	for node := range 2 {
		pool, err := service.NewPool(service.PoolConfig{
			Prefixes: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/28")},
		})
		if err != nil {
			panic(err)
		}

		follow.Go(func() {
			err := clusterparts.Follow(ctx, nil, clusterparts.In(claims.Watch, pool.SetClaim, pool.DeleteClaim))
			if err != nil {
				panic(err)
			}
		})

		take.Go(func() {
			for i := range 7 {
				owner := fmt.Sprintf("shop/web-%d-%d", node, i)
				addr, err := assign(ctx, claims, pool, owner)
				if err == nil && i == 0 { // show how to release an address
					err = release(ctx, claims, pool, service.Claim{Owner: owner, Addr: addr})
					if err == nil {
						addr, err = assign(ctx, claims, pool, owner)
					}
				}

				if err != nil {
					panic(err)
				}

				mu.Lock()
				has[addr] = owner
				mu.Unlock()
			}
		})
	}

	take.Wait()
	fmt.Println(len(has), "addresses for 14 services")
	// Output: 14 addresses for 14 services
}
