package apiserver

import (
	"context"
	"net/http"
	"net/netip"

	"github.com/clusterparts/clusterparts"
)

// Server serves Kubernetes' API for one node. It is safe for concurrent use.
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

// Open starts a server, and returns once it listens. It does not wait for the cluster: [Server.WaitReady] does. It
// stops with its node.
//
// Errors: joined *clusterparts.FieldErrors for the Config, and those of listening. On error nothing stays open.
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

// Addr returns the address that it listens on, also for port 0. It is zero without Config.Listen.
func (s *Server) Addr() netip.AddrPort { return s.addr }

// Handler returns the API, with its authentication, for a server of the application's own. It refuses requests without
// TLS.
func (s *Server) Handler() http.Handler { return s.wiring }

// WaitReady waits until the server has caught up with the cluster, and that has what each has from its start: the
// default namespaces, roles and so on, as far as there is room for them. Errors: ctx's, and why the server stopped.
func (s *Server) WaitReady(ctx context.Context) error { return s.wiring.waitReady(ctx) }

// Close ends all requests, and waits for them. The node goes on. It may be called any number of times.
func (s *Server) Close() error {
	s.wiring.stop(clusterparts.ErrClosed)
	<-s.done
	return nil
}

// Done is closed when the server has stopped.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err is nil until Done is closed. Then it matches clusterparts.ErrClosed, or is the fault of the node or of the
// listener.
func (s *Server) Err() error {
	select {
	case <-s.done:
		return s.wiring.cause()
	default:
		return nil
	}
}

// Stats counts since Open.
type Stats struct {
	Requests uint64
	Refused  uint64 // with status 401, 403 or 429
	Failed   uint64 // with a status from 500
	Streams  int    // watches, logs and connections to pods that are open
	Leading  bool   // this server runs the API's own controllers
}

// Stats returns a snapshot.
func (s *Server) Stats() Stats { return s.wiring.stats() }
