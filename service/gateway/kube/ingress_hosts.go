package kube

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// virtualHost is what all Ingresses say of one host.
type virtualHost struct {
	name      string // empty: any
	aliases   []string
	ingresses []*ingress // from the oldest, without canaries
	canaries  []*ingress
	locations []*location // the paths, from the oldest Ingress
	fallback  *location   // a defaultBackend

	isRegex, hasTLS bool
	refusals        []*refusal // of all its routes
	clients         *clientAuth
	backendTLS      *ingress // the oldest that has a proxy-ssl-secret
	passthrough     *location
	ownListeners    []string

	guests    []*virtualHost // what the namespaces say that do not own the host, from the oldest
	namespace string         // of a guest
}

func (h *virtualHost) addRule(in *ingress, index int) {
	list := &h.ingresses
	if in.canary != nil {
		list = &h.canaries
	} else {
		h.locations = append(h.locations, locationsOfRule(in, index)...)
	}

	if n := len(*list); n == 0 || (*list)[n-1] != in {
		*list = append(*list, in)
	}
}

func (h *virtualHost) names() []string { return append([]string{h.name}, h.aliases...) }

// isGuarded reports whether something holds for all paths of the host.
func (h *virtualHost) isGuarded() bool { return len(h.refusals) > 0 || h.clients != nil }

// keepsOtherPaths reports whether what no path of the host takes gets 404. It would otherwise go to the routes of a
// wildcard or of any host, without the checks that ingress-nginx makes for it too.
func (h *virtualHost) keepsOtherPaths() bool {
	isGuard := func(l *location) bool {
		return l.ingress.isNginx && l.ingress.isGuarded() && !strings.HasPrefix(l.path, acmePath)
	}
	return h.name != "" && (h.isGuarded() ||
		slices.ContainsFunc(h.locations, isGuard) && !slices.ContainsFunc(h.locations, (*location).takesAllPaths))
}

func (h *virtualHost) takesAllPaths() bool {
	return h.fallback != nil || slices.ContainsFunc(h.locations, (*location).takesAllPaths)
}

// backendSettingsOf gives an Ingress without a proxy-ssl-secret that of the host, as ingress-nginx does. The
// certificate in it stays in its namespace.
func (h *virtualHost) backendSettingsOf(in *ingress) gateway.Backend {
	settings, source := in.backend, h.backendTLS
	if source != nil && settings.TLS != nil && in.annotations.text("proxy-ssl-secret") == "" {
		own := settings.TLS
		settings.TLS = new(*source.backend.TLS)
		settings.TLS.ServerName = cmp.Or(own.ServerName, settings.TLS.ServerName)
		settings.TLS.InsecureSkipVerify = settings.TLS.InsecureSkipVerify && own.InsecureSkipVerify
		if source.namespace != in.namespace {
			settings.TLS.Certificate = nil
		}
	}

	return settings
}

type virtualHosts struct {
	listeners            []gateway.Listener // of Options.IngressListeners, those that are served
	inOrder              []*virtualHost
	byName               map[string]*virtualHost // also by alias
	wildcardsWithClients []*virtualHost
}

func (hosts *virtualHosts) findOrAdd(name string) *virtualHost {
	h := hosts.byName[name]
	if h == nil {
		h = &virtualHost{name: name}
		hosts.byName[name], hosts.inOrder = h, append(hosts.inOrder, h)
	}
	return h
}

// location is a path of an Ingress, or its defaultBackend.
type location struct {
	ingress        *ingress
	name           string // of its route
	pathField      string
	path, pathType string // empty for a defaultBackend
	backend        *routespec.IngressBackend
	backendField   string

	isGuest  bool // its namespace does not own the host
	canary   *location
	refusals []*refusal // beyond those of its Ingress and its host
}

func (l *location) isRewritten() bool {
	target := l.ingress.annotations.text("rewrite-target")
	return l.path != "" && target != "" && target != l.path
}

func (l *location) takesAllPaths() bool { return l.path == "/" && l.pathType != routespec.MatchExact }

func (l *location) isExpression() bool { return l.ingress.isRegex || l.isRewritten() }

func (t *translator) groupByHost(ingresses []*ingress, listeners []gateway.Listener) *virtualHosts {
	hosts := &virtualHosts{
		listeners:            listeners,
		byName:               map[string]*virtualHost{},
		wildcardsWithClients: t.wildcardsWithClients,
	}

	for _, in := range ingresses {
		for i, rule := range in.spec.Rules {
			if in.canary != nil || in.err != nil && rule.Host != "" &&
				routespec.CheckRuleHost(rule.Host) != "" {
				continue
			}

			if rule.HTTP == nil && in.spec.DefaultBackend == nil { // as a dash too many before http leaves it
				t.warn(in.object, indexPath("spec.rules", i),
					"has no paths, and the Ingress has no defaultBackend")
			}

			if t.hosts.owns(in.namespace, rule.Host) {
				hosts.findOrAdd(rule.Host).addRule(in, i)
			}
		}
	}

	for _, in := range ingresses {
		if in.canary == nil {
			continue
		}
		for _, name := range in.spec.ServedHosts() {
			if h := hosts.byName[name]; h != nil && t.hosts.owns(in.namespace, name) {
				h.canaries = append(h.canaries, in)
			}
		}
	}

	for _, h := range hosts.inOrder {
		t.settlePaths(h)
		t.mergeClientAuth(h)
		t.mergeHostSettings(h, hosts)
	}

	t.addGuests(ingresses, hosts)
	for _, in := range ingresses {
		if in.canary != nil {
			t.attachCanary(in, hosts)
		}
	}

	return hosts
}

