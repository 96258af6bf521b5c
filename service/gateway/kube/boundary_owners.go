package kube

import (
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/internal/routespec"
)

// standing is what a namespace is to a host.
type standing int

const (
	asOwner    standing = iota
	asGuest             // it may add paths
	asStranger          // it gets nothing
)

// hostOwners knows whose each host is. Without a Boundary it is nil, and all namespaces own all hosts.
type hostOwners struct {
	*Boundary
	owners, users map[string][]string // by host
	below         map[string][]string // by wildcard, the hosts that it covers
	consents      map[hostIn][]string // the values of AnnotationShareHosts
	// hasBackends has each namespace whose objects name a host, and says whether they lead the host to a service.
	hasBackends map[hostIn]bool

	// For resettleHost.
	given       map[string][]string    // Boundary.Owners, with the changes since
	fixedClaims map[string][]hostClaim // by host, those of the objects that only a whole translation changes
	// reachesFar has the names whose owners bear on more than their routes, as on a listener or a certificate. It has a
	// wildcard if something depends on which names are below it, or on the order in which they were claimed.
	reachesFar map[string]bool
}

// hostIn is a host as one namespace uses it.
type hostIn struct{ host, namespace string }

// hostClaim says that an object uses a host.
type hostClaim struct {
	*object
	host string
	// via is the Gateway or ListenerSet that admits a route, and nil for other objects.
	via *object
	// isInherited marks a route's wildcard within that of its listener. Owning it would shut out the other routes.
	isInherited bool
}

// since returns the object from whose creation the claim counts.
func (c hostClaim) since() *object {
	if c.via != nil && compareAge(c.via, c.object) > 0 {
		return c.via
	}
	return c.object
}

// compareClaims puts a listener before the routes that it admits.
func compareClaims(a, b hostClaim) int {
	byAge := compareAge(a.since(), b.since())
	switch {
	case byAge != 0 || a.via == nil && b.via == nil:
		return byAge
	case a.via == nil:
		return -1
	case b.via == nil:
		return +1
	}

	return compareAge(a.object, b.object)
}

// hasBackend is false for a listener, and for a route that only redirects, as the namespace of a shared Gateway may
// have one.
func (c hostClaim) hasBackend() bool {
	if spec, isHTTP := c.body.(*routespec.HTTPRoute); isHTTP {
		return slices.ContainsFunc(spec.Rules, func(r routespec.HTTPRule) bool { return len(r.BackendRefs) > 0 })
	}
	return c.via != nil || c.kind == kindIngress
}

// settleHosts decides on the owners before anything is translated.
func (t *translator) settleHosts(ingresses []*ingress) {
	b := t.options.Boundary
	if b == nil {
		return
	}

	h := &hostOwners{
		Boundary:    b,
		owners:      make(map[string][]string, len(b.Owners)),
		users:       map[string][]string{},
		below:       map[string][]string{},
		consents:    map[hostIn][]string{},
		hasBackends: map[hostIn]bool{},
		given:       make(map[string][]string, len(b.Owners)),
		fixedClaims: map[string][]hostClaim{},
		reachesFar:  map[string]bool{},
	}

	t.hosts, t.attachedRoutes = h, routesByHost{}

	for host, owners := range b.Owners {
		h.indexHost(host)
		h.given[host], h.owners[host] = owners, slices.Clone(owners)
	}

	claims := slices.Concat(listIngressClaims(ingresses), t.listListenerClaims())
	claims = append(claims, t.listRouteClaims()...)
	for _, c := range claims {
		if !isHostBound(c.kind) && !isWide(c.host) {
			h.fixedClaims[c.host] = append(h.fixedClaims[c.host], c)
			h.reachesFar[c.host] = true
		}
	}

	h.decideClaims(claims)
}

func (h *hostOwners) decideClaims(claims []hostClaim) {
	slices.SortStableFunc(claims, compareClaims)
	for _, c := range claims {
		h.noteClaim(c)
	}
	for _, c := range claims {
		h.decideClaim(c)
	}
}

func listIngressClaims(ingresses []*ingress) (claims []hostClaim) {
	for _, in := range ingresses {
		if in.err != nil {
			continue
		}

		for _, host := range slices.Concat(in.spec.ServedHosts(), in.listOtherNames()) {
			claims = append(claims, hostClaim{object: in.object, host: host})
		}
	}

	return claims
}

func (h *hostOwners) indexHost(host string) {
	if h.owners[host] != nil || h.users[host] != nil {
		return
	}

	for wildcard := range widerPatterns(routespec.Hostname(host)) {
		if wildcard != "" {
			h.below[string(wildcard)] = append(h.below[string(wildcard)], host)
		}
	}
}

func addNamespace(byHost map[string][]string, host, namespace string) {
	if !slices.Contains(byHost[host], namespace) {
		byHost[host] = append(byHost[host], namespace)
	}
}

