package kube

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/internal/notfound"
)

// acmePath is where an authority fetches the answer to a challenge, in plain text and without credentials.
const acmePath = "/.well-known/acme-challenge"

// hostBuilder adds the routes of one host.
type hostBuilder struct {
	*translator
	host      *virtualHost
	listeners []string
}

func (t *translator) addHostRoutes(h *virtualHost, hosts *virtualHosts) {
	b, routes := hostBuilder{t, h, hosts.listenersOf(h)}, &t.result.Spec.Routes
	isPassedThrough, before := h.passthrough != nil && len(h.ownListeners) > 0, len(*routes)
	if len(b.listeners) == 0 && !isPassedThrough {
		return
	}

	early, late, hasGuestRoot := t.placeGuests(h)
	for _, p := range early {
		b.addPlacement(p)
	}

	firstOwn := len(*routes)
	b.addPaths()
	if isPassedThrough {
		b.addPassthrough((*routes)[firstOwn:])
	}

	if hasGuestRoot {
		b.closeGuestRoot()
	}
	for _, p := range late {
		b.addPlacement(p)
	}

	if len(b.listeners) == 0 {
		*routes = (*routes)[:before] // a route that names no listener would be served by all
		return
	}

	t.noteIngressRoutes(h, hasGuestRoot)
	b.addWWWRedirect(hosts)
}

// addPassthrough is given the host's routes after ExtendRoute, which no stream passes. Whoever may write an Ingress
// could otherwise get around the application's checks.
func (b hostBuilder) addPassthrough(routes []gateway.Route) {
	l := b.host.passthrough
	backend := b.buildIngressBackend(l, gateway.Backend{TLS: &gateway.BackendTLS{}})
	backend.TLS = nil // the client's own goes through
	if i := slices.IndexFunc(routes, checksMoreThanScheme); i >= 0 {
		backend = gateway.Backend{Invalid: "would bypass what guards route " + routes[i].Name}
		b.warn(l.ingress.object, "metadata.annotations."+nginxPrefix+"ssl-passthrough",
			"%s; its connections are closed", backend.Invalid)
	}

	stream := gateway.StreamRoute{
		Name:      l.name + "/passthrough",
		Listeners: b.host.ownListeners,
		Backends:  []gateway.Backend{backend},
	}

	b.result.Spec.Streams = append(b.result.Spec.Streams, stream)
}

func checksMoreThanScheme(r gateway.Route) bool {
	access := *cmp.Or(r.Access, &gateway.Access{})
	access.HTTPSOnly = false
	return r.Auth != nil || len(r.RateLimits) > 0 || hasChecks(&access) || r.Handler != nil ||
		len(r.Backends) > 0 && strings.HasPrefix(r.Backends[0].Invalid, failingClosed)
}

func (b hostBuilder) addPaths() {
	t, h := b.translator, b.host
	if i := slices.IndexFunc(h.ingresses, func(in *ingress) bool { return in.appRoot != nil }); i >= 0 {
		route := b.newRoute(h.ingresses[i].key + "/app-root@" + h.name)
		route.Matches, route.Redirect = []gateway.Match{{Path: "/"}}, h.ingresses[i].appRoot
		t.addRoute(h.ingresses[i].object, "", route, nil)
	}

	for _, p := range t.placePaths(h) {
		b.addPlacement(p)
	}

	switch {
	case h.fallback != nil: // after all paths, so that "/" wins the tie
		b.addPlacement(placement{location: h.fallback})
	case h.keepsOtherPaths():
		route := b.newRoute(h.ingresses[0].key + "/not-found@" + h.name)
		route.Handler = notfound.Handler{}
		t.addRoute(h.ingresses[0].object, "", route, h.refusals)
	}
}

func (b hostBuilder) newRoute(name string) gateway.Route {
	route := gateway.Route{Name: name, Listeners: slices.Clone(b.listeners)}
	if b.host.name != "" {
		route.Hosts, route.OneLabelWildcards = b.host.names(), true
	}
	return route
}

