package kube

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// listenerState is a listener of a Gateway or ListenerSet.
type listenerState struct {
	spec  *routespec.Listener
	owner *parent
	kinds []string // of the routes that it takes
	tls   *gateway.ServerTLS

	refusals []*refusal // by its filters, of all its routes

	conflict   *problem // with another listener
	rejection  *problem // other reasons why it is not accepted
	unusable   *problem // why it cannot be served although it is accepted
	unresolved *problem // a reference that cannot be followed, which need not keep it from being served

	ports []*sharedPort
	bound []netip.Addr // where it is served
	names []string     // of its listeners in the Spec

	attachedRoutes int
	hostsByKind    map[string]*kindHosts // by namespace if a Boundary keeps these apart, and else under ""
}

// kindHosts are the hosts of the HTTPRoutes and of the GRPCRoutes.
type kindHosts struct{ http, grpc hostSet }

var routeKindsByProtocol = map[string][]string{
	routespec.ProtocolHTTP:  {kindHTTPRoute, kindGRPCRoute},
	routespec.ProtocolHTTPS: {kindHTTPRoute, kindGRPCRoute},
	routespec.ProtocolTLS:   {kindTLSRoute},
	routespec.ProtocolTCP:   {kindTCPRoute},
	routespec.ProtocolUDP:   {kindUDPRoute},
}

func (l *listenerState) firstProblem() *problem { return cmp.Or(l.conflict, l.rejection, l.unusable) }

func (t *translator) translateListeners(owner *parent, specs []routespec.Listener) {
	var supported []*listenerState
	for i := range specs {
		l, path := &listenerState{spec: &specs[i], owner: owner}, indexPath("spec.listeners", i)
		owner.listeners = append(owner.listeners, l)
		if routeKindsByProtocol[l.spec.Protocol] == nil {
			l.rejection = problemf("UnsupportedProtocol", "protocol is %s; must be HTTP, HTTPS, TLS, TCP or UDP",
				l.spec.Protocol)
			continue
		}

		if len(l.spec.Filters.Requests) > 0 {
			l.refusals = []*refusal{{source: owner.object, path: path + ".filters", reason: "are not supported"}}
		}

		supported = append(supported, l)
		t.warnOfSelector(owner.object, path+".allowedRoutes.namespaces", &l.spec.AllowedRoutes.Namespaces)
		t.resolveListenerTLS(l, path)
		l.resolveRouteKinds()
	}

	if owner.kind == kindGateway { // a ListenerSet's go by precedence, so one that loses its port spoils no other
		markIndistinctListeners(supported)
	}

	for _, l := range supported {
		// One that lacks a certificate claims its host too, or else a younger listener could take it over meanwhile.
		l.conflict = cmp.Or(l.conflict, t.checkListenerHost(l))
		if l.conflict == nil {
			t.claimPorts(l)
		}
		if l.firstProblem() == nil {
			t.addListener(l)
		}
	}
}

func (l *listenerState) resolveRouteKinds() {
	possible := routeKindsByProtocol[l.spec.Protocol]
	if len(l.spec.AllowedRoutes.Kinds) == 0 {
		l.kinds = possible
	}

	for _, allowed := range l.spec.AllowedRoutes.Kinds {
		if kind := string(allowed.Kind); *allowed.Group != gatewayGroup || !slices.Contains(possible, kind) {
			l.unresolved = cmp.Or(l.unresolved,
				problemf("InvalidRouteKinds", "protocol %s takes no %s of group %q",
					l.spec.Protocol, kind, *allowed.Group))
		} else if !slices.Contains(l.kinds, kind) {
			l.kinds = append(l.kinds, kind)
		}
	}

	if len(l.kinds) == 0 {
		l.unusable = cmp.Or(l.unusable, problemf("Invalid", "allowedRoutes.kinds has no kind that fits the protocol"))
	}
}

func (t *translator) resolveListenerTLS(l *listenerState, path string) {
	if l.spec.Protocol != routespec.ProtocolHTTPS && l.spec.Protocol != routespec.ProtocolTLS {
		return
	}

	spec := cmp.Or(l.spec.TLS, &routespec.ListenerTLS{})
	t.warnOfKeys(l.owner.object, path+".tls.options", spec.Options)
	if spec.Mode == routespec.ModePassthrough {
		if len(spec.CertificateRefs) > 0 {
			t.warn(l.owner.object, path+".tls.certificateRefs", "is not honoured in mode Passthrough")
		}
		return
	}

	l.tls = &gateway.ServerTLS{}
	for i := range spec.CertificateRefs {
		if pair, p := t.resolveKeyPair(l.owner.object, &spec.CertificateRefs[i], "InvalidCertificateRef"); p == nil {
			l.tls.Certificates = append(l.tls.Certificates, *pair)
		} else {
			l.unresolved = cmp.Or(l.unresolved, p)
		}
	}

	if len(spec.CertificateRefs) == 0 && !t.options.CertificatesOnDemand {
		l.unresolved = problemf("InvalidCertificateRef", "tls.certificateRefs is empty")
	}
	if len(l.tls.Certificates) == 0 && l.unresolved != nil {
		l.unusable = problemf("Invalid", "there is no certificate: %s", l.unresolved.message)
	}

	t.resolveClientValidation(l, path)
}

