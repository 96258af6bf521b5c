package kube

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/regexpsize"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

const (
	annotationClass        = "kubernetes.io/ingress.class"
	annotationDefaultClass = "ingressclass.kubernetes.io/is-default-class"

	nginxController = "k8s.io/ingress-nginx"
)

// ingress is an Ingress with what its annotations say.
type ingress struct {
	*object
	spec        *routespec.Ingress
	annotations *annotationSet
	isNginx     bool // it was written for ingress-nginx, whose defaults hold

	settings gateway.Route   // what all its routes have
	backend  gateway.Backend // what all its backends have
	access   gateway.Access
	external map[string]*gateway.ExternalAuth // by the rule's host

	isRegex, isPassthrough        bool
	forcesHTTPS, redirectsToHTTPS bool // always; if the host has TLS

	rewrite                            *gateway.Rewrite
	rewriteRedirect, redirect, appRoot *gateway.Redirect
	clients                            *clientAuth
	errors                             errorSettings
	canary                             *canaryRule

	patterns regexpsize.Budget // of its paths that have been placed
}

func (t *translator) translateIngresses(ingresses []*ingress) {
	listeners, addresses := t.addIngressListeners(ingresses)

	status := &LoadBalancer{}
	t.servedListeners, t.ingressStatus = listeners, status
	for _, a := range t.advertisedAddresses(addresses) {
		if a.Type == routespec.AddressIP {
			status.Ingress = append(status.Ingress, LoadBalancerIngress{IP: a.Value})
		} else {
			status.Ingress = append(status.Ingress, LoadBalancerIngress{Hostname: a.Value})
		}
	}

	if len(listeners) > 0 {
		t.warnOfGlobalGuards()
	}

	t.serveIngresses(ingresses)
}

func (t *translator) serveIngresses(ingresses []*ingress) {
	listeners, status := t.servedListeners, t.ingressStatus
	for _, in := range ingresses {
		if in.err != nil {
			continue
		}
		t.setStatus(in.object, Status{LoadBalancer: status})
		if len(listeners) == 0 {
			t.warn(in.object, "", "is not served: there is no listener for Ingresses")
		}
	}

	if len(listeners) == 0 {
		return
	}

	hosts := t.groupByHost(ingresses, listeners)
	t.wildcardsWithClients = hosts.wildcardsWithClients
	for _, h := range hosts.inOrder {
		t.addHostListeners(h)
	}

	for _, h := range hosts.inOrder {
		t.addHostRoutes(h, hosts)
	}

	t.addCatchAll(ingresses, hosts)
}

// selectIngresses returns the Ingresses of this controller, from the oldest. An invalid one is among them if it guards
// anything or ExtendRoute might, since its requests would otherwise go to an open one.
func (t *translator) selectIngresses() (ours []*ingress) {
	isOurs := map[string]bool{t.options.ClassName: t.options.ClassName != ""}
	defaultClass := t.options.ClassName
	for _, o := range t.byKind[kindIngressClass] {
		spec := o.body.(*routespec.IngressClass)
		isOurs[o.name] = o.err == nil && spec.Controller == t.options.ControllerName
		if isOurs[o.name] && spec.Parameters != nil {
			t.warn(o, "spec.parameters", "is not honoured")
		}
		if o.err == nil && o.annotations[annotationDefaultClass] == "true" {
			defaultClass = o.name // the youngest wins, as in the API server
		}
	}

	classOf := func(o *object) string {
		return cmp.Or(o.annotations[annotationClass], string(o.body.(*routespec.Ingress).IngressClassName),
			defaultClass)
	}

	for _, o := range t.byKind[kindIngress] {
		invalid := t.refused[o.objectID]
		if invalid != nil && !isOurs[classOf(o)] && isOurs[classOf(invalid)] {
			o = invalid // its last valid value is another controller's
		}

		class := classOf(o)
		switch served, isKnown := isOurs[class]; {
		case served:
			hasNginxClass := strings.Contains(class, "nginx") || t.options.ControllerName == nginxController
			in := t.readIngress(o, hasNginxClass)
			if o.err == nil || in.canary == nil &&
				(in.isGuarded() || in.clients != nil || t.options.ExtendRoute != nil) {
				ours = append(ours, in)
			}

			if invalid != nil && invalid != o {
				if newer := t.closeNewGuards(in, invalid, hasNginxClass); newer != nil {
					ours = append(ours, newer)
				}
			}
		case o.err != nil:
		case class == "":
			t.warn(o, "spec.ingressClassName", "is missing, and there is no default IngressClass")
		case !isKnown:
			t.warn(o, "spec.ingressClassName", "there is no IngressClass %q", class)
		}
	}

	return ours
}

