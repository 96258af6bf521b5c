package recipes_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// leaderHandler serves a request if this replica leads, and otherwise forwards it to the leader.
type leaderHandler struct {
	store     *raftstore.Store
	serve     func(http.ResponseWriter, *http.Request, *raftstore.Held)
	transport http.RoundTripper // nil for the default

	held atomic.Pointer[raftstore.Held]
}

// campaign runs until ctx is canceled. The other replicas reach this handler at addr, a host and port.
func (h *leaderHandler) campaign(ctx context.Context, addr string) error {
	return h.store.Lead(ctx, "leaders/http", []byte(addr), func(ctx context.Context, held *raftstore.Held) error {
		h.held.Store(held)
		<-ctx.Done()
		h.held.Store(nil)
		return nil
	})
}

func (h *leaderHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
	defer cancel()
	r = r.WithContext(ctx)

	if held := h.held.Load(); held != nil {
		h.serve(w, r, held)
		return
	}

	// The header keeps a request from circling while the leadership moves.
	leader, err := h.store.LeaderOf(ctx, "leaders/http")
	if err != nil || leader.Token == 0 || r.Header.Get("Forwarded-To-Leader") != "" {
		http.Error(w, "no leader; try again", http.StatusServiceUnavailable)
		return
	}

	proxy := httputil.ReverseProxy{Transport: h.transport, Rewrite: func(p *httputil.ProxyRequest) {
		p.SetURL(&url.URL{Scheme: "http", Host: string(leader.Value)})
		p.SetXForwarded()
		p.Out.Host = p.In.Host
		p.Out.Header.Set("Forwarded-To-Leader", "1")
	}}
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) {
		w.WriteHeader(http.StatusBadGateway) // the default also logs each request while the leader is down
	}
	proxy.ServeHTTP(w, r)
}

// Any replica accepts a request, and the winner of an election serves it. Only that winner's fenced writes succeed.
func Example_forwardToLeader() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	store, stop := openStore(raftstore.Config{})
	defer stop()

	serve := func(w http.ResponseWriter, r *http.Request, held *raftstore.Held) {
		order, err := store.Add(r.Context(), "orders", 1, raftstore.If(held.Fence()))
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprintln(w, "the leader took order", order)
	}

	leader := &leaderHandler{store: store, serve: serve}
	server := httptest.NewServer(leader)
	defer server.Close()
	go leader.campaign(ctx, server.Listener.Addr().String())

	// This handler stands for another replica. Its client retries until there is a leader.
	follower := &leaderHandler{store: store, serve: serve}
	for range time.Tick(10 * time.Millisecond) {
		response := httptest.NewRecorder()
		follower.ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/orders", nil))
		if response.Code != http.StatusServiceUnavailable {
			fmt.Print(response.Body)
			break
		}
	}
	// Output: the leader took order 1
}
