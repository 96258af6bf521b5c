package kube

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// DefaultControllerName is the default of Options.ControllerName.
const DefaultControllerName = "clusterparts.github.io/gateway"

// Options hold the settings that manifests cannot express. The zero value serves the Gateways of this controller's
// classes on all addresses of the host.
//
// The functions in Options are called again for each translation of all objects, one call at a time. The functions must
// not call the Controller's Sync or Close. A Controller cannot know what ExtendRoute and ExtendSpec depend on, so with
// either function it translates all objects for each change.
type Options struct {
	// ControllerName selects the GatewayClasses and IngressClasses that are served. Default: DefaultControllerName.
	ControllerName string

	// ClassName is the name of a GatewayClass and an IngressClass of this controller that need no manifest. A manifest
	// with that name replaces the built-in class. An Ingress without a class belongs to ClassName, unless an
	// IngressClass is marked as the default. Default: none.
	ClassName string

	// Addresses returns the addresses that a Gateway listens on if its spec.addresses name none. The function should
	// return the same addresses each time. An error shows in the Gateway's status. Default, also if the function
	// returns no address: all addresses of the host. Gateways with the same address share its ports as far as their
	// listeners are distinct; otherwise the oldest Gateway wins.
	Addresses func(namespace, name string) ([]netip.Addr, error)

	// Advertise are at most 16 addresses or host names that the status gives for listeners on all addresses. Default:
	// none, except that a Controller takes the host's addresses.
	Advertise []string

	// ListenPort returns the port to bind for a port of a Gateway, so that an ordinary user can serve port 80 on 8080.
	// Redirects use the port in the manifest. The result 0 takes a free port. Default: the same port.
	ListenPort func(port uint16) uint16

	// IngressListeners are the HTTP and HTTPS listeners that serve all Ingresses. These listeners win conflicts with
	// Gateways. The Ingresses' certificates are added after the certificates of each HTTPS listener, so the listener's
	// first certificate is the default. A host that asks for client certificates or is passed through gets a copy of
	// each HTTPS listener, called "name@host". Default: no Ingress is served.
	IngressListeners []gateway.Listener

	// CertificatesOnDemand says that gateway.Config.GetCertificate is set, so that listeners need no certificates of
	// their own.
	CertificatesOnDemand bool

	// Waive names the annotations, and the kinds of foreign policies, that are to be ignored although they may be
	// guards: "konghq.com/plugins", "SecurityPolicy.gateway.envoyproxy.io". A final "*" stands for any end, and a
	// suffix "@namespace/name" limits a waiver to one object. An annotation that would be honoured is ignored too.
	// Default: none.
	Waive []string

	// DefaultAnnotations are annotations of ingress-nginx, by their names without the prefix, that each Ingress has
	// unless the Ingress sets them itself. The defaults replace that controller's ConfigMap: {"ssl-redirect": "true",
	// "proxy-body-size": "1m"}. A default-backend given here only makes the pages of custom-http-errors, and does not
	// stand in for a Service without endpoints. Default: none.
	DefaultAnnotations map[string]string

	// ExternalHosts are the hosts beyond the Services' endpoints that manifests may make the gateway call, by an
	// ExternalName or by a URL in an annotation: names, IP addresses, "*.example.com" for one or more labels, or "*"
	// for any. Default: none.
	ExternalHosts []string

	// Boundary keeps namespaces from each other's hosts and services. With a Boundary, "*" in ExternalHosts includes no
	// IP address and no name of a service. Default: the objects of all namespaces are merged, as in ingress-nginx and
	// in the Gateway API.
	Boundary *Boundary

	// ExtendRoute adds what a manifest cannot express, such as Auth or RateLimits, to each route that is made from an
	// HTTPRoute, a GRPCRoute or an Ingress. rule is the rule's name, if the rule has a name. After an error the route
	// answers 500. To take over an annotation that would make the route answer 500, return [Handled]. Default: none.
	ExtendRoute func(source Object, rule string, route *gateway.Route) error

	// ExtendSpec changes the finished Spec, for example to add Consumers. An error fails the translation. Default:
	// none.
	ExtendSpec func(*gateway.Spec) error
}

// maxStatusEntries is the API server's limit for the addresses and ancestors in a status.
const maxStatusEntries = 16

// checkOptions returns a copy with defaults.
func checkOptions(o Options) (Options, error) {
	errs := validation.FieldErrors{Object: "kube.Options"}
	o.ControllerName = cmp.Or(o.ControllerName, DefaultControllerName)
	errs.Check("ControllerName", routespec.CheckPrefixedName(o.ControllerName))
	if o.ClassName != "" {
		errs.Check("ClassName", manifest.DNSSubdomain(o.ClassName))
	}

	o.Advertise = slices.Clone(o.Advertise)
	if len(o.Advertise) > maxStatusEntries {
		errs.Addf("Advertise", "must have at most %d elements", maxStatusEntries)
	}

	for i, address := range o.Advertise {
		if routespec.CheckNotIP(address) == "" && manifest.DNSSubdomain(address) != "" {
			errs.Addf(indexPath("Advertise", i), "is %q; must be an IP address or a host name", address)
		}
	}

	o.Waive, o.ExternalHosts, o.DefaultAnnotations =
		slices.Clone(o.Waive), slices.Clone(o.ExternalHosts), maps.Clone(o.DefaultAnnotations)
	for i, waiver := range o.Waive {
		name, only, isLimited := strings.Cut(waiver, "@")
		if !strings.ContainsAny(name, "./") || isLimited && !strings.Contains(only, "/") {
			errs.Addf(indexPath("Waive", i),
				"is %q; must be a whole annotation or Kind.group, which @namespace/name may follow", waiver)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(o.DefaultAnnotations)) {
		treatment := annotationRows()[name].treatment
		if treatment != guard && treatment != honoured || strings.HasPrefix(name, "canary") {
			errs.Add("DefaultAnnotations["+name+"]",
				"must be the name, without its prefix, of an annotation that is honoured")
		}
	}

	for i, host := range o.ExternalHosts {
		if host != "*" && routespec.CheckNotIP(host) == "" && routespec.CheckHostname(host) != "" {
			errs.Addf(indexPath("ExternalHosts", i), `is %q; must be a host name, an IP address or "*"`, host)
		}
	}

	o.Boundary = o.Boundary.clone()
	if o.Boundary != nil {
		errs.AddErrors("Boundary.", o.Boundary.Validate())
	}

	o.IngressListeners = slices.Clone(o.IngressListeners)
	for i := range o.IngressListeners {
		l := &o.IngressListeners[i]
		l.TLS = cloneServerTLS(l.TLS)
		if l.Protocol != "" && l.Protocol != gateway.HTTP && l.Protocol != gateway.HTTPS {
			errs.Add(indexPath("IngressListeners", i)+".Protocol", "must be HTTP or HTTPS")
		}
		if l.Protocol == gateway.HTTPS && l.TLS == nil {
			l.TLS = &gateway.ServerTLS{}
		}
		l.Name = cmp.Or(l.Name, kindIngress+"/"+l.Addr+"/"+l.Host)
	}

	_, err := gateway.NewRoutes(gateway.Spec{Listeners: o.IngressListeners})
	errs.AddErrors("Ingress", err) // its paths begin with "Listeners"
	return o, errs.Err()
}
