package kube

import (
	"cmp"
	"crypto/tls"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/routespec"
)

// parent is a Gateway or ListenerSet of this controller.
type parent struct {
	*object
	gateway   *gatewayState
	rejection *problem   // why it is not accepted, apart from its listeners
	refusals  []*refusal // by its annotations, of all its routes
	listeners []*listenerState
}

// gatewayState is a Gateway of this controller.
type gatewayState struct {
	parent
	spec *routespec.Gateway
	sets []*parent

	addresses      []netip.Addr // the zero value stands for all of the host, and is then the only one
	addressProblem *problem

	clientCertificate  *tls.Certificate
	clientSecret       objectID
	certificateProblem *problem
}

// supportedFeatures is in the order that the API asks for.
const supportedFeatures = `BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule
	GRPCRouteRequestHeaderModifier Gateway GatewayAddressEmpty GatewayBackendClientCertificate
	GatewayFrontendClientCertificateValidation GatewayFrontendClientCertificateValidationInsecureFallback
	GatewayHTTPListenerIsolation GatewayHTTPSListenerDetectMisdirectedRequests GatewayPort8080 GatewayStaticAddresses
	HTTPRoute HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode HTTPRoute308RedirectStatusCode
	HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket HTTPRouteBackendRequestHeaderModification
	HTTPRouteBackendTimeout HTTPRouteBackendURLRewrite HTTPRouteCORS HTTPRouteDestinationPortMatching
	HTTPRouteHostRewrite HTTPRouteMethodMatching HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect
	HTTPRoutePathRewrite HTTPRoutePortRedirect HTTPRouteQueryParamMatching HTTPRouteRequestMirror
	HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout
	HTTPRouteResponseHeaderModification HTTPRouteRetryCodes HTTPRouteRetryConnectionError HTTPRouteSchemeRedirect
	ListenerSet ReferenceGrant TCPRoute TLSRoute TLSRouteModeMixed TLSRouteModeTerminate UDPRoute`

// translateGatewayClasses returns the classes of this controller by name, each with the reason why it is not accepted.
func (t *translator) translateGatewayClasses() map[string]*problem {
	classes := map[string]*problem{}
	if t.options.ClassName != "" && t.objects[objectID{kindGatewayClass, "", t.options.ClassName}] == nil {
		classes[t.options.ClassName] = nil
	}

	for _, o := range t.byKind[kindGatewayClass] {
		spec := o.body.(*routespec.GatewayClass)
		if spec.ControllerName != t.options.ControllerName {
			continue
		}

		rejection := problemIfInvalid(o, "Unsupported")
		if spec.ParametersRef != nil {
			rejection = problemf("InvalidParameters", "spec.parametersRef of %v is not supported", o.objectID)
		}

		classes[o.name] = rejection
		status := Status{Conditions: Conditions{t.newCondition(o, conditionAccepted, rejection)}}
		for name := range strings.FieldsSeq(supportedFeatures) {
			status.SupportedFeatures = append(status.SupportedFeatures, SupportedFeature{name})
		}

		t.setStatus(o, status)
	}

	return classes
}

// translateGateways lets listeners claim their ports in the order of precedence: those of all Gateways, then those of
// ListenerSets.
func (t *translator) translateGateways() {
	classes := t.translateGatewayClasses()
	for _, o := range t.byKind[kindGateway] {
		className := string(o.body.(*routespec.Gateway).GatewayClassName)
		if classProblem, isOurs := classes[className]; isOurs {
			t.translateGateway(o, classProblem)
		} else if o.err == nil && t.objects[objectID{kindGatewayClass, "", className}] == nil {
			t.warn(o, "spec.gatewayClassName", "there is no GatewayClass %q", className)
		}
	}

	for _, o := range t.byKind[kindListenerSet] {
		t.translateListenerSet(o)
	}
}

