package main

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

func openCounters(t *testing.T, store *raftstore.Store) *counters {
	group, err := shards.Open(t.Context(), store, shards.Config{Name: "counters", Shards: shardCount})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { group.Close() })
	return &counters{store: store, group: group}
}

// ownAllShards makes c the only member.
func ownAllShards(t *testing.T, cluster *raftstoretest.Cluster, c *counters) {
	var member sync.WaitGroup
	member.Go(func() { c.group.Run(t.Context(), shards.Member{Name: "owner"}, nil) })
	t.Cleanup(member.Wait)

	cluster.Until("it has all shards", func() bool { return c.group.Stats().Local == shardCount })
}

func serveRequest(c *counters, r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	c.handler().ServeHTTP(w, r)
	return w
}

func TestAFormerOwnerCannotWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := raftstoretest.New(t, 3)
		c := openCounters(t, cluster.Follower())
		ownAllShards(t, cluster, c)

		// The copy hears of its loss only after it has routed the request.
		cluster.Delay(cluster.Leader().Stats().Name, c.store.Stats().Name, 100*time.Millisecond)
		former, _ := c.group.Owner("k")
		if _, err := cluster.Leader().Delete(t.Context(), former.Held.Fence().Key); err != nil {
			t.Fatal(err)
		}

		w := serveRequest(c, httptest.NewRequest(http.MethodPost, "/counts/k", nil))
		_, err := c.store.Get(t.Context(), countsPrefix+"k")
		if w.Code != statusNotCounted || !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("status %d, and reading the count returned %v", w.Code, err)
		}
	})
}

func TestStatusSaysWhetherARequestMayHaveCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := raftstoretest.New(t, 3)
		c := openCounters(t, cluster.Leader())
		expect := func(when, key string, want int) {
			if w := serveRequest(c, httptest.NewRequest(http.MethodPost, "/counts/"+key, nil)); w.Code != want {
				t.Errorf("%s: %d %s; want %d", when, w.Code, w.Body, want)
			}
		}

		expect("without an owner", "k", statusNotCounted)
		ownAllShards(t, cluster, c)
		expect("with a long key", strings.Repeat("k", 1<<17), http.StatusBadRequest)
		cluster.Partition([]string{c.store.Stats().Name})
		expect("when cut off", "k", statusUnknown)
		cluster.Heal()
	})
}
