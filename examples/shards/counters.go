package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

const (
	countsPrefix   = "/counts/"
	requestTimeout = 10 * time.Second

	statusNotCounted = http.StatusServiceUnavailable // the client may send the request again
	statusUnknown    = http.StatusBadGateway         // sending it again may count twice
)

// counters serves the requests of one copy.
type counters struct {
	store *raftstore.Store
	group *shards.Group
}

func (c *counters) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /counts/{key}", c.increment)
	mux.HandleFunc("GET /counts/{key}", c.readCount)
	mux.HandleFunc("GET /stats", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(c.group.Stats()) // fails only if the client has gone
	})
	return mux
}

func (c *counters) increment(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()

	key := r.PathValue("key")
	held, ok := c.group.Route(ctx, w, r, key)
	if !ok {
		return
	}

	// The fence refuses the write of a copy that has lost the shard, and has not noticed yet.
	count, err := c.store.Add(ctx, countsPrefix+key, 1, raftstore.If(held.Fence()))
	writeCount(w, count, err)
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
