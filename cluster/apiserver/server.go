package apiserver

import (
	"context"
	"net/http"
	"net/netip"

	"github.com/clusterparts/clusterparts"
)

// Server serves Kubernetes' API on one node. A Server is safe for concurrent use.
type Server struct {
	wiring serverWiring
	addr   netip.AddrPort
	done   chan struct{}
}

// serverWiring is a *wiring, which importers need not compile the generic types of.
type serverWiring interface {
	http.Handler
	credentialWiring
	waitReady(context.Context) error
	stop(why error)
	cause() error
	stats() Stats
}

// Open starts an API server, and returns once the server listens. Open does not wait for the cluster;
// [Server.WaitReady] does. The server stops when its node stops.
//
// Errors: joined *clusterparts.FieldErrors for an invalid Config, and the error of listening. After an error nothing
// stays open.
func Open(cfg Config) (*Server, error) {
	if err := cfg.defaultAndValidate(); err != nil {
		return nil, err
	}

	w := newWiring(cfg)
	if err := w.wireParts(); err != nil {
		w.stop(err)
		w.closeParts()
		return nil, err
	}

	s := &Server{wiring: w, addr: w.addr, done: make(chan struct{})}
	go func() {
		defer close(s.done)
		w.runParts()
	}()

	return s, nil
}

// Addr returns the address that the server listens on, with the real port if Config.Listen has port 0. The address is
// zero if Config.Listen is empty.
func (s *Server) Addr() netip.AddrPort { return s.addr }

// Handler returns the API, including authentication, for use in the application's own HTTP server. The handler refuses
// requests that did not come over TLS.
func (s *Server) Handler() http.Handler { return s.wiring }

// WaitReady waits until the server has caught up with the cluster, and the cluster has its default objects, such as the
// default namespaces and roles. If the store is full, WaitReady does not wait for those objects.
//
// Errors: the error of ctx, and the reason why the server has stopped.
func (s *Server) WaitReady(ctx context.Context) error { return s.wiring.waitReady(ctx) }

// Close cancels all requests, and waits until they have ended. The node keeps running. Close may be called any number
// of times.
func (s *Server) Close() error {
	s.wiring.stop(clusterparts.ErrClosed)
	<-s.done
	return nil
}

// Done returns a channel that is closed when the server has stopped.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err returns nil until Done is closed. Afterwards the error matches clusterparts.ErrClosed, or is the failure of the
// node or of the listener.
func (s *Server) Err() error {
	select {
	case <-s.done:
		return s.wiring.cause()
	default:
		return nil
	}
}

// Stats has the counters of a server since Open, and its current state.
type Stats struct {
	Requests uint64 // all requests
	Refused  uint64 // requests that got the status 401, 403 or 429
	Failed   uint64 // requests that got a status of 500 or above
	Streams  int    // open watches, logs and connections to pods
	Leading  bool   // this server runs the API's own controllers
}

// Stats returns a snapshot of the server's counters.
func (s *Server) Stats() Stats { return s.wiring.stats() }
