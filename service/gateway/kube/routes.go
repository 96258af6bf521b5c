package kube

import (
	"cmp"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/routespec"
)

// routeState is a route of any kind while it is translated.
type routeState struct {
	*object
	parents   *routespec.RouteParents
	hostnames []routespec.Hostname
	rules     int

	listeners []*listenerState // that it is attached to
	unserved  []*listenerState // that would take it, if it were valid and had no conflict

	unresolved   *problem // the first reference that cannot be followed
	unsupported  []string // what makes rules or backends fail closed
	failingRules []int
	policies     []*tlsPolicy // of the services that it leads to
}

func newRouteState(o *object) *routeState {
	r := &routeState{object: o}
	switch spec := o.body.(type) {
	case *routespec.HTTPRoute:
		r.parents, r.hostnames, r.rules = &spec.RouteParents, spec.Hostnames, len(spec.Rules)
	case *routespec.GRPCRoute:
		r.parents, r.hostnames, r.rules = &spec.RouteParents, spec.Hostnames, len(spec.Rules)
	case *routespec.TLSRoute:
		r.parents, r.hostnames, r.rules = &spec.RouteParents, spec.Hostnames, len(spec.Rules)
	case *routespec.StreamRoute:
		r.parents, r.rules = &spec.RouteParents, len(spec.Rules)
	}

	return r
}

// translateRoutes goes from the oldest route, because the gateway gives a tie to the earlier one.
func (t *translator) translateRoutes() {
	var defaults []*gatewayState
	for _, g := range t.gateways {
		if g.spec.DefaultScope == "All" {
			defaults = append(defaults, g)
		}
	}

	routes := slices.Concat(t.byKind[kindHTTPRoute], t.byKind[kindGRPCRoute])
	slices.SortFunc(routes, compareAge)
	t.result.Spec.Routes = slices.Grow(t.result.Spec.Routes, len(routes))
	first := len(t.result.Spec.Routes)
	t.indexOwnersPaths()

	for _, o := range slices.Concat(routes, t.byKind[kindTLSRoute], t.byKind[kindTCPRoute], t.byKind[kindUDPRoute]) {
		if invalid := t.refused[o.objectID]; invalid != nil && invalid != o {
			// Before its last valid value, so as to win ties.
			newer := newRouteState(invalid)
			t.attachToParents(newer, defaults)
			t.closeGuardedRules(newer, o)
		}

		r := newRouteState(o)
		attachments := t.attachToParents(r, defaults)
		if len(attachments) > 0 && r.err == nil {
			t.translateRules(r)
		}

		t.settleGuestRoute(r)
		t.closeGuardedRules(r, nil)
		t.reportRoute(r, attachments)
	}

	t.result.Spec.Routes = slices.Insert(t.result.Spec.Routes, first, t.winnersOfTies...)
}

// attachment is what has become of one parentRef.
type attachment struct {
	ref       *routespec.ParentReference
	rejection *problem
}

func (t *translator) attachToParents(r *routeState, defaults []*gatewayState) (attachments []attachment) {
	t.dropForeignHostnames(r)

	refs := r.parentsWithDefaults(defaults)
	for i := range refs {
		ref := &refs[i]
		id := targetID(&ref.NamespacedReference, r.namespace)
		if t.parents[id] == nil {
			t.noteRead(r.object, id)
		}

		switch p := t.parents[id]; {
		case *ref.Group != gatewayGroup:
		case p == nil && r.err == nil && t.objects[id] == nil:
			t.warn(r.object, indexPath("spec.parentRefs", i), "%v does not exist", id)
		case p == nil:
		default:
			rejection := t.attachRoute(r, ref, p)
			attachments = append(attachments, attachment{
				ref,
				cmp.Or(problemIfInvalid(r.object, "UnsupportedValue"), rejection),
			})
		}
	}

	return attachments
}

// maxParents is the API server's limit for the parents in a status.
const maxParents = 32

func (r *routeState) parentsWithDefaults(defaults []*gatewayState) []routespec.ParentReference {
	refs := slices.Clip(r.parents.ParentRefs)
	if r.parents.UseDefaultGateways != "All" {
		return refs
	}

	for _, g := range defaults {
		isNamed := slices.ContainsFunc(refs, func(ref routespec.ParentReference) bool {
			return targetID(&ref.NamespacedReference, r.namespace) == g.objectID
		})

		if !isNamed && len(refs) < maxParents {
			var ref routespec.ParentReference
			ref.Reference = routespec.Reference{
				Group: new(routespec.GroupName(gatewayGroup)),
				Kind:  kindGateway,
				Name:  routespec.ObjectName(g.name),
			}
			ref.Namespace = routespec.NamespaceName(g.namespace)
			refs = append(refs, ref)
		}
	}

	return refs
}

