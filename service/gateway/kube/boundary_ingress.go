package kube

import (
	"cmp"
	"crypto/tls"
	"maps"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/internal/notfound"
)

// The Ingresses of a host's owners are merged into its virtualHost. Those of each other namespace are merged into a
// virtualHost of their own, a guest, from which only paths are taken.

// listOtherNames returns the hosts that an Ingress takes by annotations.
func (in *ingress) listOtherNames() (names []string) {
	for _, alias := range in.annotations.list("server-alias") {
		names = append(names, strings.ToLower(alias))
	}

	if in.annotations.flag("from-to-www-redirect", false) {
		for _, host := range in.spec.NamedHosts() {
			names = append(names, toggleWWW(host))
		}
	}

	return slices.DeleteFunc(names, func(name string) bool { return routespec.CheckRuleHost(name) != "" })
}

func toggleWWW(host string) string {
	if bare, hasWWW := strings.CutPrefix(host, "www."); hasWWW {
		return bare
	}
	return "www." + host
}

// mayTakeName reports whether an annotation may take a further host, and warns if not.
func (t *translator) mayTakeName(in *ingress, annotation, host string) bool {
	isOwner := t.hosts.owns(in.namespace, host)
	if !isOwner {
		in.annotations.reject(annotation, "%s", t.hosts.describeOwner(host))
	}
	return isOwner
}

// addGuests follows the merging of the owners' Ingresses.
func (t *translator) addGuests(ingresses []*ingress, hosts *virtualHosts) {
	if !t.hosts.isEnforced() {
		return
	}

	isOtherName := map[string]bool{}
	for _, in := range ingresses {
		for _, name := range in.listOtherNames() {
			isOtherName[name] = isOtherName[name] || t.hosts.owns(in.namespace, name)
		}
	}

	for _, in := range ingresses {
		for i, rule := range in.spec.Rules {
			h := hosts.byName[rule.Host]
			isTakenWhole := isOtherName[rule.Host] && (h == nil || h.name != rule.Host)

			switch standing := t.hosts.standingOf(in.namespace, rule.Host); {
			case standing == asOwner || rule.Host != "" && routespec.CheckRuleHost(rule.Host) != "":
			case standing == asStranger || isTakenWhole:
				t.warn(in.object, indexPath("spec.rules", i), "gets no requests: %s", t.hosts.describeOwner(rule.Host))
			default:
				hosts.findOrAdd(rule.Host).findOrAddGuest(in.namespace).addRule(in, i)
			}
		}
	}

	for _, h := range hosts.inOrder {
		for _, guest := range h.guests {
			t.settlePaths(guest)
			t.mergeClientAuth(guest)
			t.confineHostSettings(guest, h)
		}
	}
}

func (h *virtualHost) findGuest(namespace string) *virtualHost {
	if i := slices.IndexFunc(h.guests, func(g *virtualHost) bool { return g.namespace == namespace }); i >= 0 {
		return h.guests[i]
	}
	return nil
}

func (h *virtualHost) findOrAddGuest(namespace string) *virtualHost {
	guest := h.findGuest(namespace)
	if guest == nil {
		guest = &virtualHost{name: h.name, namespace: namespace}
		h.guests = append(h.guests, guest)
	}
	return guest
}

// confineHostSettings keeps what a guest says of the whole host to the guest's own paths. A guard that only the whole
// host can have closes these paths.
func (t *translator) confineHostSettings(guest, h *virtualHost) {
	why := t.hosts.describeOwner(h.name)
	refusals := guest.refusals
	refuse := func(a *annotationSet, name string) {
		refusals = append(refusals, &refusal{
			source: a.object,
			path:   "metadata.annotations." + a.values[name].key,
			reason: why,
		})
	}

	if c := guest.clients; c != nil && (h.clients == nil || !c.equals(h.clients)) {
		refuse(c.source, "auth-tls-secret")
	}

	for _, in := range guest.ingresses {
		if in.isPassthrough {
			refuse(in.annotations, "ssl-passthrough")
		}
		for _, r := range in.annotations.refusals {
			if r.isHostWide {
				refusals = append(refusals, r)
			}
		}

		for _, name := range [...]string{"app-root", "server-alias", "from-to-www-redirect"} {
			if value := in.annotations.text(name); value != "" && value != "false" {
				in.annotations.reject(name, "%s", why)
			}
		}
		if in.spec.DefaultBackend != nil {
			t.warn(in.object, "spec.defaultBackend", "is not honoured: %s", why)
		}
	}

	for _, l := range guest.locations {
		l.isGuest = true
		l.refusals = append(l.refusals, refusals...)
	}
}

// pathKey is equal for the spellings of a path that some match or server takes for the same. The root's key is "".
func pathKey(text string) string {
	if decoded, err := url.PathUnescape(text); err == nil {
		text = decoded
	}
	return strings.TrimSuffix(path.Clean("/"+strings.ToLower(text)), "/")
}

// takenPath is a path that a namespace has on a host.
type takenPath struct {
	key string
	// isOutranked means that the gateway may prefer a guest's shorter path to this one.
	isOutranked bool
}

