package main

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

func newHandler(store *raftstore.Store) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /queues/{queue}", func(w http.ResponseWriter, r *http.Request) {
		number, err := takeTicket(r.Context(), store, r.PathValue("queue"))
		answer(w, number, err)
	})
	mux.HandleFunc("GET /queues/{queue}", func(w http.ResponseWriter, r *http.Request) {
		number, err := lastTicket(r.Context(), store, r.PathValue("queue"))
		answer(w, number, err)
	})

	mux.HandleFunc("GET /reports", func(w http.ResponseWriter, r *http.Request) {
		reports, err := listReports(r.Context(), store)
		answer(w, reports, err)
	})

	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 2*time.Second) // less than the probe's timeout
		defer cancel()
		answer(w, "ready", store.CheckReady(ctx))
	})
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) { answer(w, store.Stats(), nil) })
	mux.HandleFunc("GET /peers", func(w http.ResponseWriter, _ *http.Request) { answer(w, store.Peers(), nil) })

	return mux
}

// answer sends the result as JSON, or else tells the client whether the request may have had an effect.
func answer(w http.ResponseWriter, result any, err error) {
	switch {
	case errors.Is(err, raftstore.ErrUnknownOutcome):
		http.Error(w, "outcome unknown: "+err.Error(), http.StatusGatewayTimeout)
	case errors.As(err, new(*clusterparts.FieldError)):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case err != nil:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	default:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(result) // fails only if the client has gone
	}
}
