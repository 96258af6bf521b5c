package kube

import (
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/internal/routespec"
)

// The owners of a name depend only on the claims to that name and on the wildcards above it. So retranslate settles
// them again from the claims of its members, and gives up where hostOwners.reachesFar says that others depend on them.

// kindOwners stands for the entry of a host in Boundary.Owners among the changes. No object has this kind, since a
// foreign kind has a dot.
const kindOwners = "Owners"

func ownersID(host string) objectID { return objectID{kind: kindOwners, name: host} }

// listInheritedHosts returns the hostnames of the listeners that may give a route their own, whether or not they admit
// the route.
func (t *translator) listInheritedHosts(o *object) (hosts []string) {
	if !t.hosts.isEnforced() {
		return nil
	}

	r := newRouteState(o)
	var parents []objectID
	for _, ref := range r.parentsWithDefaults(t.defaultGateways) {
		parents = append(parents, targetID(&ref.NamespacedReference, r.namespace))
	}
	if len(r.remains.parentWords) > 0 {
		parents = slices.Collect(maps.Keys(t.listenersOf))
	}

	for _, id := range parents {
		for _, l := range t.listenersOf[id] {
			isWider := func(name routespec.Hostname) bool { return name != l.Hostname && coversHost(name, l.Hostname) }
			if l.Hostname != "" && (len(r.hostnames) == 0 || slices.ContainsFunc(r.hostnames, isWider)) {
				hosts = append(hosts, string(l.Hostname))
			}
		}
	}

	return hosts
}

// groupClaimsByHost returns the claims of the objects of selectMembers, from the oldest.
func (t *translator) groupClaimsByHost(ingresses []*ingress) map[string][]hostClaim {
	if !t.hosts.isEnforced() {
		return nil
	}

	claims := append(listIngressClaims(ingresses), t.listRouteClaims()...)
	slices.SortStableFunc(claims, compareClaims)

	byHost := map[string][]hostClaim{}
	for _, c := range claims {
		byHost[c.host] = append(byHost[c.host], c)
	}

	return byHost
}

// hasEffectOf reports whether two claims to one host lead to the same owners.
func (c hostClaim) hasEffectOf(other hostClaim) bool {
	return c.objectID == other.objectID && c.created.Equal(other.created) && c.via == other.via &&
		c.isInherited == other.isInherited && c.hasBackend() == other.hasBackend() &&
		c.annotations[AnnotationShareHosts] == other.annotations[AnnotationShareHosts]
}

// resettleHosts returns the names whose routes or owners may have changed, or false if all must be translated again.
func (t *translator) resettleHosts(
	before, after map[string][]hostClaim, changes map[objectID]change,
) (names []string, ok bool) {
	if !t.hosts.isEnforced() {
		return nil, true
	}

	hosts := slices.AppendSeq(slices.Collect(maps.Keys(before)), maps.Keys(after))
	for id := range changes {
		if id.kind == kindOwners {
			hosts = append(hosts, id.name)
		}
	}

	slices.Sort(hosts)
	hosts = slices.Compact(hosts)
	for _, host := range hosts {
		_, isGivenAnew := changes[ownersID(host)]
		hasChanged := isGivenAnew || !slices.EqualFunc(before[host], after[host], hostClaim.hasEffectOf)
		if hasChanged && !t.hosts.resettleHost(host, after[host]) {
			return nil, false
		}
	}

	return slices.DeleteFunc(hosts, isWide), true
}

// resettleHost gets the claims of the Ingresses, HTTPRoutes and GRPCRoutes to a host. It returns false if more than the
// routes of that host may change.
func (h *hostOwners) resettleHost(host string, claims []hostClaim) bool {
	if isWide(host) {
		return false
	}
	for wildcard := range widerPatterns(routespec.Hostname(host)) {
		if wildcard != "" && h.reachesFar[string(wildcard)] {
			return false
		}
	}

	former := slices.Sorted(slices.Values(h.owners[host]))
	for _, namespace := range h.users[host] {
		delete(h.consents, hostIn{host, namespace})
		delete(h.hasBackends, hostIn{host, namespace})
	}
	delete(h.owners, host)
	delete(h.users, host)

	if given := h.given[host]; given != nil {
		h.indexHost(host)
		h.owners[host] = slices.Clone(given)
	}

	h.decideClaims(slices.Concat(claims, h.fixedClaims[host]))
	return !h.reachesFar[host] || slices.Equal(former, slices.Sorted(slices.Values(h.owners[host])))
}
