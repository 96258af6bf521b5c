package state

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// These are the names and types of the fields that package service/gateway/kube reads. That package has the rules for
// their values, and would link the whole gateway into each node and client. Change the two together.

type routeKind struct {
	group    string
	versions []string // the preferred one first
	global   bool
	isPolicy bool
	newSpec  func() any
}

func (k routeKind) apiVersions() (all []string) {
	for _, v := range k.versions {
		all = append(all, k.group+"/"+v)
	}
	return all
}

func newSpec[T any]() any { return new(T) }

const ingressGroup, gatewayGroup = "networking.k8s.io", "gateway.networking.k8s.io"

var routeKinds = map[string]routeKind{
	"Ingress":          {group: ingressGroup, versions: []string{"v1"}, newSpec: newSpec[ingressFields]},
	"IngressClass":     {group: ingressGroup, versions: []string{"v1"}, newSpec: newSpec[ingressClassFields], global: true},
	"GatewayClass":     {group: gatewayGroup, versions: []string{"v1", "v1beta1"}, newSpec: newSpec[gatewayClassFields], global: true},
	"Gateway":          {group: gatewayGroup, versions: []string{"v1", "v1beta1"}, newSpec: newSpec[gatewayFields]},
	"ListenerSet":      {group: gatewayGroup, versions: []string{"v1"}, newSpec: newSpec[listenerSetFields]},
	"HTTPRoute":        {group: gatewayGroup, versions: []string{"v1", "v1beta1"}, newSpec: newSpec[httpRouteFields]},
	"GRPCRoute":        {group: gatewayGroup, versions: []string{"v1"}, newSpec: newSpec[grpcRouteFields]},
	"TLSRoute":         {group: gatewayGroup, versions: []string{"v1", "v1alpha3", "v1alpha2"}, newSpec: newSpec[tlsRouteFields]},
	"TCPRoute":         {group: gatewayGroup, versions: []string{"v1", "v1alpha2"}, newSpec: newSpec[streamRouteFields]},
	"UDPRoute":         {group: gatewayGroup, versions: []string{"v1", "v1alpha2"}, newSpec: newSpec[streamRouteFields]},
	"ReferenceGrant":   {group: gatewayGroup, versions: []string{"v1", "v1beta1"}, newSpec: newSpec[referenceGrantFields]},
	"BackendTLSPolicy": {group: gatewayGroup, versions: []string{"v1", "v1alpha3"}, newSpec: newSpec[backendTLSPolicyFields], isPolicy: true},
}

type ingressClassFields struct {
	Controller string `json:"controller"`
	Parameters struct {
		Scope     string `json:"scope"`
		Namespace string `json:"namespace"`
		typedRefFields
	} `json:"parameters"`
}

type typedRefFields struct {
	APIGroup string `json:"apiGroup"`
	Kind     string `json:"kind"`
	Name     string `json:"name"`
}

type ingressFields struct {
	IngressClassName string                `json:"ingressClassName"`
	DefaultBackend   *ingressBackendFields `json:"defaultBackend"`
	TLS              []struct {
		Hosts      []string `json:"hosts"`
		SecretName string   `json:"secretName"`
	} `json:"tls"`
	Rules []struct {
		Host string `json:"host"`
		HTTP struct {
			Paths []struct {
				Path     string               `json:"path"`
				PathType string               `json:"pathType"`
				Backend  ingressBackendFields `json:"backend"`
			} `json:"paths"`
		} `json:"http"`
	} `json:"rules"`
}

// check finds the usual mistakes, so that they do not replace an Ingress that works.
func (s *ingressFields) check(faults *manifest.Faults) {
	checkHost := func(path, host string) {
		if _, err := netip.ParseAddr(host); err == nil {
			faults.Add(path, "must be a name, not an IP address")
		} else {
			faults.Check(path, manifest.DNSSubdomain(strings.TrimPrefix(host, "*.")))
		}
	}

	if s.DefaultBackend != nil {
		s.DefaultBackend.check(faults, "defaultBackend")
	} else if len(s.Rules) == 0 {
		faults.Add("", "must have a defaultBackend or rules")
	}

	for i, entry := range s.TLS {
		for j, host := range entry.Hosts {
			faults.Check(fmt.Sprintf("tls[%d].hosts[%d]", i, j), manifest.DNSSubdomain(strings.TrimPrefix(host, "*.")))
		}
		faults.Check(fmt.Sprintf("tls[%d].secretName", i), manifest.DNSSubdomain(cmp.Or(entry.SecretName, "default")))
	}

	for i, rule := range s.Rules {
		if rule.Host != "" {
			checkHost(fmt.Sprintf("rules[%d].host", i), rule.Host)
		}

		for j, p := range rule.HTTP.Paths {
			at := fmt.Sprintf("rules[%d].http.paths[%d].", i, j)
			isFree := p.PathType == "ImplementationSpecific"
			if !isFree && p.PathType != "Exact" && p.PathType != "Prefix" {
				faults.Addf(at+"pathType", "is %q; must be one of Exact, Prefix, ImplementationSpecific", p.PathType)
			}
			if !strings.HasPrefix(p.Path, "/") && (p.Path != "" || !isFree) {
				faults.Add(at+"path", `must begin with "/"`)
			}
			p.Backend.check(faults, at+"backend")
		}
	}
}

