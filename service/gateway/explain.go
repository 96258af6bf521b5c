package gateway

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// Explanation says how the gateway would handle a request. The request is not sent.
type Explanation struct {
	Listener string
	Route    string   // empty: none takes it
	Backends []string // of that route
	Target   string   // the path and query that its Rewrite.Target makes of the request; empty: there is none
	Checks   []string // what its Access asks of the request, in words

	// Status and Reason are the gateway's answer if no route takes the request.
	Status int
	Reason string

	Others []Mismatch // all other HTTP routes, from those that came nearest
}

// Mismatch is why a route does not take a request.
type Mismatch struct{ Route, Reason string }

// String returns the explanation in a few lines, with the ten routes that came nearest.
func (e Explanation) String() string {
	var text strings.Builder
	if e.Route == "" {
		fmt.Fprintf(&text, "%d %s: %s", e.Status, http.StatusText(e.Status), e.Reason)
	} else {
		fmt.Fprintf(&text, "route %s takes it", e.Route)
		if len(e.Backends) > 0 {
			fmt.Fprintf(&text, " to %s", strings.Join(e.Backends, ", "))
		}
	}

	if e.Target != "" {
		fmt.Fprintf(&text, " as %s", e.Target)
	}
	if len(e.Checks) > 0 {
		fmt.Fprintf(&text, ", but asks for %s", strings.Join(e.Checks, ", "))
	}
	if e.Listener != "" {
		fmt.Fprintf(&text, " (listener %s)", e.Listener)
	}

	const shown = 10
	for _, other := range e.Others[:min(shown, len(e.Others))] {
		fmt.Fprintf(&text, "\n  not %s: %s", other.Route, other.Reason)
	}

	if len(e.Others) > shown {
		fmt.Fprintf(&text, "\n  and %d more", len(e.Others)-shown)
	}

	return text.String()
}

// Explain is [Routes.Explain] for the current routes. The gateway also knows the ports that are bound, and
// Config.TrustedProxies.
func (g *Gateway) Explain(r *http.Request) Explanation {
	return g.Routes().explainRequest(g, g.Addrs(), r)
}

// Explain says which route would take a request, and why the other routes would not. r may be a client's or a server's
// request, and is not changed. Among the sockets for the request's scheme, Explain prefers the socket with the address
// in the context's [http.LocalAddrContextKey], and then a socket with the request's port.
func (rs *Routes) Explain(r *http.Request) Explanation { return rs.explainRequest(&Gateway{}, nil, r) }

// Match returns the name of the route that a listener would give a request to. Match does not allocate for a plain host
// and path, unless it has to try other readings of the request, as [Match] describes. Unlike Explain, Match takes the
// headers as they are, including the headers that a gateway would remove first.
func (rs *Routes) Match(listener string, r *http.Request) (route string, ok bool) {
	l := rs.listeners[listener]
	if l == nil || l.isStream() {
		return "", false
	}
	m, _, refused := rs.tableOf(l).routeRequest(r, normalizeHost(cmp.Or(r.Host, r.URL.Host)))
	if refused != nil {
		return "", false
	}
	return m.name, true
}

