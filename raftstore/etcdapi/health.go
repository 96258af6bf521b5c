package etcdapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// healthCheck is a part of /livez or /readyz, under etcd's name.
type healthCheck struct {
	name  string
	check func(context.Context) error
}

// handleMonitoring adds what needs no user.
func (s *Server) handleMonitoring(mux *http.ServeMux) {
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"etcdserver":%q,"etcdcluster":%q,"storage":%[2]q}`, Version, clusterVersion)
	})

	mux.HandleFunc("GET /metrics", s.serveMetrics)
	mux.HandleFunc("GET /health", s.serveHealth)

	// A node whose state differs from the others' stops.
	isRunning := func(context.Context) error { return s.store.Err() }
	for path, checks := range map[string][]healthCheck{
		"/livez":  {{"serializable_read", isRunning}},
		"/readyz": {{"data_corruption", isRunning}, {"serializable_read", s.checkServing}, {"linearizable_read", s.checkLeader}},
	} {
		mux.HandleFunc("GET "+path, s.newChecksHandler(checks...))
		for _, c := range checks {
			mux.HandleFunc("GET "+path+"/"+c.name, s.newChecksHandler(c))
		}
	}

	// A learner serves everything, so this is no part of /readyz.
	mux.HandleFunc("GET /readyz/non_learner",
		s.newChecksHandler(healthCheck{"non_learner", func(context.Context) error {
			if s.isLearner() {
				return errors.New("this node does not vote")
			}
			return nil
		}}))
}

func (s *Server) checkServing(context.Context) error {
	if s.isDraining.Load() {
		return errors.New("the server is stopping")
	}

	// With a leader the replica is about to be synced, or linearizable_read says why not.
	if s.hasLeader() || s.store.Stats().Synced {
		return nil
	}

	return errors.New("the node has not reached a leader yet")
}

func (s *Server) checkLeader(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout)
	defer cancel()
	if !s.hasLeader() || s.store.WaitReady(ctx) != nil {
		return errors.New("no leader")
	}
	return nil
}

func (s *Server) newChecksHandler(checks ...healthCheck) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		query, hasFailed := r.URL.Query(), false
		if query.Get("serializable") == "true" {
			query.Add("exclude", "linearizable_read")
		}

		var report strings.Builder
		for _, c := range checks {
			if slices.Contains(query["exclude"], c.name) {
				continue
			}
			if err := c.check(r.Context()); err != nil {
				hasFailed = true
				fmt.Fprintf(&report, "[-]%s failed: %v\n", c.name, err)
			} else {
				fmt.Fprintf(&report, "[+]%s ok\n", c.name)
			}
		}

		switch {
		case hasFailed:
			http.Error(w, report.String(), http.StatusServiceUnavailable)
		case query.Has("verbose"):
			fmt.Fprintln(w, report.String()+"ok")
		default:
			fmt.Fprintln(w, "ok")
		}
	}
}

func (s *Server) serveHealth(w http.ResponseWriter, r *http.Request) {
	query, reason := r.URL.Query(), ""
	switch {
	case isFull(s.store.Stats()) && !slices.Contains(query["exclude"], "NOSPACE"):
		reason = "ALARM NOSPACE"
	case query.Get("serializable") != "true" && s.checkLeader(r.Context()) != nil:
		reason = "RAFT NO LEADER"
	}

	if reason == "" {
		s.metrics.healthy.Add(1)
	} else {
		s.metrics.unhealthy.Add(1)
		w.WriteHeader(http.StatusServiceUnavailable)
	}

	fmt.Fprintf(w, `{"health":"%t","reason":%q}`, reason == "", reason)
}
