package kube

import (
	"slices"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/internal/notfound"
)

// The owners of hosts are settled before the Gateways are translated, since a listener for another's host is in
// conflict. So this file reads from the manifests which listeners admit a route.

// admission is a listener that admits a route.
type admission struct {
	parent   *object
	listener *routespec.Listener
}

// listenerHost is a host on one listener. Only routes that have it in common can take each other's requests.
type listenerHost struct {
	listener *routespec.Listener
	host     routespec.Hostname
}

// routedPath is a path that a route has.
type routedPath struct {
	takenPath
	namespace string
}

// listListenerClaims also notes the listeners of this controller's Gateways and ListenerSets, for listAdmissions.
func (t *translator) listListenerClaims() (claims []hostClaim) {
	t.listenersOf = map[objectID][]routespec.Listener{}
	add := func(o *object, listeners []routespec.Listener) {
		t.listenersOf[o.objectID] = listeners
		for _, l := range listeners {
			if l.Hostname != "" {
				claims = append(claims, hostClaim{object: o, host: string(l.Hostname)})
			}
		}
	}

	classes := t.translateGatewayClasses()
	for _, o := range t.byKind[kindGateway] {
		spec := o.body.(*routespec.Gateway)
		if _, isOurs := classes[string(spec.GatewayClassName)]; !isOurs || o.err != nil {
			continue
		}

		add(o, spec.Listeners)
		if spec.DefaultScope == "All" {
			t.defaultGateways = append(t.defaultGateways, &gatewayState{parent: parent{object: o}})
		}
	}

	for _, o := range t.byKind[kindListenerSet] {
		spec := o.body.(*routespec.ListenerSet)
		id := targetID(&spec.ParentRef.NamespacedReference, o.namespace)
		if o.err != nil || id.kind != kindGateway || t.listenersOf[id] == nil {
			continue
		}

		owner := t.objects[id]
		if t.admitsNamespace(&owner.body.(*routespec.Gateway).AllowedListeners.Namespaces, owner, o.namespace) {
			add(o, spec.Listeners)
		}
	}

	return claims
}

func (t *translator) listAdmissions(r *routeState) (all []admission) {
	for _, ref := range r.parentsWithDefaults(t.defaultGateways) {
		id := targetID(&ref.NamespacedReference, r.namespace)
		for i := range t.listenersOf[id] {
			l := &t.listenersOf[id][i]
			isSelected := (ref.SectionName == "" || ref.SectionName == l.Name) && (ref.Port == 0 || ref.Port == l.Port)
			if isSelected && *ref.Group == gatewayGroup && takesKind(l, r.kind) &&
				t.admitsNamespace(&l.AllowedRoutes.Namespaces, t.objects[id], r.namespace) {
				all = append(all, admission{t.objects[id], l})
			}
		}
	}

	return all
}

func takesKind(l *routespec.Listener, kind string) bool {
	state := listenerState{spec: l}
	state.resolveRouteKinds()
	return slices.Contains(state.kinds, kind)
}