func (b hostBuilder) addWWWRedirect(hosts *virtualHosts) {
	for _, in := range b.host.ingresses {
		if !in.annotations.flag("from-to-www-redirect", false) || b.host.name == "" || isWildcard(b.host.name) {
			continue
		}

		other := toggleWWW(b.host.name)
		if hosts.byName[other] == nil && routespec.CheckHostname(other) == "" &&
			b.mayTakeName(in, "from-to-www-redirect", other) {
			hosts.byName[other] = b.host
			b.addRoute(in.object, "", gateway.Route{
				Name: in.key + "/from@" + other, Listeners: hosts.listenersOf(&virtualHost{}), Hosts: []string{other},
				Redirect: &gateway.Redirect{Status: http.StatusPermanentRedirect, Host: b.host.name},
			}, nil)
		}
	}
}

// addPlacement adds a route, and before it those by which a request asks for the canary or for none. All belong to the
// main Ingress, so that ExtendRoute guards them alike.
func (b hostBuilder) addPlacement(p placement) {
	in := p.ingress
	refusals := slices.Concat(in.annotations.refusals, b.host.refusals, p.refusals)
	add := func(suffix string, match gateway.Match, backends ...gateway.Backend) {
		route := b.buildRoute(p)
		route.Name += suffix
		if p.path != "" {
			route.Matches = []gateway.Match{match}
		}
		if route.Redirect == nil {
			route.Backends = backends
		}
		b.addRoute(in.object, "", route, refusals)
	}

	var main gateway.Backend
	if p.findRedirect() == nil { // its Service need not exist
		main = b.buildIngressBackend(p.location, b.host.backendSettingsOf(in))
	}

	if p.canary == nil || p.findRedirect() != nil {
		add("", p.match, main)
		return
	}

	rule, canary := p.canary.ingress.canary, b.buildIngressBackend(p.canary, b.host.backendSettingsOf(in))
	if r := b.firstStanding(foreignRefusals(p.canary.ingress, in), nil, nil, nil); r != nil {
		canary = gateway.Backend{Invalid: failingClosed + r.String()}
	}

	for _, choice := range rule.choices {
		match, backend := p.match, main
		match.Headers, match.Cookies = choice.match.Headers, choice.match.Cookies
		if choice.isCanary {
			backend = canary
		}
		add("/canary-"+choice.name, match, backend)
	}

	main.Weight, canary.Weight = rule.total-rule.weight, rule.weight
	if canary.Weight == 0 {
		add("", p.match, main)
	} else {
		add("", p.match, main, canary)
	}
}

// foreignRefusals returns those refusals of a canary that count. ingress-nginx ignores its own annotations there.
func foreignRefusals(canary, main *ingress) []*refusal {
	return slices.DeleteFunc(slices.Clone(canary.annotations.refusals), func(r *refusal) bool {
		value, isShared := main.object.annotations[r.annotation] // then it is settled with the route
		return strings.HasPrefix(r.annotation, nginxPrefix) ||
			isShared && value == canary.object.annotations[r.annotation]
	})
}

func (l *location) findRedirect() *gateway.Redirect {
	if l.isRewritten() {
		return cmp.Or(l.ingress.redirect, l.ingress.rewriteRedirect)
	}
	return l.ingress.redirect
}