type ingressBackendFields struct {
	Resource *typedRefFields `json:"resource"`
	Service  *struct {
		Name string `json:"name"`
		Port struct {
			Name   string `json:"name"`
			Number uint16 `json:"number"`
		} `json:"port"`
	} `json:"service"`
}

func (b *ingressBackendFields) check(faults *manifest.Faults, path string) {
	if (b.Resource == nil) == (b.Service == nil) {
		faults.Add(path, "must have either service or resource")
	} else if s := b.Service; s != nil {
		faults.Check(path+".service.name", manifest.DNSLabel(s.Name))
		if (s.Port.Name == "") == (s.Port.Number == 0) {
			faults.Add(path+".service.port", "must have either name or number")
		}
	}
}

type localRefFields struct {
	Group string `json:"group"`
	Kind  string `json:"kind"`
	Name  string `json:"name"`
}

type refFields struct {
	Namespace string `json:"namespace"`
	localRefFields
}

type serviceRefFields struct {
	Port uint16 `json:"port"`
	refFields
}

type backendRefFields struct {
	Weight int32 `json:"weight"`
	serviceRefFields
}

type gatewayClassFields struct {
	ControllerName string    `json:"controllerName"`
	Description    string    `json:"description"`
	ParametersRef  refFields `json:"parametersRef"`
}

type gatewayFields struct {
	GatewayClassName string             `json:"gatewayClassName"`
	Listeners        []listenerFields   `json:"listeners"`
	Addresses        []typedValueFields `json:"addresses"`
	Infrastructure   struct {
		Labels        map[string]string `json:"labels"`
		Annotations   map[string]string `json:"annotations"`
		ParametersRef localRefFields    `json:"parametersRef"`
	} `json:"infrastructure"`
	DefaultScope     string `json:"defaultScope"`
	AllowedListeners struct {
		Namespaces namespacesFields `json:"namespaces"`
	} `json:"allowedListeners"`
	TLS struct {
		Frontend struct {
			Default frontendFields `json:"default"`
			PerPort []struct {
				Port uint16         `json:"port"`
				TLS  frontendFields `json:"tls"`
			} `json:"perPort"`
		} `json:"frontend"`
		Backend struct {
			ClientCertificateRef refFields `json:"clientCertificateRef"`
		} `json:"backend"`
	} `json:"tls"`
}

type typedValueFields struct {
	Type  string `json:"type"`
	Value string `json:"value"`
}

type namespacesFields struct {
	From     string                 `json:"from"`
	Selector *clusterparts.Selector `json:"selector"`
}

type frontendFields struct {
	Validation struct {
		CACertificateRefs []refFields `json:"caCertificateRefs"`
		Mode              string      `json:"mode"`
	} `json:"validation"`
}

type listenerSetFields struct {
	ParentRef refFields        `json:"parentRef"`
	Listeners []listenerFields `json:"listeners"`
}

type listenerFields struct {
	Name     string `json:"name"`
	Hostname string `json:"hostname"`
	Port     uint16 `json:"port"`
	Protocol string `json:"protocol"`
	TLS      struct {
		Mode            string            `json:"mode"`
		CertificateRefs []refFields       `json:"certificateRefs"`
		Options         map[string]string `json:"options"`
	} `json:"tls"`
	AllowedRoutes struct {
		Namespaces namespacesFields  `json:"namespaces"`
		Kinds      []groupKindFields `json:"kinds"`
	} `json:"allowedRoutes"`
}

type groupKindFields struct {
	Group string `json:"group"`
	Kind  string `json:"kind"`
}

type parentsFields struct {
	ParentRefs []struct {
		SectionName string `json:"sectionName"`
		serviceRefFields
	} `json:"parentRefs"`
	UseDefaultGateways string `json:"useDefaultGateways"`
}