func (t *translator) translateGateway(o *object, classProblem *problem) {
	g := &gatewayState{spec: o.body.(*routespec.Gateway)}
	g.parent = parent{object: o, gateway: g, rejection: problemIfInvalid(o, "Invalid")}
	t.gateways, t.parents[o.objectID] = append(t.gateways, g), &g.parent
	if o.err != nil {
		return
	}
	if classProblem != nil {
		g.rejection = problemf("InvalidParameters", "the class is not accepted: %s", classProblem.message)
	}

	if infrastructure := g.spec.Infrastructure; infrastructure != nil {
		t.warnOfKeys(o, "spec.infrastructure.labels", infrastructure.Labels)
		t.warnOfKeys(o, "spec.infrastructure.annotations", infrastructure.Annotations)
		if infrastructure.ParametersRef != nil {
			g.rejection = problemf("InvalidParameters", "spec.infrastructure.parametersRef is not supported")
		}
	}

	t.warnOfSelector(o, "spec.allowedListeners.namespaces", &g.spec.AllowedListeners.Namespaces)
	if ref := g.spec.TLS.Backend.ClientCertificateRef; ref != nil {
		g.clientSecret = targetID(&ref.NamespacedReference, o.namespace)
		g.clientCertificate, g.certificateProblem = t.resolveKeyPair(o, ref, "InvalidClientCertificateRef")
	}

	g.refusals = t.refusalsOfParent(o)
	t.assignAddresses(g)
	t.translateListeners(&g.parent, g.spec.Listeners)
}

func (t *translator) assignAddresses(g *gatewayState) {
	var addresses []netip.Addr
	isOpen := len(g.spec.Addresses) == 0
	for i, a := range g.spec.Addresses {
		if a.Type != routespec.AddressIP {
			g.rejection = cmp.Or(g.rejection,
				problemf("UnsupportedAddress", "spec.addresses[%d] has type %s; must be IPAddress", i, a.Type))
		} else if ip, err := netip.ParseAddr(a.Value); err == nil {
			addresses = append(addresses, ip)
		} else {
			isOpen = true
		}
	}

	if g.rejection != nil {
		return
	}

	if isOpen {
		var assigned []netip.Addr
		var err error
		if t.options.Addresses != nil {
			assigned, err = t.options.Addresses(g.namespace, g.name)
		}

		if err != nil {
			g.addressProblem = problemf("AddressNotAssigned", "%v", err)
			return
		}

		addresses = append(addresses, assigned...)
		if len(assigned) == 0 {
			addresses = append(addresses, netip.Addr{})
		}
	}

	for _, address := range addresses {
		address = canonicalAddress(address)
		if !address.IsValid() {
			g.addresses = []netip.Addr{{}}
			return
		} else if !slices.Contains(g.addresses, address) {
			g.addresses = append(g.addresses, address)
		}
	}
}

// canonicalAddress returns the zero value for each way to say "all addresses".
func canonicalAddress(address netip.Addr) netip.Addr {
	address = address.Unmap()
	if address.IsUnspecified() {
		return netip.Addr{}
	}
	return address
}

func (t *translator) translateListenerSet(o *object) {
	spec := o.body.(*routespec.ListenerSet)
	id := targetID(&spec.ParentRef.NamespacedReference, o.namespace)
	owner := t.parents[id]
	if owner == nil || !spec.ParentRef.RefersTo(gatewayGroup, kindGateway) {
		t.noteRead(o, id)
		if o.err == nil && t.objects[id] == nil {
			t.warn(o, "spec.parentRef", "%v does not exist", id)
		}
		return
	}

	g := owner.gateway
	set := &parent{object: o, gateway: g}
	g.sets, t.parents[o.objectID] = append(g.sets, set), set
	switch {
	case o.err != nil:
		set.rejection = problemIfInvalid(o, "Invalid")
	case !t.admitsNamespace(&g.spec.AllowedListeners.Namespaces, g.object, o.namespace):
		set.rejection = problemf("NotAllowed", "spec.allowedListeners of %v does not admit namespace %s",
			id, o.namespace)
	case g.rejection != nil:
		set.rejection = problemf("ParentNotAccepted", "%v is not accepted", id)
	default:
		set.refusals = slices.Concat(t.refusalsOfParent(o), g.refusals)
		t.translateListeners(set, spec.Listeners)
	}
}