func (t *translator) resolveClientValidation(l *listenerState, path string) {
	g := l.owner.gateway
	validation := g.clientValidationFor(l.spec.Port)
	if validation == nil {
		return
	}

	if l.spec.Protocol != routespec.ProtocolHTTPS {
		t.warn(l.owner.object, path, "asks for no client certificate: spec.tls.frontend is for protocol HTTPS only")
		return
	}

	authorities, p := t.resolveAuthorities(g.object, validation.CACertificateRefs, "InvalidCACertificateKind")
	l.tls.ClientCAs, l.tls.ClientOptional = authorities, validation.Mode == routespec.AllowInsecureFallback

	l.unresolved = cmp.Or(l.unresolved, p)
	if len(authorities) == 0 {
		l.rejection = problemf("NoValidCACertificate", "%s", p.message)
	}
}

// addListener adds a listener to the Spec on each of its addresses that can be bound.
func (t *translator) addListener(l *listenerState) {
	g, port := l.owner.gateway, t.listenPort(l.spec.Port)
	var added []gateway.Listener
	var bound []netip.Addr
	for _, address := range g.addresses {
		name := l.owner.key + "/" + string(l.spec.Name)
		if len(g.addresses) > 1 {
			name += "@" + address.String()
		}

		switch err := t.listenErrors[name]; {
		case t.ingressListeners[name]:
			l.rejection = problemf("PortUnavailable", "a listener for Ingresses is called %s", name)
		case err == nil:
			bound = append(bound, address)
			added = append(added, gateway.Listener{
				Name: name, Addr: joinAddress(address, port), Protocol: gateway.Protocol(l.spec.Protocol),
				Host: string(l.spec.Hostname), TLS: l.tls, PublicPort: uint16(l.spec.Port),
			})
		case platform.IsAddrNotAvailable(err):
			if g.addressProblem == nil {
				g.addressProblem = problemf("AddressNotUsable", "%v", err)
			}
		default:
			l.rejection = problemf("PortUnavailable", "%v", err)
		}
	}

	if l.rejection != nil {
		return
	}

	for _, listener := range added {
		l.names = append(l.names, listener.Name)
	}

	l.bound, t.result.Spec.Listeners = bound, append(t.result.Spec.Listeners, added...)
}

func (t *translator) reportListener(l *listenerState) ListenerStatus {
	status := ListenerStatus{Name: string(l.spec.Name), SupportedKinds: []GroupKind{}, AttachedRoutes: l.attachedRoutes}
	for _, kind := range l.kinds {
		status.SupportedKinds = append(status.SupportedKinds, GroupKind{gatewayGroup, kind})
	}

	notProgrammed := l.firstProblem()
	if l.conflict == nil && notProgrammed != nil {
		notProgrammed = &problem{"Invalid", notProgrammed.message}
	} else if notProgrammed == nil && len(l.bound) == 0 {
		notProgrammed = problemf("Pending", "the Gateway is not programmed")
	}

	o := l.owner.object
	conflicted := t.newCondition(o, "Conflicted", &problem{reason: "NoConflicts"})
	if l.conflict != nil {
		conflicted = t.newTrueCondition(o, "Conflicted", l.conflict)
	}

	status.Conditions = Conditions{
		t.newCondition(o, conditionAccepted, cmp.Or(l.conflict, l.rejection)),
		t.newCondition(o, conditionProgrammed, notProgrammed),
		t.newCondition(o, conditionResolvedRefs, l.unresolved),
		conflicted,
	}

	overlaps := func(p *sharedPort) bool { return p.hosts.overlapsOthers(l.spec.Hostname) }
	if l.tls != nil && slices.ContainsFunc(l.ports, overlaps) {
		status.Conditions = append(status.Conditions, t.newTrueCondition(o, "OverlappingTLSConfig",
			problemf("OverlappingHostnames", "another listener on the port takes some of the same hosts")))
	}

	return status
}