func (t *translator) settlePaths(h *virtualHost) {
	t.settleTies(h, (*location).tieKey)
	h.isRegex = slices.ContainsFunc(h.locations, (*location).isExpression)
	if h.isRegex {
		t.settleTies(h, func(l *location) string { return l.path }) // an expression has no type
	}
}

func locationsOfRule(in *ingress, index int) (locations []*location) {
	rule := in.spec.Rules[index].HTTP
	if rule == nil {
		return nil
	}

	for j := range rule.Paths {
		p, field := &rule.Paths[j], indexPath(indexPath("spec.rules", index)+".http.paths", j)
		if strings.HasPrefix(p.Path, "/") {
			locations = append(locations, &location{
				ingress:      in,
				name:         indexPath(indexPath(in.key+"/", index), j),
				pathField:    field + ".path",
				path:         p.Path,
				pathType:     p.PathType,
				backend:      &p.Backend,
				backendField: field + ".backend",
			})
		}
	}

	return locations
}

func defaultLocation(in *ingress, suffix string) *location {
	const field = "spec.defaultBackend"
	return &location{
		ingress:      in,
		name:         in.key + suffix,
		pathField:    field,
		backend:      in.spec.DefaultBackend,
		backendField: field,
	}
}

// tieKey is equal for locations that take the same requests.
func (l *location) tieKey() string {
	if l.pathType == routespec.MatchExact {
		return "=" + l.path
	}
	if l.pathType == routespec.PathImplementationSpecific && l.path != "/" && l.isByCharacters() {
		return "^" + l.path
	}
	return l.path
}

// settleTies keeps one of the paths that have the same key.
func (t *translator) settleTies(h *virtualHost, keyOf func(*location) string) {
	kept, indexes := h.locations[:0], make(map[string]int, len(h.locations))
	for _, l := range h.locations {
		if i, isTaken := indexes[keyOf(l)]; isTaken {
			kept[i] = t.settleTie(kept[i], l)
		} else {
			indexes[keyOf(l)], kept = len(kept), append(kept, l)
		}
	}
	h.locations = kept
}

// settleTie returns the older of two locations that take the same requests; the first may be nil. Manifests in files
// seldom say which that is in the cluster, so where they do not, one that is guarded goes before one that is open, and
// two with different guards both lose.
func (t *translator) settleTie(kept, l *location) *location {
	if kept == nil {
		return l
	}

	switch a, b := kept.ingress, l.ingress; {
	case a == b || isCertainlyOlder(a.object, b.object):
	case a.isGuarded() && b.isGuarded() && !maps.Equal(a.annotations.values, b.annotations.values),
		a.isGuarded() && len(b.annotations.refusals) > 0:
		reason := fmt.Sprintf("%v guards the same path in another way, and neither is older", b.objectID)
		kept.refusals = append(kept.refusals, &refusal{source: a.object, path: kept.pathField, reason: reason})
	case b.isGuarded() && !a.isGuarded(), !b.isOpen() && a.isOpen():
		kept, l = l, kept
	}

	t.warn(l.ingress.object, l.pathField, "gets no requests: %v has the same host and path", kept.ingress.objectID)
	return kept
}

// settleFallbacks is settleTie for the defaultBackends of a host. Charts give one to each of their Ingresses, so a tie
// of open ones is not worth a warning.
func (t *translator) settleFallbacks(host string, kept, l *location) *location {
	if kept != nil && l.ingress.isOpen() && !t.isGuardedByHook(host, l) {
		return kept
	}
	return t.settleTie(kept, l)
}

// isGuardedByHook asks ExtendRoute about a location that would get no route.
func (t *translator) isGuardedByHook(host string, l *location) bool {
	if t.options.ExtendRoute == nil || l.ingress.err != nil {
		return false
	}

	route := gateway.Route{
		Name:     l.name,
		Hosts:    []string{host},
		Backends: []gateway.Backend{{Invalid: "it gets no requests"}},
	}

	_ = t.options.ExtendRoute(Object{l.ingress.object}, "", &route) // the route is not served either way
	return route.Auth != nil || route.Access != nil
}

func isCertainlyOlder(a, b *object) bool { return !a.created.IsZero() && a.created.Before(b.created) }

