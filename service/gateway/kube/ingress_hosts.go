package kube

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// virtualHost is what all Ingresses say of one host.
type virtualHost struct {
	name      string // empty: any
	aliases   []string
	ingresses []*ingress  // from the oldest, without canaries
	locations []*location // the paths, from the oldest Ingress
	fallback  *location   // a defaultBackend

	isRegex, hasTLS bool
	refusals        []*refusal // of all its routes
	clients         *clientAuth
	passthrough     *location
	ownListeners    []string
}

func (h *virtualHost) names() []string { return append([]string{h.name}, h.aliases...) }

// isGuarded reports whether something holds for all paths of the host.
func (h *virtualHost) isGuarded() bool { return len(h.refusals) > 0 || h.clients != nil }

type virtualHosts struct {
	listeners            []gateway.Listener // of Options.IngressListeners, those that are served
	inOrder              []*virtualHost
	byName               map[string]*virtualHost // also by alias
	wildcardsWithClients []*virtualHost
}

// location is a path of an Ingress, or its defaultBackend.
type location struct {
	ingress        *ingress
	name           string // of its route
	pathField      string
	path, pathType string // empty for a defaultBackend
	backend        *ingressBackend
	backendField   string

	canary   *location
	refusals []*refusal // beyond those of its Ingress and its host
}

func (l *location) isRewritten() bool {
	target := l.ingress.annotations.text("rewrite-target")
	return l.path != "" && target != "" && target != l.path
}

func (t *translator) groupByHost(ingresses []*ingress, listeners []gateway.Listener) *virtualHosts {
	hosts := &virtualHosts{listeners: listeners, byName: map[string]*virtualHost{}}
	for _, in := range ingresses {
		for i, rule := range in.spec.Rules {
			if in.canary != nil || in.err != nil && rule.Host != "" && cmp.Or(checkNotIP(rule.Host), checkHostname(rule.Host)) != "" {
				continue
			}
			h := hosts.byName[rule.Host]
			if h == nil {
				h = &virtualHost{name: rule.Host}
				hosts.byName[h.name], hosts.inOrder = h, append(hosts.inOrder, h)
			}
			if n := len(h.ingresses); n == 0 || h.ingresses[n-1] != in {
				h.ingresses = append(h.ingresses, in)
			}
			if rule.HTTP == nil && in.spec.DefaultBackend == nil { // as a dash too many before http leaves it
				t.warn(in.object, indexPath("spec.rules", i), "has no paths, and the Ingress has no defaultBackend")
			}
			h.locations = append(h.locations, locationsOfRule(in, i)...)
		}
	}
	for _, h := range hosts.inOrder {
		t.settleTies(h)
		t.mergeHostSettings(h, hosts)
	}
	for _, in := range ingresses {
		if in.canary != nil {
			t.attachCanary(in, hosts)
		}
	}
	return hosts
}

func locationsOfRule(in *ingress, index int) (locations []*location) {
	rule := in.spec.Rules[index].HTTP
	if rule == nil {
		return nil
	}
	for j := range rule.Paths {
		if p, field := &rule.Paths[j], indexPath(indexPath("spec.rules", index)+".http.paths", j); strings.HasPrefix(p.Path, "/") {
			locations = append(locations, &location{
				ingress: in, name: indexPath(indexPath(in.key+"/", index), j), pathField: field + ".path", path: p.Path, pathType: p.PathType,
				backend: &p.Backend, backendField: field + ".backend",
			})
		}
	}
	return locations
}

func defaultLocation(in *ingress, suffix string) *location {
	return &location{ingress: in, name: in.key + suffix, backend: in.spec.DefaultBackend, backendField: "spec.defaultBackend"}
}

// tieKey is equal for locations that take the same requests.
func (l *location) tieKey() string {
	if l.pathType == matchExact {
		return "=" + l.path
	}
	if l.pathType == pathImplementationSpecific && l.path != "/" && l.isByCharacters() {
		return "^" + l.path
	}
	return l.path
}