// reportGateways sets the status of Gateways and ListenerSets, once routes have attached to their listeners.
func (t *translator) reportGateways() {
	for _, g := range t.gateways {
		attachedSets := 0
		for _, set := range g.sets {
			status, isAccepted := t.reportParent(set, false)
			t.setStatus(set.object, status)
			if isAccepted {
				attachedSets++
			}
		}

		status, isAccepted := t.reportParent(&g.parent, attachedSets > 0)
		status.AttachedListenerSets = &attachedSets
		if isAccepted {
			status.Addresses = t.advertisedAddresses(g.boundAddresses())
		}
		if g.err == nil {
			status.Conditions = append(status.Conditions,
				t.newCondition(g.object, conditionResolvedRefs, g.unresolvedReference()))
		}

		if g.allowsInsecureFallback() {
			status.Conditions = append(status.Conditions, t.newTrueCondition(g.object, "InsecureFrontendValidationMode",
				problemf("ConfigurationChanged", "clients without a valid certificate are admitted")))
		}

		t.setStatus(g.object, status)
	}
}

// reportParent returns the part of the status that Gateways and ListenerSets have in common.
func (t *translator) reportParent(p *parent, hasOtherListeners bool) (status Status, isAccepted bool) {
	var invalid []string
	for _, l := range p.listeners {
		status.Listeners = append(status.Listeners, t.reportListener(l))
		if l.firstProblem() != nil {
			invalid = append(invalid, string(l.spec.Name))
		}
	}

	rejection := p.rejection
	accepted := t.newCondition(p.object, conditionAccepted, rejection)
	if rejection == nil && len(invalid) > 0 {
		notValid := problemf("ListenersNotValid", "these listeners are not valid: %s", strings.Join(invalid, ", "))
		accepted = t.newTrueCondition(p.object, conditionAccepted, notValid)
		if len(invalid) == len(p.listeners) && !hasOtherListeners {
			accepted.Status, rejection = "False", notValid
		}
	}

	programmed := t.newCondition(p.object, conditionProgrammed, cmp.Or(rejection, p.gateway.addressProblem))
	if rejection != nil && p.kind == kindGateway {
		programmed.Reason = "Invalid"
	}

	status.Conditions = Conditions{accepted, programmed}
	return status, rejection == nil
}

func (g *gatewayState) unresolvedReference() *problem {
	if g.certificateProblem != nil {
		return g.certificateProblem
	}
	for _, l := range g.listeners {
		if l.unresolved != nil {
			return problemf("ListenersNotResolved", "listener %s: %s", l.spec.Name, l.unresolved.message)
		}
	}
	return nil
}

// boundAddresses returns the addresses on which some listener is served.
func (g *gatewayState) boundAddresses() []netip.Addr {
	bound := map[netip.Addr]bool{}
	for _, p := range append([]*parent{&g.parent}, g.sets...) {
		for _, l := range p.listeners {
			for _, address := range l.bound {
				bound[address] = true
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(g.addresses), func(a netip.Addr) bool { return !bound[a] })
}

func (t *translator) advertisedAddresses(bound []netip.Addr) (addresses []Address) {
	for _, address := range bound {
		values := t.options.Advertise
		if address.IsValid() {
			values = []string{address.WithZone("").String()}
		}

		for _, value := range values {
			a := Address{routespec.AddressIP, value}
			if routespec.CheckNotIP(value) == "" {
				a.Type = routespec.AddressHostname
			}
			if len(addresses) < maxStatusEntries && !slices.Contains(addresses, a) {
				addresses = append(addresses, a)
			}
		}
	}

	return addresses
}

// clientValidationFor returns how clients' certificates are checked on a port, or nil.
func (g *gatewayState) clientValidationFor(port routespec.Port) *routespec.ClientValidation {
	frontend := g.spec.TLS.Frontend
	if frontend == nil {
		return nil
	}
	if i := slices.IndexFunc(frontend.PerPort, func(p routespec.PortTLS) bool { return p.Port == port }); i >= 0 {
		return frontend.PerPort[i].TLS.Validation
	}
	return frontend.Default.Validation
}

func (g *gatewayState) allowsInsecureFallback() bool {
	frontend := g.spec.TLS.Frontend
	isInsecure := func(c *routespec.FrontendConfig) bool {
		return c.Validation != nil && c.Validation.Mode == routespec.AllowInsecureFallback
	}
	return g.err == nil && frontend != nil &&
		(isInsecure(frontend.Default) || slices.ContainsFunc(frontend.PerPort, func(p routespec.PortTLS) bool {
			return isInsecure(p.TLS)
		}))
}