// mergeClientAuth counts canaries too: it is the one guard that ingress-nginx takes from them.
func (t *translator) mergeClientAuth(h *virtualHost) {
	all := h.ingresses
	if len(h.canaries) > 0 {
		all = slices.Concat(all, h.canaries)
		slices.SortFunc(all, func(a, b *ingress) int { return compareAge(a.object, b.object) })
	}

	for _, in := range all {
		if c := in.clients; c != nil && h.clients == nil {
			h.clients = c
		} else if c != nil && !c.equals(h.clients) {
			if a := h.clients.source.object; isCertainlyOlder(a, in.object) {
				t.warn(in.object, "metadata.annotations."+nginxPrefix+"auth-tls-secret",
					"is not honoured: %v is older, and differs", a)
			} else {
				in.annotations.reject("auth-tls-secret", "%v asks for other client certificates, and neither is older",
					a)
			}
		}
	}

	for _, in := range h.canaries {
		for _, r := range in.annotations.refusals {
			if strings.HasPrefix(r.annotation, nginxPrefix+"auth-tls") {
				h.refusals = append(h.refusals, r)
			}
		}
	}
}

// mergeHostSettings takes what one Ingress says for all of a host.
func (t *translator) mergeHostSettings(h *virtualHost, hosts *virtualHosts) {
	for _, in := range h.ingresses {
		h.hasTLS = h.hasTLS || len(in.spec.TLS) > 0
		if h.backendTLS == nil && in.backend.TLS != nil && in.annotations.text("proxy-ssl-secret") != "" {
			h.backendTLS = in
		}

		if in.spec.DefaultBackend != nil && h.name != "" {
			l := defaultLocation(in, "/default")
			if h.name != in.spec.NamedHosts()[0] {
				l.name += "@" + h.name
			}
			h.fallback = t.settleFallbacks(h.name, h.fallback, l)
		}

		for _, r := range in.annotations.refusals {
			if r.isHostWide {
				h.refusals = append(h.refusals, r)
			}
		}

		for _, alias := range in.annotations.list("server-alias") {
			alias = strings.ToLower(alias)
			if h.name == "" || routespec.CheckRuleHost(alias) != "" {
				in.annotations.reject("server-alias", "%q must be a host name, for a rule that has a host", alias)
			} else if t.mayTakeName(in, "server-alias", alias) && hosts.byName[alias] == nil {
				hosts.byName[alias], h.aliases = h, append(h.aliases, alias)
			}
		}
	}

	if h.clients != nil && slices.ContainsFunc(h.names(), isWildcard) {
		hosts.wildcardsWithClients = append(hosts.wildcardsWithClients, h)
	}

	h.findPassthrough()
}

func isWildcard(host string) bool { return strings.HasPrefix(host, "*") }

func (c *clientAuth) equals(other *clientAuth) bool {
	a, b := &c.check, &other.check
	return bytes.Equal(c.authorities, other.authorities) && a.Optional == b.Optional && a.Unverified == b.Unverified &&
		a.Subject == b.Subject && a.Intermediates == b.Intermediates
}

// findPassthrough refuses where a guard would be bypassed: ingress-nginx passes through only with a flag, and enforces
// it without.
func (h *virtualHost) findPassthrough() {
	i := slices.IndexFunc(h.locations, func(l *location) bool { return l.ingress.isPassthrough && l.path == "/" })
	for _, in := range h.ingresses {
		switch {
		case !in.isPassthrough:
		case i < 0:
			in.annotations.reject("ssl-passthrough", `needs the path "/"`)
		case slices.ContainsFunc(h.names(), isWildcard):
			in.annotations.reject("ssl-passthrough", "is not for a wildcard")
		case h.isGuarded() || slices.ContainsFunc(h.ingresses, (*ingress).isGuarded):
			in.annotations.reject("ssl-passthrough", "would bypass what guards %s", h.name)
		default:
			h.passthrough = h.locations[i]
		}
	}
}

func (t *translator) attachCanary(in *ingress, hosts *virtualHosts) {
	for i, rule := range in.spec.Rules {
		h, need := cmp.Or(hosts.byName[rule.Host], &virtualHost{}), "a main Ingress"
		if !t.hosts.owns(in.namespace, rule.Host) {
			h, need = cmp.Or(h.findGuest(in.namespace), &virtualHost{}), "a main Ingress in its own namespace,"
		}

		main := h.locations
		for _, l := range locationsOfRule(in, i) {
			j := slices.IndexFunc(main, func(m *location) bool {
				return m.path == l.path && (m.pathType == l.pathType || l.path == "/")
			})

			switch {
			case j < 0:
				t.warn(in.object, l.pathField,
					"gets no requests: a canary needs %s with the same host, path and pathType", need)
			case main[j].canary != nil:
				t.warn(in.object, l.pathField, "gets no requests: %v is a canary of the same path",
					main[j].canary.ingress.objectID)
			default:
				main[j].canary = l
			}
		}
	}

	if in.spec.DefaultBackend != nil {
		t.warn(in.object, "spec.defaultBackend", "is not honoured for a canary")
	}
}