// listHostsOn returns the hosts that a route has on a listener. Unlike intersectHosts it keeps a name beside a wildcard
// that covers it, since the gateway prefers the name.
func (r *routeState) listHostsOn(l *routespec.Listener) (hosts []routespec.Hostname) {
	if len(r.hostnames) <= 1 {
		return intersectHosts(l.Hostname, r.hostnames)
	}

	for i := range r.hostnames {
		hosts = append(hosts, intersectHosts(l.Hostname, r.hostnames[i:i+1])...)
	}

	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// visitRouteHosts visits the named hosts of the valid routes, on each listener that admits them.
func (t *translator) visitRouteHosts(visit func(r *routeState, a admission, host routespec.Hostname)) {
	for _, o := range slices.Concat(t.byKind[kindHTTPRoute], t.byKind[kindGRPCRoute], t.byKind[kindTLSRoute]) {
		if o.err != nil {
			continue
		}

		r := newRouteState(o)
		for _, a := range t.listAdmissions(r) {
			for _, host := range r.listHostsOn(a.listener) {
				if host != "" {
					visit(r, a, host)
				}
			}
		}
	}
}

func (t *translator) listRouteClaims() (claims []hostClaim) {
	t.visitRouteHosts(func(r *routeState, a admission, host routespec.Hostname) {
		claims = append(claims, hostClaim{r.object, string(host), a.parent, isInherited(a.listener, host)})
	})
	return claims
}

// isInherited reports whether a route's host is a wildcard within that of its listener.
func isInherited(l *routespec.Listener, host routespec.Hostname) bool {
	return l.Hostname != "" && isWildcard(string(host))
}

// listenerConsents reports whether a guest may have all of a wildcard. A listener consents for its own wildcard, but
// not for a narrower one that has owners.
func (h *hostOwners) listenerConsents(at listenerHost) bool {
	return isInherited(at.listener, at.host) && (at.host == at.listener.Hostname || h.owners[string(at.host)] == nil)
}

// checkListenerHost returns nil if a listener may have its hostname. Such a listener takes all requests for the host
// from the other listeners of its port, so a guest can have none.
func (t *translator) checkListenerHost(l *listenerState) *problem {
	host := string(l.spec.Hostname)
	if host == "" || t.hosts.owns(l.owner.namespace, host) {
		return nil
	}
	return problemf("HostnameConflict", "%s", t.hosts.describeOwner(host))
}

// routeStanding lets a listener with a wildcard admit guests to it, whoever has the hosts below.
func (t *translator) routeStanding(r *routeState, at listenerHost) standing {
	if at.host == "" {
		return asOwner
	}

	standing := t.hosts.standingOf(r.namespace, string(at.host))
	if standing == asStranger && isInherited(at.listener, at.host) && t.hosts.Hosts != ExclusiveHosts {
		return asGuest
	}

	return standing
}

// indexOwnersPaths notes the paths of the owners' routes, for the hosts that several namespaces may use.
func (t *translator) indexOwnersPaths() {
	if !t.hosts.isEnforced() {
		return
	}

	t.routedPaths = map[listenerHost][]routedPath{}
	t.visitRouteHosts(func(r *routeState, a admission, host routespec.Hostname) {
		at := listenerHost{a.listener, host}
		mayHaveGuests := len(t.hosts.users[string(host)]) > 1 || len(t.refused) > 0 // an invalid route is no user
		if mayHaveGuests && t.routeStanding(r, at) == asOwner {
			t.takePaths(r, at)
		}
	})
}

func (t *translator) takePaths(r *routeState, at listenerHost) {
	// The gateway tries the routes that name a host before the others, whatever their paths.
	isOutranked := !slices.Contains(r.hostnames, at.host)
	for _, key := range r.listPathKeys() {
		t.routedPaths[at] = append(t.routedPaths[at], routedPath{takenPath{key, isOutranked}, r.namespace})
	}
}

// listPathKeys gives a regular expression the key of the root, since it may match any path.
func (r *routeState) listPathKeys() (keys []string) {
	for _, rule := range r.readUnservedRules() {
		if len(rule.matches) == 0 {
			keys = append(keys, "")
		}
		for _, m := range rule.matches {
			keys = append(keys, pathKey(m.Prefix+m.Path+m.Start))
		}
	}

	return keys
}

// checkRouteHost returns why a route cannot have a host on a listener, or "".
func (t *translator) checkRouteHost(r *routeState, at listenerHost) string {
	standing := t.routeStanding(r, at)
	if standing == asOwner {
		return ""
	}

	why := t.hosts.describeOwner(string(at.host))
	if standing == asStranger || !r.isHTTP() {
		return why
	}

	var taken []takenPath
	hasOwnersRoute := false
	for _, p := range t.routedPaths[at] {
		hasOwnersRoute = hasOwnersRoute || t.hosts.owns(p.namespace, string(at.host))
		p.isOutranked = p.isOutranked && len(r.hostnames) > 0
		if p.namespace == r.namespace {
			continue
		}

		taken = append(taken, p.takenPath)
		if p.isOutranked { // by the root too
			taken = append(taken, takenPath{})
		}
	}

	if !hasOwnersRoute && !t.hosts.listenerConsents(at) { // the owner may be away, or have an Ingress
		taken = append(taken, takenPath{})
	}

	for _, key := range r.listPathKeys() {
		if reason := checkGuestPath(key, taken); reason != "" {
			return why + ", and " + reason
		}
	}

	return ""
}

// checkRouteHosts is checkRouteHost for all hosts that a route has on a listener.
func (t *translator) checkRouteHosts(r *routeState, l *routespec.Listener) string {
	if !t.hosts.isEnforced() {
		return ""
	}

	for _, host := range r.listHostsOn(l) {
		if why := t.checkRouteHost(r, listenerHost{l, host}); why != "" {
			return why
		}
	}
	return ""
}

// dropForeignHostnames lets a route keep its other hostnames if it cannot have one. A route that can have none keeps
// them all, so that its listeners refuse it.
func (t *translator) dropForeignHostnames(r *routeState) {
	if !t.hosts.isEnforced() {
		return
	}

	admissions := t.listAdmissions(r)
	kept := slices.DeleteFunc(slices.Clone(r.hostnames), func(name routespec.Hostname) bool {
		alone := &routeState{object: r.object, hostnames: []routespec.Hostname{name}}
		for _, a := range admissions {
			if why := t.checkRouteHosts(alone, a.listener); why != "" {
				t.warn(r.object, "spec.hostnames", "%s gets no requests: %s", name, why)
				return true
			}
		}
		return false
	})

	if len(kept) > 0 {
		r.hostnames = kept
	}
}

// settleGuestRoute keeps the paths of a guest's route from younger guests, and a CA's challenges from the route.
func (t *translator) settleGuestRoute(r *routeState) {
	if !t.hosts.isEnforced() {
		return
	}

	for _, l := range r.listeners {
		var hosts []string
		for _, host := range r.listHostsOn(l.spec) {
			if r.isHTTP() {
				t.attachedRoutes.addRoutes(host, l, r.namespace, reachOf(r.object))
			}

			at := listenerHost{l.spec, host}
			if t.routeStanding(r, at) != asGuest {
				continue
			}

			t.takePaths(r, at)
			if !t.hosts.listenerConsents(at) {
				hosts = append(hosts, string(host))
			}
		}

		if len(hosts) == 0 || len(l.names) == 0 || !slices.Contains(r.listPathKeys(), "") {
			continue
		}

		t.result.Spec.Routes = append(t.result.Spec.Routes, gateway.Route{
			Name:      "Boundary/route/" + r.key + "@" + l.names[0],
			Listeners: slices.Clone(l.names),
			Hosts:     hosts,
			Matches:   []gateway.Match{{Prefix: acmePath}},
			Handler:   notfound.Handler{},
		})
	}
}
