package kube

import (
	"cmp"
	"crypto/tls"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

const (
	annotationClass        = "kubernetes.io/ingress.class"
	annotationDefaultClass = "ingressclass.kubernetes.io/is-default-class"
)

func (t *translator) translateIngresses() {
	ingresses := t.selectIngresses()
	names, addresses := t.addIngressListeners(t.collectIngressCertificates(ingresses))
	status := &LoadBalancer{}
	for _, a := range t.advertisedAddresses(addresses) {
		if a.Type == addressIP {
			status.Ingress = append(status.Ingress, LoadBalancerIngress{IP: a.Value})
		} else {
			status.Ingress = append(status.Ingress, LoadBalancerIngress{Hostname: a.Value})
		}
	}
	for _, o := range ingresses {
		t.setStatus(o, Status{LoadBalancer: status})
		t.warnOfAnnotations(o)
		if len(names) == 0 {
			t.warn(o, "", "is not served: there is no listener for Ingresses")
		} else {
			t.addIngressPaths(o, names)
		}
	}
	if len(names) > 0 {
		t.addDefaultBackends(ingresses, names)
	}
}

// selectIngresses returns the valid Ingresses of this controller, from the oldest.
func (t *translator) selectIngresses() (ours []*object) {
	isOurs := map[string]bool{t.options.ClassName: t.options.ClassName != ""}
	defaultClass := t.options.ClassName
	for _, o := range t.byKind[kindIngressClass] {
		spec := o.body.(*ingressClassSpec)
		if isOurs[o.name] = o.err == nil && spec.Controller == t.options.ControllerName; isOurs[o.name] && spec.Parameters != nil {
			t.warn(o, "spec.parameters", "is not honoured")
		}
		if o.err == nil && o.annotations[annotationDefaultClass] == "true" {
			defaultClass = o.name // the youngest wins, as in the API server
		}
	}
	for _, o := range t.byKind[kindIngress] {
		class := cmp.Or(o.annotations[annotationClass], string(o.body.(*ingressSpec).IngressClassName), defaultClass)
		switch served, isKnown := isOurs[class]; {
		case o.err != nil:
		case served:
			ours = append(ours, o)
		case class == "":
			t.warn(o, "spec.ingressClassName", "is missing, and there is no default IngressClass")
		case !isKnown:
			t.warn(o, "spec.ingressClassName", "there is no IngressClass %q", class)
		}
	}
	return ours
}

func (t *translator) collectIngressCertificates(ingresses []*object) (certificates []tls.Certificate) {
	collected := map[objectID]bool{}
	hasHTTPS := slices.ContainsFunc(t.options.IngressListeners, func(l gateway.Listener) bool { return l.TLS != nil })
	for _, o := range ingresses {
		for i, entry := range o.body.(*ingressSpec).TLS {
			path, secret := indexPath("spec.tls", i), objectID{kindSecret, o.namespace, entry.SecretName}
			if !hasHTTPS {
				t.warn(o, path, "is not honoured: there is no HTTPS listener for Ingresses")
				continue
			}
			if entry.SecretName == "" {
				continue // it asks for the default certificate
			}
			pair, err := t.findKeyPair(secret)
			if err != nil {
				t.warn(o, path+".secretName", "%v", err)
				continue
			}
			for j, host := range entry.Hosts {
				if !slices.Contains(pair.Leaf.DNSNames, string(host)) && pair.Leaf.VerifyHostname(string(host)) != nil {
					t.warn(o, indexPath(path+".hosts", j), "is not among the names in the certificate, by which it is chosen")
				}
			}
			if !collected[secret] {
				collected[secret], certificates = true, append(certificates, pair)
			}
		}
	}
	return certificates
}

// addIngressListeners returns the names and addresses of those that are served.
func (t *translator) addIngressListeners(certificates []tls.Certificate) (names []string, addresses []netip.Addr) {
	t.ingressListeners = map[string]bool{}
	for i, l := range t.options.IngressListeners {
		t.ingressListeners[l.Name] = true
		address := t.claimIngressPort(l, hostname(strings.ToLower(l.Host)))
		if l.TLS != nil {
			l.TLS = new(*l.TLS)
			l.TLS.Certificates = slices.Concat(l.TLS.Certificates, certificates)
			if len(l.TLS.Certificates) == 0 && !t.options.CertificatesOnDemand {
				continue
			}
		}
		if err := t.listenErrors[l.Name]; err != nil {
			warning := clusterparts.FieldError{Object: "kube.Options", Path: indexPath("IngressListeners", i), Reason: err.Error()}
			t.result.Warnings = append(t.result.Warnings, warning)
			continue
		}
		names, addresses = append(names, l.Name), append(addresses, address)
		t.result.Spec.Listeners = append(t.result.Spec.Listeners, l)
	}
	return names, addresses
}

// otherControllers are parts of the prefixes of annotations that tell some ingress controller what to do.
var otherControllers = []string{"ingress", "nginx", "haproxy", "traefik", "konghq", "contour", "apisix", "gke.io", "zalando", "cilium"}

// accessRules are parts of the names of those that say who may send requests.
var accessRules = []string{"auth", "source-range", "whitelist", "allowlist", "allow-list", "denylist", "deny-list"}

func containsOneOf(s string, parts []string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(s, part) })
}