// explainRequest takes the steps of a request that is served. It needs only what g knows of proxies.
func (rs *Routes) explainRequest(g *Gateway, bound map[string]netip.AddrPort, r *http.Request) Explanation {
	r = r.Clone(r.Context())
	if r.Header == nil {
		r.Header = http.Header{}
	}

	r.Method, r.Host = cmp.Or(r.Method, http.MethodGet), cmp.Or(r.Host, r.URL.Host)
	if refused := checkRequestLine(r, rawPath(r.URL)); refused != nil {
		return Explanation{Status: refused.status, Reason: refused.reason}
	}

	l := rs.findListenerOfURL(r, bound)
	if l == nil {
		return Explanation{Status: errNoListener.status, Reason: "no listener for the scheme, host and port"}
	}

	e := Explanation{Listener: l.name}
	x := &exchange{
		gateway:  g,
		snapshot: &snapshot{Routes: rs},
		request:  r,
		listener: l,
		host:     normalizeHost(r.Host),
		path:     rawPath(r.URL),
	}

	x.cleanHeaders()
	winner, _, refused := x.findMatcher()
	if refused == nil {
		e.Route = winner.name
		for _, b := range winner.backends {
			u := rs.upstreams[b.upstream]
			e.Backends = append(e.Backends, u.describeBackend())
			if u.tls != nil && u.tls.config.InsecureSkipVerify && u.tls.config.VerifyConnection == nil {
				e.Backends[len(e.Backends)-1] += " by unverified TLS"
			}
		}

		x.matcher = winner
		if l.protocol == HTTPS {
			x.scheme = "https"
		}

		e.Checks = rs.describeAccess(winner.access, x.scheme)
		if rewrite := winner.changes.rewrite; rewrite != nil && rewrite.target != "" {
			e.Target = rewrite.target.expandURL(x)
		}
	} else {
		e.Status, e.Reason = refused.status, refused.reason
		if refused != errNoRoute {
			return e
		}
	}

	if x.upgrade != "" {
		r.Header["Upgrade"] = []string{x.upgrade}
	}

	e.Others = rs.explainOthers(l, r, x.host, normalizePath(x.path), e.Route)
	return e
}

func (rs *Routes) describeAccess(a *access, scheme string) (checks []string) {
	if a == nil {
		return nil
	}

	var proofs []string
	if a.HTTPSOnly && scheme != "https" {
		checks = append(checks, "HTTPS (308)")
	}
	if a.Certificate != nil && (!a.Certificate.Optional || a.subject != nil) {
		checks = append(checks, "a client certificate")
	}
	if len(a.Deny) > 0 {
		checks = append(checks, fmt.Sprint("an address outside ", a.Deny))
	}

	if len(a.Allow) > 0 {
		proofs = append(proofs, fmt.Sprint("an address in ", a.Allow))
	}
	if a.Passwords != nil {
		proofs = append(proofs, "a password")
	}
	if a.external != nil {
		proofs = append(proofs, "the consent of "+rs.upstreams[a.external.backend.upstream].describeBackend())
	}

	if a.SatisfyAny && len(proofs) > 0 {
		return append(checks, strings.Join(proofs, " or "))
	}

	return append(checks, proofs...)
}

// findListenerOfURL chooses the socket before the host: a host that the socket lacks is not served by another.
func (rs *Routes) findListenerOfURL(r *http.Request, bound map[string]netip.AddrPort) (best *listener) {
	protocol, scheme, authority := HTTP, "http", cmp.Or(r.Host, r.URL.Host)
	if r.TLS != nil || r.URL.Scheme == "https" {
		protocol, scheme = TLS, "https"
	}

	number := defaultPort(scheme)
	if _, port, err := net.SplitHostPort(cmp.Or(r.URL.Host, authority)); err == nil {
		parsed, _ := strconv.ParseUint(port, 10, 16)
		number = uint16(parsed)
	}

	var local netip.AddrPort
	if addr, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok {
		local, _ = netip.ParseAddrPort(addr.String())
	}

	bestScore := -1
	for _, p := range rs.ports {
		if p.protocol != protocol && p.key.addr != "" || !p.family.admits(local.Addr()) {
			continue
		}

		score := p.scoreSocket(bound[p.listeners[0].name].Port(), local, number)
		l := p.listenerFor(normalizeHost(authority))
		if l != nil && l.isStream() {
			l = nil
		}
		if score > bestScore || score == bestScore && best == nil {
			best, bestScore = l, score
		}
	}

	return best
}