// buildRoute returns a route without matches and backends.
func (b hostBuilder) buildRoute(p placement) gateway.Route {
	in, where := p.ingress, b.newRoute(p.name+p.suffix)
	route := in.settings
	route.Name = where.Name
	route.Listeners = where.Listeners
	route.Hosts = where.Hosts
	route.OneLabelWildcards = where.OneLabelWildcards
	route.Access = b.buildAccess(p.location)

	route.ErrorPages = p.buildErrorPages()
	route.Redirect = p.findRedirect()
	if route.Redirect != nil {
		route.Sticky, route.Retry, route.Mirrors, route.BufferRequestBody = nil, nil, nil, 0
		return route
	}

	if in.errors.isFallback {
		route.Fallback = new(withSettings(*in.errors.service, b.host.backendSettingsOf(in)))
	}
	if p.isRewritten() && in.rewrite != nil {
		route.Rewrite = new(*in.rewrite)
	}

	if host := in.annotations.readUpstreamHost(p.backend.Service); host != "" {
		route.Rewrite = cmp.Or(route.Rewrite, &gateway.Rewrite{})
		route.Rewrite.Host = host
	}

	if s := route.Sticky; s != nil && s.Path == "" && p.path != "" {
		// So that the sessions of two paths do not replace each other.
		route.Sticky = new(*s)
		route.Sticky.Path = literalStart(p.path)
		if route.Sticky.Path != p.path {
			route.Sticky.Path = route.Sticky.Path[:strings.LastIndexByte(route.Sticky.Path, '/')+1]
		}
	}

	return route
}

// buildAccess returns nil if nothing is checked.
func (b hostBuilder) buildAccess(l *location) *gateway.Access {
	in, h := l.ingress, b.host
	access := in.access

	hasTLS := h.hasTLS || l.isGuest && len(in.spec.TLS) > 0
	access.HTTPSOnly, access.External = in.forcesHTTPS || in.redirectsToHTTPS && hasTLS, in.external[h.name]
	if h.clients != nil {
		access.Certificate = new(h.clients.check)
	}

	if strings.HasPrefix(l.path, acmePath) && !strings.ContainsAny(l.path, routespec.PatternMarks+"?{") {
		// As in ingress-nginx.
		access.HTTPSOnly, access.Passwords, access.External = false, nil, nil
		if c := access.Certificate; c != nil {
			c.Optional, c.Unverified, c.Subject = true, true, ""
		}
	}

	if !hasChecks(&access) && access.Unlimited == nil {
		return nil
	}

	return &access
}

// addCatchAll gives all other hosts to a defaultBackend: that of the oldest Ingress that names no host, or else that of
// the oldest that has nothing to lose by it. ingress-nginx has only the first kind.
func (t *translator) addCatchAll(ingresses []*ingress, hosts *virtualHosts) {
	var chosen *location
	isFinal := false
	for _, in := range ingresses {
		if in.spec.DefaultBackend == nil || in.canary != nil {
			continue
		}

		names := in.spec.NamedHosts()
		isClosed := func(name string) bool {
			return !t.hosts.owns(in.namespace, name) || hosts.byName[name].isGuarded()
		}

		isOpen := !in.isNginx && in.isOpen() && in.clients == nil && !slices.ContainsFunc(names, isClosed)
		switch l := defaultLocation(in, "/other-hosts"); {
		case !t.hosts.owns(in.namespace, ""):
			if len(names) == 0 {
				t.warn(in.object, l.pathField, "gets no requests: %s", t.hosts.describeOwner(""))
			}
		case len(names) == 0 && isFinal:
			chosen = t.settleTie(chosen, l)
		case len(names) == 0:
			chosen, isFinal = l, true
		case chosen == nil && isOpen:
			chosen = l
		}
	}

	if chosen == nil {
		return
	}

	catchAll, anyHost := chosen.ingress, new(*cmp.Or(hosts.byName[""], &virtualHost{}))
	if catchAll.clients != nil && anyHost.clients == nil {
		catchAll.annotations.reject("auth-tls-secret", "needs a rule with a host")
	}

	anyHost.hasTLS = anyHost.hasTLS || isFinal && len(catchAll.spec.TLS) > 0
	hostBuilder{t, anyHost, hosts.listenersOf(anyHost)}.addPlacement(placement{location: chosen})
	if t.hosts.isEnforced() {
		t.attachedRoutes.addRoutes("", nil, catchAll.namespace, allRequests)
	}
}