// classifyAnnotation reports whether an annotation is for another controller, and whether it restricts access there.
func classifyAnnotation(key string) (isForeign, restrictsAccess bool) {
	prefix, name, _ := strings.Cut(key, "/")
	isForeign = containsOneOf(prefix, otherControllers) || strings.HasPrefix(key, "kubernetes.io/ingress.") && key != annotationClass
	return isForeign, isForeign && containsOneOf(name, accessRules)
}

func (t *translator) warnOfAnnotations(o *object) {
	for _, key := range slices.Sorted(maps.Keys(o.annotations)) {
		if isForeign, restrictsAccess := classifyAnnotation(key); restrictsAccess {
			t.warn(o, "metadata.annotations."+key, "restricts access in another controller, so the Ingress answers 500 until it is removed")
		} else if isForeign {
			t.warn(o, "metadata.annotations."+key, "is meant for another controller, and is not honoured")
		}
	}
}

func (t *translator) addIngressPaths(o *object, listeners []string) {
	for i, rule := range o.body.(*ingressSpec).Rules {
		if rule.HTTP == nil {
			if o.body.(*ingressSpec).DefaultBackend == nil { // as a dash too many before http leaves it
				t.warn(o, indexPath("spec.rules", i), "has no paths, and the Ingress has no defaultBackend")
			}
			continue
		}
		for j, p := range rule.HTTP.Paths {
			path := indexPath(indexPath("spec.rules", i)+".http.paths", j)
			match := gateway.Match{Prefix: p.Path}
			if p.PathType == matchExact {
				match = gateway.Match{Path: p.Path}
			} else if p.PathType == pathImplementationSpecific && strings.ContainsAny(p.Path, `*([|^$\`) {
				t.warn(o, path+".path", "is taken as a prefix, not as a pattern")
			}
			route := gateway.Route{
				Name: indexPath(indexPath(o.key+"/", i), j), Listeners: slices.Clone(listeners), Matches: []gateway.Match{match},
				Backends: []gateway.Backend{t.buildIngressBackend(o, path+".backend", &p.Backend)},
			}
			if rule.Host != "" {
				route.Hosts, route.OneLabelWildcards = []string{rule.Host}, true
			}
			t.addRoute(o, "", route)
		}
	}
}

// addDefaultBackends comes after all paths, so that a path "/" wins the tie. A default backend takes what is left of its Ingress's
// hosts. One also takes all other hosts: that of the oldest Ingress that names no host, or else that of the oldest.
func (t *translator) addDefaultBackends(ingresses []*object, listeners []string) {
	var catchAll *object
	var catchAllBackend gateway.Backend
	isCatchAllFinal := false
	addDefault := func(o *object, name string, hosts []string, backend gateway.Backend) {
		t.addRoute(o, "", gateway.Route{
			Name: o.key + name, Listeners: slices.Clone(listeners), Hosts: hosts, OneLabelWildcards: true,
			Backends: []gateway.Backend{backend},
		})
	}
	for _, o := range ingresses {
		spec := o.body.(*ingressSpec)
		if spec.DefaultBackend == nil {
			continue
		}
		backend, hosts := t.buildIngressBackend(o, "spec.defaultBackend", spec.DefaultBackend), spec.namedHosts()
		if len(hosts) > 0 {
			addDefault(o, "/default", hosts, backend)
		} else if isCatchAllFinal {
			t.warn(o, "spec.defaultBackend", "is not honoured: that of an older Ingress takes all requests")
		}
		if catchAll == nil || len(hosts) == 0 && !isCatchAllFinal {
			catchAll, catchAllBackend, isCatchAllFinal = o, backend, len(hosts) == 0
		}
	}
	if catchAll != nil {
		addDefault(catchAll, "/other-hosts", nil, catchAllBackend)
	}
}

func (s *ingressSpec) namedHosts() (hosts []string) {
	for _, rule := range s.Rules {
		if rule.Host != "" {
			hosts = append(hosts, rule.Host)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

func (t *translator) buildIngressBackend(o *object, path string, spec *ingressBackend) gateway.Backend {
	backend := gateway.Backend{Invalid: "a resource as backend is not supported"}
	if s := spec.Service; s != nil {
		b := ruleBuilder{
			translator: t, route: &routeState{object: o}, gateway: &gatewayState{},
			protocol: clusterparts.TCP, isHTTP: true, usesTLS: true,
		}
		var p *problem
		if backend, p = b.resolveService(objectID{kindService, o.namespace, s.Name}, uint16(s.Port.Number), s.Port.Name); p != nil {
			backend = gateway.Backend{Invalid: p.message}
		}
	}
	if backend.Invalid != "" {
		t.warn(o, path, "answers 500: %s", backend.Invalid)
	}
	for key := range o.annotations {
		if _, restrictsAccess := classifyAnnotation(key); restrictsAccess {
			return gateway.Backend{Invalid: "an annotation of another controller restricts access"}
		}
	}
	return backend
}