type httpRouteFields struct {
	Hostnames []string `json:"hostnames"`
	Rules     []struct {
		Matches []struct {
			Path        typedValueFields   `json:"path"`
			Headers     []valueMatchFields `json:"headers"`
			QueryParams []valueMatchFields `json:"queryParams"`
			Method      string             `json:"method"`
		} `json:"matches"`
		Timeouts struct {
			Request        string `json:"request"`
			BackendRequest string `json:"backendRequest"`
		} `json:"timeouts"`
		Retry struct {
			Codes    []int32 `json:"codes"`
			Attempts int32   `json:"attempts"`
			Backoff  string  `json:"backoff"`
		} `json:"retry"`
		ruleFields
	} `json:"rules"`
	parentsFields
}

type grpcRouteFields struct {
	Hostnames []string `json:"hostnames"`
	Rules     []struct {
		Matches []struct {
			Method struct {
				Type    string `json:"type"`
				Service string `json:"service"`
				Method  string `json:"method"`
			} `json:"method"`
			Headers []valueMatchFields `json:"headers"`
		} `json:"matches"`
		ruleFields
	} `json:"rules"`
	parentsFields
}

type valueMatchFields struct {
	Name string `json:"name"`
	typedValueFields
}

type ruleFields struct {
	Name        string         `json:"name"`
	Filters     []filterFields `json:"filters"`
	BackendRefs []struct {
		Filters []filterFields `json:"filters"`
		backendRefFields
	} `json:"backendRefs"`
	SessionPersistence struct {
		SessionName     string `json:"sessionName"`
		AbsoluteTimeout string `json:"absoluteTimeout"`
		Type            string `json:"type"`
		CookieConfig    struct {
			LifetimeType string `json:"lifetimeType"`
		} `json:"cookieConfig"`
	} `json:"sessionPersistence"`
}

type filterFields struct {
	Type                   string               `json:"type"`
	RequestHeaderModifier  headerModifierFields `json:"requestHeaderModifier"`
	ResponseHeaderModifier headerModifierFields `json:"responseHeaderModifier"`
	RequestMirror          struct {
		BackendRef serviceRefFields `json:"backendRef"`
		Percent    int32            `json:"percent"`
		Fraction   struct {
			Numerator   int32 `json:"numerator"`
			Denominator int32 `json:"denominator"`
		} `json:"fraction"`
	} `json:"requestMirror"`
	RequestRedirect struct {
		Scheme     string `json:"scheme"`
		Port       uint16 `json:"port"`
		StatusCode int32  `json:"statusCode"`
		rewriteFields
	} `json:"requestRedirect"`
	URLRewrite rewriteFields `json:"urlRewrite"`
	CORS       struct {
		AllowOrigins     []string `json:"allowOrigins"`
		AllowMethods     []string `json:"allowMethods"`
		AllowHeaders     []string `json:"allowHeaders"`
		ExposeHeaders    []string `json:"exposeHeaders"`
		AllowCredentials bool     `json:"allowCredentials"`
		MaxAge           int32    `json:"maxAge"`
	} `json:"cors"`
	ExternalAuth struct {
		Protocol    string           `json:"protocol"`
		BackendRef  serviceRefFields `json:"backendRef"`
		GRPC        manifest.Unread  `json:"grpc"`
		HTTP        manifest.Unread  `json:"http"`
		ForwardBody manifest.Unread  `json:"forwardBody"`
	} `json:"externalAuth"`
	ExtensionRef localRefFields `json:"extensionRef"`
}

type headerModifierFields struct {
	Set    []headerFields `json:"set"`
	Add    []headerFields `json:"add"`
	Remove []string       `json:"remove"`
}

type headerFields struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

type rewriteFields struct {
	Hostname string `json:"hostname"`
	Path     struct {
		Type               string `json:"type"`
		ReplaceFullPath    string `json:"replaceFullPath"`
		ReplacePrefixMatch string `json:"replacePrefixMatch"`
	} `json:"path"`
}

type streamRouteFields struct {
	Rules []struct {
		Name        string             `json:"name"`
		BackendRefs []backendRefFields `json:"backendRefs"`
	} `json:"rules"`
	parentsFields
}

type tlsRouteFields struct {
	Hostnames []string `json:"hostnames"`
	streamRouteFields
}

type referenceGrantFields struct {
	From []struct {
		Namespace string `json:"namespace"`
		groupKindFields
	} `json:"from"`
	To []localRefFields `json:"to"`
}

type backendTLSPolicyFields struct {
	TargetRefs []struct {
		SectionName string `json:"sectionName"`
		localRefFields
	} `json:"targetRefs"`
	Validation struct {
		CACertificateRefs       []localRefFields `json:"caCertificateRefs"`
		WellKnownCACertificates string           `json:"wellKnownCACertificates"`
		Hostname                string           `json:"hostname"`
		SubjectAltNames         []struct {
			Type     string `json:"type"`
			Hostname string `json:"hostname"`
			URI      string `json:"uri"`
		} `json:"subjectAltNames"`
	} `json:"validation"`
	Options map[string]string `json:"options"`
}
