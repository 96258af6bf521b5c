package dns

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/validation"
	mdns "github.com/miekg/dns"
)

// rerouteWindow is how long a query is passed on from one removed source to the next. By then its client has given up.
const rerouteWindow = 5 * time.Second

// Routes returns a copy of the server's routes. The domains are in lower case, with the trailing dot.
func (s *Server) Routes() map[string]Source { return maps.Clone(s.currentRouter().values) }

// SetRoutes replaces all of Config.Routes in one step. A query that arrives after SetRoutes has returned takes the new
// routes, also on an open TCP connection. A zone that is not synced yet makes [Server.Ready] false.
//
// The server keeps no reference to the map, and never closes a source. The caller may close a [Forwarder] as soon as
// SetRoutes has removed its last route: the queries that still wait for the Forwarder then take the new routes.
//
// The error joins a [*clusterparts.FieldError] for each invalid route, or says why the server has stopped. After an
// error the routes are unchanged.
func (s *Server) SetRoutes(routes map[string]Source) error {
	if s.ctx.Err() != nil {
		return s.stopReason()
	}

	errs := validation.FieldErrors{Object: "dns.Server.SetRoutes"}
	router := newRouter(routes, &errs)
	if err := errs.Err(); err != nil {
		return err
	}

	s.router.Store(router)
	return nil
}

// newRouter builds the table for Config.Routes, and adds their faults to errs.
func newRouter(routes map[string]Source, errs *validation.FieldErrors) *suffixTable[Source] {
	if len(routes) == 0 {
		errs.Addf("Routes", "at least one is needed")
	}

	router := newSuffixTable[Source]()
	for name, source := range routes {
		path := fmt.Sprintf("Routes[%q]", name)
		if canonicalSuffix(name) == "" {
			errs.Addf(path, invalidSuffixReason)
		}
		if v := reflect.ValueOf(source); !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil() {
			errs.Addf(path, "nil")
		}
		if router.values[canonicalName(name)] != nil {
			errs.Addf(path, "differs from another route only in case or the trailing dot")
		}

		router.addSuffix(canonicalName(name), source)
	}

	return router
}

func (s *Server) currentRouter() *suffixTable[Source] { return s.router.Load().(*suffixTable[Source]) }

// hasRouteBelowRoot reports whether a route other than "." covers name.
func hasRouteBelowRoot(router *suffixTable[Source], name string) bool {
	return slices.ContainsFunc(mdns.Split(name), func(i int) bool { return router.values[name[i:]] != nil })
}

func hasRouteTo(router *suffixTable[Source], source Source) bool {
	for _, routed := range router.values {
		if routed == source {
			return true
		}
	}
	return false
}

// loadRoutes gives w the server's current routes and hosts. w keeps them for a whole request, with all its CNAMEs.
func (w *worker) loadRoutes() {
	w.router, w.hosts = w.s.currentRouter(), w.s.hosts.Load().(hostTable)
}

// sourceFor returns the source of a canonical name, or nil.
func (r *responder) sourceFor(name string) Source {
	if h := r.hosts[name]; h != nil {
		return h
	}
	return r.router.matchName(name)
}

// needsRerouting reports whether reply is the failure of a source that has lost its last route while l waited.
func (l *pendingQuery) needsRerouting(source Source, reply []byte) bool {
	if len(reply) >= headerLen && reply[3]&0xf != mdns.RcodeServerFailure {
		return false
	}
	if !l.rerouteUntil.IsZero() && time.Now().After(l.rerouteUntil) {
		return false
	}

	router := l.s.currentRouter()
	return router != l.router && !hasRouteTo(router, source)
}

// reroute answers l afresh, by the current routes.
func (l *pendingQuery) reroute() {
	s := l.s
	if !s.tryAddWork() {
		l.sendReply(nil)
		return
	}

	if l.rerouteUntil.IsZero() {
		l.rerouteUntil = time.Now().Add(rerouteWindow)
	}

	// The caller may be Forwarder.Close, under a lock of the application that Config.View takes too.
	go func() {
		defer s.work.Done()

		w := l.parseAgain()
		out := w.buildReply(w.q, nil, s.identifyClient(l.from.Addr(), l.tcp))
		l.sendOrDeferAgain(w, out)
	}()
}