// scoreSocket says how well a socket fits a request that came to local, if that is known, and names that port.
func (p *port) scoreSocket(bound uint16, local netip.AddrPort, named uint16) int {
	host, portText, _ := net.SplitHostPort(p.key.addr)
	configured, _ := strconv.ParseUint(portText, 10, 16)

	bound = cmp.Or(bound, uint16(configured))
	switch {
	case local.IsValid() && local.Port() == bound && local.Addr().Unmap().String() == host:
		return 3
	case local.IsValid() && local.Port() == bound && host == "":
		return 2
	case bound == named || slices.ContainsFunc(p.listeners, func(l *listener) bool { return l.publicPort == named }):
		return 1
	}

	return 0
}

// How near a route comes to a request.
const (
	missesListener = iota
	missesHost
	missesPath
	missesCondition
	missesNothing
)

func (rs *Routes) explainOthers(l *listener, r *http.Request, host, path, winner string) (others []Mismatch) {
	type miss struct {
		route  *route
		level  int
		reason string
	}

	misses := make([]miss, rs.countIndexes())
	for i := range misses {
		misses[i] = miss{rs.routeAt(i), missesListener, "it is not on this listener"}
	}

	note := func(m *matcher, level int, reason string) {
		if old := &misses[m.index]; level > old.level {
			old.level, old.reason = level, reason
		}
	}

	table := rs.tableOf(l)
	for _, t := range slices.AppendSeq([]*routeTable{table}, maps.Values(table.replaced)) {
		for m := range t.matchersIn(t.slots) {
			if t != table || rs.routeAt(int(m.index)) == rs.firstRouteAt(int(m.index)) { // or else it has been removed
				note(m, missesHost, "the host is not among its hosts")
			}
		}
	}

	var candidates []*matcher
	table.visitHost(host, func(h hostPaths, severalLabels bool) bool {
		for m := range h.matchersIn(h.ownSlots()) {
			if !severalLabels || !m.oneLabel {
				candidates = append(candidates, m)
			}
		}
		return true
	})

	// The slots' order is random.
	slices.SortStableFunc(candidates, func(a, b *matcher) int { return cmp.Compare(a.path, b.path) })
	for _, m := range candidates {
		level, reason := m.explainMiss(r, path)
		note(m, level, cmp.Or(reason, "it matches too, but "+winner+" has precedence"))
	}

	slices.SortStableFunc(misses, func(a, b miss) int { return cmp.Compare(b.level, a.level) })
	for _, m := range misses {
		if m.route != nil && !m.route.isStream && m.route.name != winner {
			others = append(others, Mismatch{m.route.name, m.reason})
		}
	}

	return others
}

func (m *matcher) explainMiss(r *http.Request, path string) (level int, reason string) {
	c := cmp.Or(m.conditions, &conditions{})
	switch {
	case m.kind == exactPath && path != m.path:
		return missesPath, "the path is not " + m.path
	case m.kind == prefixPath && !strings.HasPrefix(path+"/", m.path+"/"):
		return missesPath, "the path is not under " + m.path
	case !strings.HasPrefix(path, c.start):
		return missesPath, "the path does not begin with " + c.start
	case c.pattern != nil && !c.pattern.MatchString(decodePath(path)):
		return missesPath, "the path does not match " + c.pattern.String()
	case c.path != nil && !c.path.MatchString(path):
		return missesPath, "the path does not match " + c.path.String()
	case c.method != "" && c.method != r.Method:
		return missesCondition, "the method is not " + c.method
	}

	for _, v := range c.values {
		switch what := "the " + string(v.source) + " " + v.name; {
		case v.holdsFor(r):
		case v.source == inAccept:
			return missesCondition, what + " is not accepted, with its parameters"
		case v.pattern != nil:
			return missesCondition, what + " does not match " + v.pattern.String()
		case v.value != "":
			return missesCondition, what + " is not " + strconv.Quote(v.value)
		default:
			return missesCondition, what + " is missing"
		}
	}

	return missesNothing, ""
}