func (h *hostOwners) noteClaim(c hostClaim) {
	h.indexHost(c.host)
	addNamespace(h.users, c.host, c.namespace)
	if c.via != nil {
		addNamespace(h.users, c.host, c.via.namespace)
	}

	use := hostIn{c.host, c.namespace}
	if consent := c.annotations[AnnotationShareHosts]; consent != "" {
		h.consents[use] = append(h.consents[use], consent)
	}
	h.hasBackends[use] = h.hasBackends[use] || c.hasBackend()
}

func (h *hostOwners) decideClaim(c hostClaim) {
	switch {
	case h.Hosts == OpenHosts:
	case c.isInherited:
		return
	case h.owners[c.host] != nil:
		if h.isSharedWith(c.host, c.namespace) || h.isFirstAdmitted(c) {
			h.addOwner(c.host, c.namespace)
		}
		return
	case !h.mayOwn(c.namespace, c.host) || !h.isFreeFor(c.namespace, c.host, c.via):
		return
	}

	h.addOwner(c.host, c.namespace)
	if c.via != nil && !h.trusts(c.via.namespace) { // so that it can add a listener for the host
		h.addOwner(c.host, c.via.namespace)
	}
}

// mayOwn leaves the names below a trusted namespace's wildcard free.
func (h *hostOwners) mayOwn(namespace, host string) bool {
	return !h.trusts(namespace) || !isWildcard(host)
}

func (h *hostOwners) addOwner(host, namespace string) {
	if !h.mayOwn(namespace, host) || slices.Contains(h.owners[host], namespace) {
		return
	}

	h.owners[host] = append(h.owners[host], namespace)
	if isWildcard(host) {
		h.reachesFar[host] = true
	}
}

// isSharedWith reports whether a namespace owns a host, or has the consent of an owner.
func (h *hostOwners) isSharedWith(host, namespace string) bool {
	isListed := func(consent string) bool { return listsNamespace(consent, namespace) }
	return slices.ContainsFunc(h.owners[host], func(owner string) bool {
		return owner == namespace || slices.ContainsFunc(h.consents[hostIn{host, owner}], isListed)
	})
}

// isFirstAdmitted reports whether a route is the first to serve a host for which its owner only has a listener.
func (h *hostOwners) isFirstAdmitted(c hostClaim) bool {
	return c.via != nil && slices.Equal(h.owners[c.host], []string{c.via.namespace}) &&
		!h.hasBackends[hostIn{c.host, c.via.namespace}]
}

// isFreeFor reports whether a namespace can have a host without owners, and takes nothing from the wildcard above the
// host or from the hosts below it. via is as in hostClaim, and consents for its own namespace.
func (h *hostOwners) isFreeFor(namespace, host string, via *object) bool {
	if isWildcard(host) {
		h.reachesFar[host] = true
	}

	if wildcard := h.findOwnedWildcard(host); wildcard != "" {
		isAdmitted := via != nil && (h.trusts(via.namespace) || slices.Contains(h.owners[wildcard], via.namespace))
		if !isAdmitted && !h.isSharedWith(wildcard, namespace) {
			return false
		}
	}

	return !slices.ContainsFunc(h.below[host], func(covered string) bool {
		return h.owners[covered] != nil && !h.isSharedWith(covered, namespace)
	})
}

// findOwnedWildcard returns the narrowest wildcard that covers a host and has owners, or "".
func (h *hostOwners) findOwnedWildcard(host string) string {
	for wildcard := range widerPatterns(routespec.Hostname(host)) {
		if h.owners[string(wildcard)] != nil {
			return string(wildcard)
		}
	}
	return ""
}

func (h *hostOwners) isEnforced() bool { return h != nil && h.Hosts != OpenHosts }

func (h *hostOwners) standingOf(namespace, host string) standing {
	switch {
	case !h.isEnforced() || h.trusts(namespace) || slices.Contains(h.owners[host], namespace):
		return asOwner
	case h.owners[host] != nil && h.Hosts != ExclusiveHosts:
		return asGuest
	case h.owners[host] == nil && h.isFreeFor(namespace, host, nil):
		return asOwner
	}

	return asStranger
}

func (h *hostOwners) owns(namespace, host string) bool {
	return h.standingOf(namespace, host) == asOwner
}

// describeOwner says why a namespace does not own a host. It does not tell which namespace does.
func (h *hostOwners) describeOwner(host string) string {
	switch {
	case host == "":
		return "the requests for unknown hosts belong to another namespace"
	case h.owners[host] != nil:
		return "the host " + host + " belongs to another namespace"
	case h.findOwnedWildcard(host) != "":
		return "the host " + host + " is below " + h.findOwnedWildcard(host) + ", which belongs to another namespace"
	}

	return "the wildcard " + host + " covers a host that belongs to another namespace"
}

func (h *hostOwners) reportUses() map[string]HostUse {
	if h == nil {
		return nil
	}

	uses := make(map[string]HostUse, len(h.users))
	for _, host := range slices.AppendSeq(slices.Collect(maps.Keys(h.owners)), maps.Keys(h.users)) {
		slices.Sort(h.owners[host])
		slices.Sort(h.users[host])
		uses[host] = HostUse{Owners: h.owners[host], Users: h.users[host]}
	}

	return uses
}
