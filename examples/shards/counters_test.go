package main

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

type transportFunc func(*http.Request) (*http.Response, error)

func (f transportFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func openCounters(t *testing.T, store *raftstore.Store) *counters {
	group, err := shards.Open(t.Context(), store, shards.Config{Name: "counters", Shards: shardCount})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { group.Close() })
	return &counters{store: store, group: group}
}

// ownAllShards makes c the only member, until leave is called.
func ownAllShards(t *testing.T, cluster *raftstoretest.Cluster, c *counters) (leave func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var member sync.WaitGroup
	member.Go(func() {
		c.group.Run(ctx, shards.Member{Name: "owner", Addr: "http://owner.test"},
			func(context.Context, *shards.Held) error { return nil })
	})
	t.Cleanup(member.Wait)

	cluster.Until("it has all shards", func() bool { return c.group.Stats().Local == shardCount })
	return func() {
		cancel()
		member.Wait()
	}
}

func serveRequest(c *counters, r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	c.handler().ServeHTTP(w, r)
	return w
}

func TestARequestIsForwardedAtMostOnce(t *testing.T) {
	for _, test := range []struct {
		name, key  string
		isOutdated bool  // the request reaches a copy that does not own the key either
		failure    error // of the connection
		status     int
		count      string
	}{
		{name: "to the owner", key: "k", status: http.StatusOK, count: "1\n"},
		{name: "an escaped key", key: "a%2Fb%3F", status: http.StatusOK, count: "1\n"},
		{name: "to another copy", key: "k", isOutdated: true, status: statusNotCounted, count: "0\n"},
		{name: "no connection", key: "k", failure: &net.OpError{Op: "dial", Err: errors.New("refused")},
			status: statusNotCounted, count: "0\n"},
		{name: "no response", key: "k", failure: io.EOF, status: statusUnknown, count: "1\n"},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := raftstoretest.New(t, 1)
				owner, other := openCounters(t, cluster.Leader()), openCounters(t, cluster.Leader())
				ownAllShards(t, cluster, owner)

				forwards := 0
				other.transport = transportFunc(func(r *http.Request) (*http.Response, error) {
					forwards++
					switch {
					case forwards > 1 || r.Header.Get("Idempotency-Key") != "":
						t.Fatalf("forward %d has the header %v", forwards, r.Header)
					case test.isOutdated:
						return serveRequest(other, r).Result(), nil
					case test.failure == nil:
						return serveRequest(owner, r).Result(), nil
					case errors.Is(test.failure, io.EOF):
						serveRequest(owner, r)
					}
					return nil, test.failure
				})

				request := httptest.NewRequest(http.MethodPost, "/counts/"+test.key, nil)
				request.Header.Set("Idempotency-Key", "1")
				status := serveRequest(other, request).Code
				read := httptest.NewRequest(http.MethodGet, "/counts/"+test.key, nil)
				count := serveRequest(other, read).Body.String()
				if forwards != 1 || status != test.status || count != test.count {
					t.Errorf("%d forwards, status %d, count %q; want 1, %d, %q",
						forwards, status, count, test.status, test.count)
				}
			})
		})
	}
}

func TestAFormerOwnerCannotWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := raftstoretest.New(t, 1)
		c := openCounters(t, cluster.Leader())
		leave := ownAllShards(t, cluster, c)
		former, _ := c.group.Owner("k")
		leave()

		w := httptest.NewRecorder()
		c.increment(t.Context(), w, "k", former.Held)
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
