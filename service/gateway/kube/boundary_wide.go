package kube

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/internal/notfound"
)

// A route for a wildcard or for any host gets the requests that the routes of a host leave, with the host's cookies. So
// a host gets a last route, which answers 404 before its requests reach another namespace. On a shared host that route
// takes only a CA's challenges, since whoever answers them gets a certificate for the host.

// reach says which requests some routes take for certain.
type reach int

const (
	someRequests reach = iota
	allChallenges
	allRequests
)

// listenerRoutes describes the routes that have one host pattern on a listener.
type listenerRoutes struct {
	listener   *listenerState // nil stands for the listeners of Ingresses
	namespaces []string
	takes      reach
}

type routesByHost map[routespec.Hostname][]*listenerRoutes

func (all routesByHost) addRoutes(host routespec.Hostname, l *listenerState, namespace string, takes reach) {
	i := slices.IndexFunc(all[host], func(routes *listenerRoutes) bool { return routes.listener == l })
	if i < 0 {
		i = len(all[host])
		all[host] = append(all[host], &listenerRoutes{listener: l})
	}

	routes := all[host][i]
	routes.takes = max(routes.takes, takes)
	if !slices.Contains(routes.namespaces, namespace) {
		routes.namespaces = append(routes.namespaces, namespace)
	}
}

func (all routesByHost) selectWide() routesByHost {
	wide := routesByHost{}
	for host, routes := range all {
		if isWide(string(host)) {
			wide[host] = routes
		}
	}

	return wide
}

// noteIngressRoutes adds the routes of a virtual host to attachedRoutes.
func (t *translator) noteIngressRoutes(h *virtualHost, hasGuestRoot bool) {
	if !t.hosts.isEnforced() {
		return
	}

	takes := someRequests
	if h.takesAllPaths() || h.keepsOtherPaths() {
		takes = allRequests
	} else if hasGuestRoot && !isWildcard(h.name) { // by closeGuestRoot
		takes = allChallenges
	}

	for _, name := range h.names() {
		for _, in := range h.ingresses {
			t.attachedRoutes.addRoutes(routespec.Hostname(name), nil, in.namespace, takes)
		}
		for _, in := range h.canaries {
			t.attachedRoutes.addRoutes(routespec.Hostname(name), nil, in.namespace, takes)
		}
		for _, guest := range h.guests {
			t.attachedRoutes.addRoutes(routespec.Hostname(name), nil, guest.namespace, takes)
		}
	}
}

// reachOf is for an object of the Gateway API.
func reachOf(route *object) (takes reach) {
	spec, isHTTP := route.body.(*routespec.HTTPRoute)
	if !isHTTP {
		return someRequests
	}

	for _, rule := range spec.Rules {
		for _, m := range rule.Matches {
			prefix := strings.TrimSuffix(string(m.Path.Value), "/")
			switch {
			case m.Path.Type != routespec.MatchPrefix || m.Method != "" || len(m.Headers)+len(m.QueryParams) > 0:
			case prefix == "":
				return allRequests
			case strings.HasPrefix(acmePath+"/", prefix+"/"):
				takes = allChallenges
			}
		}
	}

	return takes
}

// keptRequests returns which requests for a host must not reach another namespace. Others get the root of a shared host
// only beside an owner's object, so a host that is merely reserved keeps all its requests.
func (h *hostOwners) keptRequests(host string) reach {
	namesHost := func(owner string) bool {
		_, isNamed := h.hasBackends[hostIn{host, owner}]
		return isNamed
	}

	if h.Hosts == ExclusiveHosts || !slices.ContainsFunc(h.owners[host], namesHost) {
		return allRequests
	}
	return allChallenges
}

// isKeptBy reports whether the last route of a wildcard keeps all that a host below the wildcard must keep. The host
// then needs no such route, which would hide the wildcard's paths.
func (h *hostOwners) isKeptBy(wildcard, host string) bool {
	isForeign := func(namespace string) bool { return !h.owns(namespace, host) }
	return wildcard != "" && h.owners[wildcard] != nil && !slices.ContainsFunc(h.owners[wildcard], isForeign) &&
		h.keptRequests(wildcard) >= h.keptRequests(host)
}

// closeAllHosts follows the translation of all routes.
func (t *translator) closeAllHosts() {
	t.wideRoutes, t.closingRoutes = t.attachedRoutes.selectWide(), map[string][]string{}
	if len(t.wideRoutes) == 0 {
		return
	}

	for _, host := range slices.Sorted(maps.Keys(t.hosts.owners)) {
		t.closeHost(host)
	}
}

