package kube

import (
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// A route for a wildcard or for any host gets the requests that the routes of a host leave. Whoever answers a CA's
// challenges gets a certificate for the host, so these requests get 404 before they reach another namespace.

// listenerRoutes describes the routes that have one host pattern on a listener.
type listenerRoutes struct {
	listener        *listenerState
	namespaces      []string
	takesChallenges bool // they leave none to wider patterns
}

type routesByHost map[routespec.Hostname][]*listenerRoutes

// addRoute ignores the ports that no CA asks at. The ports of other listeners may be many, and are anybody's.
func (all routesByHost) addRoute(r *routeState, l *listenerState, host routespec.Hostname) {
	if !r.isHTTP() || l.spec.Port != 80 && l.spec.Port != 443 {
		return
	}

	i := slices.IndexFunc(all[host], func(routes *listenerRoutes) bool { return routes.listener == l })
	if i < 0 {
		i = len(all[host])
		all[host] = append(all[host], &listenerRoutes{listener: l})
	}

	routes := all[host][i]
	routes.takesChallenges = routes.takesChallenges || takesChallenges(r.object)
	if !slices.Contains(routes.namespaces, r.namespace) {
		routes.namespaces = append(routes.namespaces, r.namespace)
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

// takesChallenges reports whether a route matches each request below acmePath.
func takesChallenges(route *object) bool {
	spec, isHTTP := route.body.(*routespec.HTTPRoute)
	if !isHTTP {
		return false
	}

	for _, rule := range spec.Rules {
		for _, m := range rule.Matches {
			hasConditions := m.Method != "" || len(m.Headers)+len(m.QueryParams) > 0
			isAbove := strings.HasPrefix(acmePath+"/", strings.TrimSuffix(string(m.Path.Value), "/")+"/")
			if m.Path.Type == routespec.MatchPrefix && isAbove && !hasConditions {
				return true
			}
		}
	}

	return false
}

// closeAllChallenges follows the translation of all routes.
func (t *translator) closeAllChallenges() {
	t.wideRoutes, t.closedHosts = t.attachedRoutes.selectWide(), map[string]bool{}
	if len(t.wideRoutes) == 0 {
		return
	}

	for _, host := range slices.Sorted(maps.Keys(t.hosts.owners)) {
		t.closeChallenges(host)
	}
}

func closingRouteName(host string) string { return "Boundary/host/" + host }

// closeChallenges adds a route for the listeners on which a host's challenges could reach another namespace. It follows
// the translation of the host's routes.
func (t *translator) closeChallenges(host string) {
	delete(t.closedHosts, host)
	if t.hosts.owners[host] == nil {
		return
	}

	var decided []*listenerState
	for _, own := range t.attachedRoutes[routespec.Hostname(host)] {
		if own.takesChallenges {
			decided = append(decided, own.listener)
		}
	}

	// The gateway tries the patterns in this order.
	var listeners []string
	isForeign := func(namespace string) bool { return !t.hosts.owns(namespace, host) }
	for pattern := range widerPatterns(routespec.Hostname(host)) {
		for _, wide := range t.wideRoutes[pattern] {
			switch {
			case slices.Contains(decided, wide.listener):
			case slices.ContainsFunc(wide.namespaces, isForeign):
				decided, listeners = append(decided, wide.listener), append(listeners, wide.listener.names...)
			case wide.takesChallenges:
				decided = append(decided, wide.listener)
			}
		}
	}

	if len(listeners) == 0 {
		return
	}

	t.closedHosts[host] = true
	t.result.Spec.Routes = append(t.result.Spec.Routes, gateway.Route{
		Name:      closingRouteName(host),
		Listeners: listeners,
		Hosts:     []string{host},
		Matches:   []gateway.Match{{Prefix: acmePath}},
		Handler:   notFound{},
	})
}
