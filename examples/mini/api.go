package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const (
	storeTimeout = 5 * time.Second
	maxBodyBytes = 1 << 20
)

// serveAPI listens on loopback only, since the API asks for no credentials.
func (n *node) serveAPI(ctx context.Context) error {
	listener, err := net.Listen("tcp", "127.0.0.1:8000")
	if err != nil {
		return fmt.Errorf("opening the API: %w", err)
	}

	mux := http.NewServeMux()
	handleTable(mux, "/tasks", n.tasks, n.putTask)
	handleTable(mux, "/services", n.services, replaceIn(n.services))
	handleTable(mux, "/policies", n.policies, replaceIn(n.policies))
	handle(mux, "GET /store", func(*http.Request) (any, error) { return n.store.Stats(), nil })
	handle(mux, "GET /leader", n.findLeader)
	handle(mux, "POST /retire", n.requestRetirement)
	handleWithin(mux, "POST /forget/{name}", retireTimeout, n.forgetOnRequest)
	handle(mux, "GET /prefixes", n.listPrefixes)
	return serveHTTP(ctx, listener, n.rejectWebPages(http.MaxBytesHandler(mux, maxBodyBytes)))
}

// rejectWebPages keeps the pages of other sites, in a browser on this machine, from using the API.
func (n *node) rejectWebPages(next http.Handler) http.Handler {
	return http.NewCrossOriginProtection().Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
		if !clusterparts.AllowsHost(local, r.Host, n.hosts...) {
			http.Error(w, "this port serves only localhost, IP addresses and the names in -hosts", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	}))
}

// putFunc stores a row that a client has sent.
type putFunc[T any] func(context.Context, T) (raftstore.Revision, error)

func replaceIn[T clusterparts.Keyed](rows *table.Table[T]) putFunc[T] {
	return func(ctx context.Context, row T) (raftstore.Revision, error) { return rows.Put(ctx, row.Key(), row) }
}

// putTask creates or changes a task. A plain Put would clear the Node and Addr of a task that runs.
func (n *node) putTask(ctx context.Context, task Task) (raftstore.Revision, error) {
	revision, err := n.tasks.Put(ctx, task.Key(), task, raftstore.IfAbsent())
	if !errors.Is(err, raftstore.ErrConflict) {
		return revision, err
	}

	return n.tasks.Update(ctx, task.Key(), func(stored *Task) error {
		if task.CPU > stored.CPU { // it may no longer fit its node
			stored.Node, stored.Addr, stored.Boot = "", netip.Addr{}, ""
		}
		stored.Labels, stored.CPU = task.Labels, task.CPU
		return nil
	})
}

// handleTable lets clients list, write and delete the rows of a table.
func handleTable[T clusterparts.Keyed](mux *http.ServeMux, path string, rows *table.Table[T], put putFunc[T]) {
	handle(mux, "GET "+path, func(r *http.Request) (any, error) {
		return clusterparts.Collect(r.Context(), rows.Watch)
	})

	handle(mux, "PUT "+path, func(r *http.Request) (any, error) {
		var row T
		if err := json.NewDecoder(r.Body).Decode(&row); err != nil {
			return nil, &clusterparts.FieldError{Object: "the request", Path: "body", Reason: err.Error()}
		}
		return put(r.Context(), row)
	})

	handle(mux, "DELETE "+path+"/{key...}", func(r *http.Request) (any, error) {
		return rows.Delete(r.Context(), r.PathValue("key"))
	})
}

func (n *node) listPrefixes(r *http.Request) (any, error) {
	return clusterparts.Collect(r.Context(), n.prefixes.Watch)
}

// findLeader returns the name of the node that runs the scheduler, or "".
func (n *node) findLeader(r *http.Request) (any, error) {
	for leader, err := range n.store.Observe(r.Context(), "scheduler") {
		return string(leader.Value), err
	}
	return nil, clusterparts.ErrWatchEnded
}

// handle serves the result of f as JSON.
func handle(mux *http.ServeMux, pattern string, f func(*http.Request) (any, error)) {
	handleWithin(mux, pattern, storeTimeout, f)
}

func handleWithin(mux *http.ServeMux, pattern string, timeout time.Duration, f func(*http.Request) (any, error)) {
	mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), timeout)
		defer cancel()

		switch result, err := f(r.WithContext(ctx)); {
		case err == nil:
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(result) // the client may have gone
		case errors.As(err, new(*clusterparts.FieldError)):
			http.Error(w, err.Error(), http.StatusBadRequest)
		case errors.Is(err, raftstore.ErrUnknownOutcome):
			http.Error(w, err.Error(), http.StatusGatewayTimeout)
		default:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
}

// serveHTTP serves until ctx ends.
func serveHTTP(ctx context.Context, listener net.Listener, handler http.Handler) error {
	server := &http.Server{Handler: handler, ReadTimeout: 10 * time.Second}
	stop := context.AfterFunc(ctx, func() { server.Close() })
	defer stop()

	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serving HTTP at %v: %w", listener.Addr(), err)
	}
	return nil
}