// attachRoute attaches a route to the listeners of a parent that take it. If none does, the one that came closest gives
// the reason.
func (t *translator) attachRoute(r *routeState, ref *routespec.ParentReference, p *parent) *problem {
	var isSelected, isAllowed, sharesHost, isAttached bool
	foreignHost := "" // why the route cannot have a host
	for _, l := range p.listeners {
		if ref.SectionName != "" && ref.SectionName != l.spec.Name || ref.Port != 0 && ref.Port != l.spec.Port {
			continue
		}

		isSelected = true
		if !slices.Contains(l.kinds, r.kind) ||
			!t.admitsNamespace(&l.spec.AllowedRoutes.Namespaces, p.object, r.namespace) {
			continue
		}

		isAllowed = true
		hosts := intersectHosts(l.spec.Hostname, r.hostnames)
		if len(hosts) == 0 {
			continue
		}

		if why := t.checkRouteHosts(r, l.spec); why != "" {
			foreignHost = why
			continue
		}

		sharesHost = true
		if r.err != nil || len(t.byKind[kindGRPCRoute]) > 0 && !t.kindHostsOf(l, r).claim(r.kind, hosts) {
			r.unserved = append(r.unserved, l)
			continue
		}

		isAttached = true
		if !slices.Contains(r.listeners, l) {
			r.listeners = append(r.listeners, l)
		}
	}

	switch {
	case isAttached:
		return nil
	case sharesHost:
		return problemf("HostnameConflict",
			"an HTTPRoute and a GRPCRoute cannot share a host on a listener, and the other is older")
	case foreignHost != "":
		return problemf("HostnameConflict", "%s", foreignHost)
	case isAllowed:
		return problemf("NoMatchingListenerHostname", "no listener takes any of the route's hostnames")
	case isSelected:
		return problemf("NotAllowedByListeners", "no listener admits a %s from namespace %s", r.kind, r.namespace)
	case len(p.listeners) == 0:
		return problemf("NoMatchingParent", "%v is not accepted", p.objectID)
	}

	return problemf("NoMatchingParent", "no listener has this sectionName and port")
}

// kindHostsOf returns the hosts of the routes that r can be in conflict with. Within a Boundary, a route of one
// namespace must not displace those of another.
func (t *translator) kindHostsOf(l *listenerState, r *routeState) *kindHosts {
	scope := ""
	if t.hosts.isEnforced() {
		scope = r.namespace
	}

	if l.hostsByKind == nil {
		l.hostsByKind = map[string]*kindHosts{}
	}
	if l.hostsByKind[scope] == nil {
		l.hostsByKind[scope] = &kindHosts{}
	}

	return l.hostsByKind[scope]
}

// claim keeps HTTPRoutes and GRPCRoutes apart, whose rules the API forbids to merge.
func (k *kindHosts) claim(kind string, hosts []routespec.Hostname) bool {
	own, other := &k.http, &k.grpc
	if kind == kindGRPCRoute {
		own, other = other, own
	}
	if slices.ContainsFunc(hosts, other.overlaps) {
		return false
	}

	for _, host := range hosts {
		own.addHost(host)
	}

	return true
}

func (t *translator) reportRoute(r *routeState, attachments []attachment) {
	var unsupported, partly *problem
	switch newer := t.refused[r.objectID]; {
	case len(r.failingRules) > 0 && len(r.failingRules) == r.rules:
		unsupported = problemf("UnsupportedValue", "all requests get 500: %s", strings.Join(r.unsupported, "; "))
	case newer != nil:
		partly = problemf("UnsupportedValue", "Fall Back to the last valid value: %v", newer.err)
	case len(r.unsupported) > 0:
		partly = problemf("UnsupportedValue", "Dropped Rule or backend, whose requests get 500: %s",
			strings.Join(r.unsupported, "; "))
	}

	if unsupported == nil {
		for _, l := range r.listeners {
			l.attachedRoutes += t.sign
		}
	}

	parents := make([]ParentStatus, len(attachments))
	for i, a := range attachments {
		rejection := cmp.Or(a.rejection, unsupported)
		conditions := append(make(Conditions, 0, 2), t.newCondition(r.object, conditionAccepted, rejection))
		if r.err == nil {
			conditions = append(conditions, t.newCondition(r.object, conditionResolvedRefs, r.unresolved))
		}
		if rejection == nil && partly != nil {
			conditions = append(conditions, t.newTrueCondition(r.object, conditionPartiallyInvalid, partly))
		}

		ref := ParentRef{
			Group: gatewayGroup, Kind: string(a.ref.Kind), Namespace: string(a.ref.Namespace), Name: string(a.ref.Name),
			SectionName: string(a.ref.SectionName), Port: uint16(a.ref.Port),
		}
		parents[i] = ParentStatus{ref, t.options.ControllerName, conditions}
	}

	t.setStatus(r.object, Status{Parents: parents})
}
