package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

const (
	countsPrefix    = "/counts/"
	forwardedHeader = "Shards-Forwarded"
	requestTimeout  = 10 * time.Second

	statusNotCounted = http.StatusServiceUnavailable // the client may send the request again
	statusUnknown    = http.StatusGatewayTimeout     // sending it again may count twice
)

// counters serves the requests of one copy.
type counters struct {
	store     *raftstore.Store
	group     *shards.Group
	transport http.RoundTripper
}

func (c *counters) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /counts/{key}", c.routeIncrement)
	mux.HandleFunc("GET /counts/{key}", c.readCount)
	mux.HandleFunc("GET /stats", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(c.group.Stats()) // fails only if the client has gone
	})
	return mux
}

func (c *counters) routeIncrement(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()

	key := r.PathValue("key")
	owner, err := c.group.WaitOwner(ctx, key)
	switch {
	case err != nil:
		http.Error(w, err.Error(), statusNotCounted)
	case owner.Held != nil:
		c.increment(ctx, w, key, owner.Held)
	case r.Header.Get(forwardedHeader) != "": // two copies that disagree would pass it back and forth
		http.Error(w, "the shard is moving", statusNotCounted)
	default:
		c.forward(ctx, w, owner.Addr+r.URL.EscapedPath())
	}
}

func (c *counters) increment(ctx context.Context, w http.ResponseWriter, key string, held *shards.Held) {
	// The fence refuses the write of a copy that has lost the shard, and has not noticed yet.
	count, err := c.store.Add(ctx, countsPrefix+key, 1, raftstore.If(held.Fence()))
	writeCount(w, count, err)
}

// forward builds a request of its own: with a client's Idempotency-Key header, net/http could send it twice.
func (c *counters) forward(ctx context.Context, w http.ResponseWriter, url string) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, nil)
	if err != nil {
		http.Error(w, "addressing the owner: "+err.Error(), statusNotCounted)
		return
	}
	request.Header.Set(forwardedHeader, "1")

	response, err := c.transport.RoundTrip(request)
	if failure, ok := errors.AsType[*net.OpError](err); ok && failure.Op == "dial" {
		http.Error(w, "connecting to the owner: "+err.Error(), statusNotCounted)
		return
	}
	if err != nil {
		http.Error(w, "forwarding to the owner: "+err.Error(), statusUnknown)
		return
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if err != nil {
		http.Error(w, "reading the owner's response: "+err.Error(), statusUnknown)
		return
	}

	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(response.StatusCode)
	fmt.Fprintf(w, "%s", body)
}

// readCount needs no owner, since the store's reads are linearizable on every copy.
func (c *counters) readCount(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()

	var count int64
	kv, err := c.store.Get(ctx, countsPrefix+r.PathValue("key"))
	if err == nil {
		count, err = kv.Int()
	} else if errors.Is(err, raftstore.ErrNotFound) {
		err = nil
	}
	writeCount(w, count, err)
}

func writeCount(w http.ResponseWriter, count int64, err error) {
	switch {
	case err == nil:
		fmt.Fprintln(w, count)
	case errors.Is(err, raftstore.ErrUnknownOutcome):
		http.Error(w, err.Error(), statusUnknown)
	case errors.As(err, new(*clusterparts.FieldError)):
		http.Error(w, err.Error(), http.StatusBadRequest)
	default:
		http.Error(w, err.Error(), statusNotCounted)
	}
}