// settleTies keeps the oldest of equal paths. Manifests in files seldom say which that is in the cluster, so where they do not, one
// that is guarded goes before one that is open, and two with different guards both lose.
func (t *translator) settleTies(h *virtualHost) {
	kept, indexes := h.locations[:0], make(map[string]int, len(h.locations))
	for _, l := range h.locations {
		i, isTaken := indexes[l.tieKey()]
		if !isTaken {
			indexes[l.tieKey()], kept = len(kept), append(kept, l)
			continue
		}
		a, b := kept[i].ingress, l.ingress
		switch {
		case a == b || isCertainlyOlder(a.object, b.object):
		case a.isGuarded() && b.isGuarded() && !maps.Equal(a.annotations.values, b.annotations.values),
			a.isGuarded() && len(b.annotations.refusals) > 0:
			reason := fmt.Sprintf("%v guards the same path in another way, and neither is older", b.objectID)
			kept[i].refusals = append(kept[i].refusals, &refusal{source: a.object, path: kept[i].pathField, reason: reason})
		case b.isGuarded() && !a.isGuarded(), !b.isOpen() && a.isOpen():
			kept[i], l = l, kept[i]
		}
		t.warn(l.ingress.object, l.pathField, "gets no requests: %v has the same host and path", kept[i].ingress.objectID)
	}
	h.locations = kept
}

func isCertainlyOlder(a, b *object) bool { return !a.created.IsZero() && a.created.Before(b.created) }

// mergeHostSettings takes what one Ingress says for all of a host.
func (t *translator) mergeHostSettings(h *virtualHost, hosts *virtualHosts) {
	for _, in := range h.ingresses {
		h.hasTLS = h.hasTLS || len(in.spec.TLS) > 0
		if c := in.clients; c != nil && h.clients == nil {
			h.clients = c
		} else if c != nil && !c.equals(h.clients) {
			if a := h.clients.source.object; isCertainlyOlder(a, in.object) {
				t.warn(in.object, "metadata.annotations."+nginxPrefix+"auth-tls-secret", "is not honoured: %v is older, and differs", a)
			} else {
				in.annotations.reject("auth-tls-secret", "%v asks for other client certificates, and neither is older", a)
			}
		}
		if in.spec.DefaultBackend != nil && h.name != "" && h.fallback == nil {
			if h.fallback = defaultLocation(in, "/default"); h.name != in.spec.namedHosts()[0] {
				h.fallback.name += "@" + h.name
			}
		}
		for _, r := range in.annotations.refusals {
			if r.isHostWide {
				h.refusals = append(h.refusals, r)
			}
		}
		for _, alias := range in.annotations.list("server-alias") {
			if alias = strings.ToLower(alias); h.name == "" || cmp.Or(checkNotIP(alias), checkHostname(alias)) != "" {
				in.annotations.reject("server-alias", "%q must be a host name, for a rule that has a host", alias)
			} else if hosts.byName[alias] == nil {
				hosts.byName[alias], h.aliases = h, append(h.aliases, alias)
			}
		}
	}
	h.isRegex = slices.ContainsFunc(h.locations, func(l *location) bool { return l.ingress.isRegex || l.isRewritten() })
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

// findPassthrough refuses where a guard would be bypassed: ingress-nginx passes through only with a flag, and enforces it without.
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
		main := cmp.Or(hosts.byName[rule.Host], &virtualHost{}).locations
		for _, l := range locationsOfRule(in, i) {
			j := slices.IndexFunc(main, func(m *location) bool { return m.path == l.path && (m.pathType == l.pathType || l.path == "/") })
			switch {
			case j < 0:
				t.warn(in.object, l.pathField, "gets no requests: a canary needs a main Ingress with the same host, path and pathType")
			case main[j].canary != nil:
				t.warn(in.object, l.pathField, "gets no requests: %v is a canary of the same path", main[j].canary.ingress.objectID)
			default:
				main[j].canary = l
			}
		}
	}
	if in.spec.DefaultBackend != nil {
		t.warn(in.object, "spec.defaultBackend", "is not honoured for a canary")
	}
}