func (t *translator) readIngress(o *object, hasNginxClass bool) *ingress {
	a := t.readAnnotations(o)
	a.refuseUndecoded()
	a.refusals = append(a.refusals, t.policiesOn(o.objectID, o.labels, "")...)

	in := &ingress{object: o, spec: o.body.(*routespec.Ingress), annotations: a, isNginx: hasNginxClass || a.hasNginx}
	in.canary = a.readCanary()
	if in.canary != nil {
		t.noteCanaryGuards(in)
		in.clients = a.readClientAuth()
		return in
	}

	hasOwnBackend := a.text("default-backend") != ""
	a.addDefaults()

	in.settings, in.backend, in.access = a.readRouteSettings(in.isNginx), a.readBackendSettings(), a.readAccess()
	if in.backend.FastCGI != nil {
		in.settings.BufferRequestBody = math.MaxInt64
	}

	in.isRegex, in.isPassthrough = a.flag("use-regex", false), a.flag("ssl-passthrough", false)
	in.forcesHTTPS, in.redirectsToHTTPS = a.flag("force-ssl-redirect", false), a.flag("ssl-redirect", in.isNginx)
	in.redirect, in.appRoot, in.clients = a.readRedirect(), a.readAppRoot(), a.readClientAuth()

	in.rewrite, in.rewriteRedirect = a.readRewrite()
	in.errors = a.readErrorSettings(hasOwnBackend)
	if a.text("auth-url") != "" {
		in.external = map[string]*gateway.ExternalAuth{}
		for _, host := range in.spec.ServedHosts() {
			in.external[host] = a.readExternalAuth(host)
		}
	}

	if in.isNginx && a.text("proxy-body-size") == "" {
		t.note(o, "", "a body may have any size, where ingress-nginx allows 1 MiB by default")
	}

	hasPlain := slices.ContainsFunc(t.options.IngressListeners, func(l gateway.Listener) bool { return l.TLS == nil })
	if len(in.spec.TLS) > 0 && hasPlain && !in.isNginx && !in.forcesHTTPS && a.text("ssl-redirect") == "" {
		t.warn(o, "spec.tls",
			"its hosts are served in plain text too, which ingress-nginx redirects; set ssl-redirect, here or as a default")
	}

	return in
}

// noteCanaryGuards tells of a belief that ingress-nginx does not share either.
func (t *translator) noteCanaryGuards(in *ingress) {
	for _, name := range [...]string{"auth-type", "auth-url", "allowlist-source-range", "whitelist-source-range"} {
		if v, has := in.annotations.values[name]; has {
			t.note(in.object, "metadata.annotations."+v.key,
				"a canary has the guards of the main Ingress and not its own, as in ingress-nginx")
		}
	}
}

// isGuarded reports whether the Ingress lets some request not pass to its backend, for other reasons than its scheme.
func (in *ingress) isGuarded() bool {
	return len(in.annotations.refusals) > 0 || hasChecks(&in.access) || in.external != nil ||
		in.settings.RateLimits != nil ||
		in.redirect != nil
}

// isOpen reports whether the Ingress asks nothing of a request, not even HTTPS.
func (in *ingress) isOpen() bool { return !in.isGuarded() && !in.forcesHTTPS }

func hasChecks(a *gateway.Access) bool {
	return a.HTTPSOnly || a.Certificate != nil || len(a.Allow)+len(a.Deny) > 0 || a.InFlight > 0 ||
		a.Passwords != nil || a.External != nil
}

// newIngressBuilder returns what resolves the services of an Ingress. needsPolicy: a port for HTTPS needs a
// BackendTLSPolicy.
func (t *translator) newIngressBuilder(o *object, needsPolicy bool) *ruleBuilder {
	return &ruleBuilder{
		translator: t,
		route:      &routeState{object: o},
		gateway:    &gatewayState{},
		protocol:   clusterparts.TCP,
		isHTTP:     needsPolicy,
		usesTLS:    true,
	}
}

// buildIngressBackend returns the backend of a location with the settings of an Ingress, which for a canary is the main
// one.
func (t *translator) buildIngressBackend(l *location, settings gateway.Backend) gateway.Backend {
	backend := gateway.Backend{Invalid: "a resource as backend is not supported"}
	if l.ingress.err != nil {
		return gateway.Backend{Invalid: "the Ingress is invalid"}
	}

	if s := l.backend.Service; s != nil {
		var p *problem
		b := t.newIngressBuilder(l.ingress.object, settings.TLS == nil)
		backend, p = b.resolveService(objectID{kindService, l.ingress.namespace, s.Name}, uint16(s.Port.Number),
			s.Port.Name)
		if p != nil {
			backend = gateway.Backend{Invalid: p.message}
		}
	}

	s := l.backend.Service
	if s != nil && l.ingress.errors.isFallback &&
		t.services[objectID{kindService, l.ingress.namespace, s.Name}] == nil {
		t.warn(l.ingress.object, l.backendField, "its requests go to the default-backend: %s", backend.Invalid)
		return withSettings(*l.ingress.errors.service, settings)
	}

	if backend.Invalid != "" {
		t.warn(l.ingress.object, l.backendField, "answers 500: %s", backend.Invalid)
		return backend
	}

	return withSettings(backend, settings)
}

// withSettings gives a service's backend what the annotations say of all backends.
func withSettings(backend, settings gateway.Backend) gateway.Backend {
	backend.Protocol, backend.Balance, backend.FastCGI = settings.Protocol, settings.Balance, settings.FastCGI
	if backend.TLS == nil && settings.TLS != nil { // a BackendTLSPolicy goes first
		backend.TLS = new(*settings.TLS)
		if backend.TLS.ServerName == "" && !backend.TLS.InsecureSkipVerify && backend.Service != "" {
			namespace, name, _ := strings.Cut(backend.Service, "/")
			backend.TLS.ServerName = name + "." + namespace + ".svc"
		}
	}
	return backend
}
