package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// storeCounter counts in a replicated store. A key's version is the number of its puts, so a count is the version of
// one key less that of another. No call reads first, and none conflicts with another.
type storeCounter struct{ store *raftstore.Store }

func (c storeCounter) Add(ctx context.Context, key string, delta int64, expires time.Time) (int64, error) {
	keys := map[int64]string{1: "quotas/taken/" + key, -1: "quotas/returned/" + key}
	lease := raftstore.LeaseID(expires.UnixMilli()) // one for each window, whose ID every gateway knows without asking
	count := raftstore.Txn{Then: []raftstore.Op{
		{Kind: raftstore.PutKey, Key: keys[delta], Lease: lease},
		{Kind: raftstore.GetKey, Key: keys[1]},
		{Kind: raftstore.GetKey, Key: keys[-1]},
	}}

	result, err := c.store.Txn(ctx, count)
	if errors.Is(err, raftstore.ErrNoLease) { // nothing was counted
		const margin = time.Minute // for gateways whose clocks are behind
		if _, err := c.store.GrantLease(ctx, lease, time.Until(expires)+margin); err != nil &&
			!errors.Is(err, raftstore.ErrLeaseTaken) {
			return 0, err
		}
		result, err = c.store.Txn(ctx, count)
	}

	if err != nil {
		return 0, err
	}

	return versionOf(result.Results[1]) - versionOf(result.Results[2]), nil
}

func versionOf(read raftstore.OpResult) int64 {
	if len(read.KVs) == 0 {
		return 0
	}
	return int64(read.KVs[0].Version)
}

// Two gateways share a quota through raftstore. In a cluster, each would use the store's node in its own process. Every
// request, even a refused one, is then a write to the store, so a RateLimit in front of the quota keeps floods away
// from it.
func ExampleCounter() {
	// A disk in memory.
	store, err := raftstore.Open(raftstore.Config{Name: "a", Dir: "data", FS: disk.New(), BootstrapExpect: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()
	if err := store.WaitReady(context.Background()); err != nil {
		log.Fatal(err)
	}

	byAddress := gateway.RequestKey{Address: true}
	routes, err := gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{{
		Name:       "search",
		Handler:    http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "results") }),
		RateLimits: []gateway.RateLimit{{By: byAddress, Requests: 10}},
		Quotas:     []gateway.Quota{{By: byAddress, Requests: 3, Monthly: true}},
	}}})
	if err != nil {
		log.Fatal(err)
	}

	var gateways [2]*gateway.Gateway
	for i := range gateways {
		gateways[i], err = gateway.Open(gateway.Config{Routes: routes, Counter: storeCounter{store}})
		if err != nil {
			log.Fatal(err)
		}
		defer gateways[i].Close()
	}

	for i := range 4 {
		w := httptest.NewRecorder()
		gateways[i%2].ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
		fmt.Println("gateway", i%2, "answers", w.Code, "with", w.Header().Get("RateLimit-Remaining"), "left")
	}
	// Output:
	// gateway 0 answers 200 with 2 left
	// gateway 1 answers 200 with 1 left
	// gateway 0 answers 200 with 0 left
	// gateway 1 answers 429 with 0 left
}