// checkGuestPath returns why a guest cannot have a path, or "". Whoever answers a CA's challenges gets a certificate
// for the host, so these are no guest's. A guest's root is followed by a route that keeps them from it.
func checkGuestPath(key string, taken []takenPath) string {
	if key != "" && (strings.HasPrefix(key, acmePath) || strings.HasPrefix(acmePath, key)) {
		return "only an owner may answer " + acmePath
	}

	for _, other := range taken {
		if key == other.key || other.isOutranked && key != "" && strings.HasPrefix(other.key, key) {
			return "the path " + cmp.Or(other.key, "/") + " is taken"
		}
	}

	return ""
}

// listTakenPaths returns those of the host's owners.
func (h *virtualHost) listTakenPaths() (taken []takenPath) {
	hasAppRoot := slices.ContainsFunc(h.ingresses, func(in *ingress) bool { return in.appRoot != nil })
	if h.fallback != nil || hasAppRoot || len(h.ingresses) == 0 { // the owner may be away, or have a Gateway
		taken = append(taken, takenPath{})
	}

	for _, l := range h.locations {
		start := l.path
		if strings.ContainsAny(l.path, routespec.PatternMarks+"?+{") {
			start = literalStart(l.path)
		}
		taken = append(taken, takenPath{pathKey(start), h.isRegex})
	}

	return taken
}

// placeGuests returns the paths of a host's guests. The late ones are patterns for any path, which must follow the
// owners' patterns.
func (t *translator) placeGuests(h *virtualHost) (early, late []placement, hasRoot bool) {
	if len(h.guests) == 0 {
		return nil, nil, false
	}

	taken := h.listTakenPaths()
	for _, guest := range h.guests {
		ofOthers := slices.Clip(taken)
		for _, p := range t.placePaths(guest) {
			key, reason := confineMatch(&p.match)
			if reason == "" {
				reason = checkGuestPath(key, ofOthers)
			}
			if reason != "" {
				t.warn(p.ingress.object, p.pathField, "gets no requests: %s, and %s",
					t.hosts.describeOwner(h.name), reason)
				continue
			}

			taken = append(taken, takenPath{key, guest.isRegex})
			hasRoot = hasRoot || key == ""
			if key == "" && guest.isRegex {
				late = append(late, p)
			} else {
				early = append(early, p)
			}
		}
	}

	return early, late, hasRoot
}

// confineMatch returns the key of what all paths begin with that a match takes. It anchors each alternative of a
// pattern, and asks the compiled pattern, since a guest could write one that misleads literalStart.
func confineMatch(m *gateway.Match) (key, reason string) {
	if m.Pattern == "" {
		return pathKey(m.Prefix + m.Path + m.Start), ""
	}

	grouped := "(?:" + strings.TrimPrefix(m.Pattern, "(?i)^") + ")"
	if reason := checkServableMatch(gateway.Match{Pattern: "(?i)^" + grouped}); reason != "" {
		return "", reason
	}

	compiled, err := regexp.Compile(grouped)
	if err != nil {
		return "", "the path is not a whole expression"
	}

	m.Pattern = "(?i)^" + grouped
	start, _ := compiled.LiteralPrefix()
	return pathKey(start), ""
}

// closeGuestRoot keeps the challenges of a CA that the owners leave from a guest that has the root.
func (b hostBuilder) closeGuestRoot() {
	if b.host.takesAllPaths() {
		return
	}

	route := b.newRoute("Boundary/guest/" + b.host.name)
	route.Matches, route.Handler = matchChallengesLast(), notfound.Handler{}
	b.result.Spec.Routes = append(b.result.Spec.Routes, route)
}

// ingressCertificate is a certificate with the namespace of its Secret.
type ingressCertificate struct {
	tls.Certificate
	namespace string
}

// mayCertify reports whether a certificate of a namespace may serve a host.
func (h *hostOwners) mayCertify(namespace, host string) bool {
	if h.isEnforced() && !h.trusts(namespace) {
		h.reachesFar[host] = true
	}
	return h.owns(namespace, host)
}

// bindSpareCertificates is for the hosts for which no Ingress names a certificate. Without a Boundary such a host gets
// any certificate that covers it, and with one only a certificate of its owners.
func (h *hostOwners) bindSpareCertificates(all []ingressCertificate, byHost map[string][]tls.Certificate) {
	if h == nil {
		return
	}

	spare := map[string][]tls.Certificate{}
	for _, c := range all {
		if h.trusts(c.namespace) {
			continue
		}

		for _, host := range h.listCoveredHosts(c.Leaf.DNSNames) {
			if !h.mayCertify(c.namespace, host) || byHost[host] != nil {
				continue
			}

			isUsed := h.users[host] != nil
			if isUsed { // so it stays an owner while the host needs its certificate
				addNamespace(h.users, host, c.namespace)
			}

			if h.isEnforced() {
				spare[host] = append(spare[host], c.Certificate)
			} else if isUsed {
				h.addOwner(host, c.namespace)
			}
		}
	}

	maps.Copy(byHost, spare)
}

// listCoveredHosts returns the names in a certificate, and the known hosts that its wildcards cover.
func (h *hostOwners) listCoveredHosts(names []string) (hosts []string) {
	for _, name := range names {
		name = strings.ToLower(name)
		if routespec.CheckHostname(name) != "" {
			continue
		}

		hosts = append(hosts, name)
		for _, host := range h.below[name] {
			if !isWildcard(host) && strings.Count(host, ".") == strings.Count(name, ".") {
				hosts = append(hosts, host)
			}
		}
	}

	return hosts
}