// closeHostsAgain follows the translation of some routes. It renews the last routes of the given hosts and of those
// routes' hosts, so that they stay the last, and returns the names of the former ones.
func (t *translator) closeHostsAgain(hosts []string) (removed []string) {
	if len(t.wideRoutes) == 0 {
		return nil
	}

	for i := range t.result.Spec.Routes {
		for _, host := range t.result.Spec.Routes[i].Hosts {
			if t.closingRoutes[host] != nil {
				hosts = append(hosts, host)
			}
		}
	}

	slices.Sort(hosts)
	for _, host := range slices.Compact(hosts) {
		removed = append(removed, t.closingRoutes[host]...)
		delete(t.closingRoutes, host)
		t.closeHost(host)
	}

	return removed
}

// closeHost adds routes for the listeners on which a host's requests could reach another namespace. It follows the
// translation of the host's routes.
func (t *translator) closeHost(host string) {
	if t.hosts.owners[host] == nil {
		return
	}

	add := func(kind string, listeners []string, matches []gateway.Match) {
		name := "Boundary/" + kind + "/" + host
		t.closingRoutes[host] = append(t.closingRoutes[host], name)
		t.result.Spec.Routes = append(t.result.Spec.Routes, gateway.Route{
			Name: name, Listeners: listeners, Hosts: []string{host}, Matches: matches, Handler: notfound.Handler{},
		})
	}

	kept := t.hosts.keptRequests(host)
	var ofGateways []string
	for _, l := range t.findLeaks(host, kept) {
		if l != nil {
			ofGateways = append(ofGateways, l.names...)
		} else {
			add("ingress", t.listenersOfCatchAll(), t.matchKeptFromIngresses(host, kept))
		}
	}

	switch {
	case len(ofGateways) == 0:
	case kept == allRequests:
		add("host", ofGateways, nil)
	default:
		add("host", ofGateways, []gateway.Match{{Prefix: acmePath}})
	}
}

// findLeaks returns the listeners on which the kept requests for a host could reach another namespace.
func (t *translator) findLeaks(host string, kept reach) (leaks []*listenerState) {
	isDecided := map[*listenerState]bool{}
	for _, own := range t.attachedRoutes[routespec.Hostname(host)] {
		leavesDeeperNames := own.listener == nil && isWildcard(host)
		isDecided[own.listener] = own.takes >= kept && !leavesDeeperNames
	}

	// The gateway tries the patterns in this order.
	isForeign := func(namespace string) bool { return !t.hosts.owns(namespace, host) }
	for pattern := range widerPatterns(routespec.Hostname(host)) {
		for _, wide := range t.wideRoutes[pattern] {
			switch l := wide.listener; {
			case l == nil && !coversOneLabel(string(pattern), host):
			case l != nil && kept == allChallenges && l.spec.Port != 80 && l.spec.Port != 443: // no CA asks there
			case isDecided[l]:
			case slices.ContainsFunc(wide.namespaces, isForeign):
				isDecided[l], leaks = true, append(leaks, l)
			case wide.takes >= kept:
				isDecided[l] = true
			}
		}

		if t.hosts.isKeptBy(string(pattern), host) {
			break
		}
	}

	return leaks
}

// coversOneLabel reports whether a wider pattern takes requests for a host in an Ingress, where "*" is one label.
func coversOneLabel(pattern, host string) bool {
	return pattern == "" || !isWildcard(host) && strings.Count(host, ".") == strings.Count(pattern, ".")
}

func (t *translator) listenersOfCatchAll() []string {
	hosts := virtualHosts{listeners: t.servedListeners, wildcardsWithClients: t.wildcardsWithClients}
	return hosts.listenersOf(&virtualHost{})
}

// matchKeptFromIngresses returns nil for all requests. A match for challenges would go before the root of a wildcard,
// which leaves only the names with more labels.
func (t *translator) matchKeptFromIngresses(host string, kept reach) []gateway.Match {
	hasRoot := slices.ContainsFunc(t.attachedRoutes[routespec.Hostname(host)], func(own *listenerRoutes) bool {
		return own.listener == nil && own.takes == allRequests
	})
	if kept == allRequests || hasRoot {
		return nil
	}
	return matchChallengesLast()
}

// matchChallengesLast loses to the prefixes and the earlier patterns of a host, except for the prefix "/".
func matchChallengesLast() []gateway.Match {
	return []gateway.Match{{Pattern: "(?i)^" + regexp.QuoteMeta(acmePath)}}
}
