package kube

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

type gatewayClassSpec struct {
	ControllerName string               `json:"controllerName"`
	Description    string               `json:"description"`
	ParametersRef  *namespacedReference `json:"parametersRef"`
}

func (s *gatewayClassSpec) validate(f field) {
	f.child("controllerName").check(checkPrefixedName(s.ControllerName))
	f.child("description").check(checkLength(s.Description, 0, 64))
	validateOptional(f, "parametersRef", s.ParametersRef)
}

type gatewaySpec struct {
	GatewayClassName objectName      `json:"gatewayClassName"`
	Listeners        []listenerSpec  `json:"listeners"`
	Addresses        []addressSpec   `json:"addresses"`
	Infrastructure   *infrastructure `json:"infrastructure"`
	DefaultScope     nonEmpty        `json:"defaultScope"`
	AllowedListeners struct {
		Namespaces namespaceFilter `json:"namespaces"`
	} `json:"allowedListeners"`
	TLS struct {
		Frontend *frontendTLS `json:"frontend"`
		Backend  struct {
			ClientCertificateRef *secretReference `json:"clientCertificateRef"`
		} `json:"backend"`
	} `json:"tls"`
}

func (s *gatewaySpec) validate(f field) {
	f.require("gatewayClassName", s.GatewayClassName != "")
	validateListeners(f.child("listeners"), s.Listeners)
	validateList(f.child("addresses"), s.Addresses, 0, 16)

	requireDistinct(f.child("addresses"), s.Addresses, "value", func(a addressSpec) string {
		if a.Type != addressIP && a.Type != addressHostname {
			return ""
		}
		return a.Value
	})

	validateOptional(f, "infrastructure", s.Infrastructure)
	defaultEnum(f.child("defaultScope"), &s.DefaultScope, "None", "All")
	defaultEnum(f.child("allowedListeners.namespaces.from"), &s.AllowedListeners.Namespaces.From, "None", "Same",
		"Selector", "All")
	validateOptional(f, "tls.frontend", s.TLS.Frontend)
	validateOptional(f, "tls.backend.clientCertificateRef", s.TLS.Backend.ClientCertificateRef)
}

const (
	addressIP       = "IPAddress"
	addressHostname = "Hostname"
)

type addressSpec struct {
	Type  nonEmpty `json:"type"`
	Value string   `json:"value"`
}

func (a *addressSpec) validate(f field) {
	a.Type = cmp.Or(a.Type, addressIP)
	switch {
	case a.Type != addressIP && a.Type != addressHostname && a.Type != "NamedAddress" &&
		checkPrefixedName(string(a.Type)) != "":
		f.child("type").refuse("is %q; must be IPAddress, Hostname, NamedAddress, or a name with a domain prefix",
			a.Type)
	case a.Value == "":
	case a.Type == addressIP:
		if ip, err := netip.ParseAddr(a.Value); err != nil || ip.Zone() != "" {
			f.child("value").refuse("is %q; must be an IP address such as 10.9.8.7 or 2001:db8::1", a.Value)
		}
	case a.Type == addressHostname:
		f.child("value").check(checkHostname(a.Value))
	default:
		f.child("value").check(checkLength(a.Value, 0, 253))
	}
}

type infrastructure struct {
	Labels        map[string]string `json:"labels"`
	Annotations   map[string]string `json:"annotations"`
	ParametersRef *reference        `json:"parametersRef"`
}

func (s *infrastructure) validate(f field) {
	f.child("labels").checkCount(len(s.Labels), 0, 8)
	validateLabels(f.child("labels"), s.Labels)
	validateOptions(f.child("annotations"), s.Annotations)
	for _, key := range slices.Sorted(maps.Keys(s.Annotations)) {
		f.child("annotations").child(key).check(manifest.LabelKey(key))
	}
	validateOptional(f, "parametersRef", s.ParametersRef)
}

// namespaceFilter says from which namespaces routes or ListenerSets may attach.
type namespaceFilter struct {
	From     nonEmpty               `json:"from"`
	Selector *clusterparts.Selector `json:"selector"`
}

type frontendTLS struct {
	Default *frontendConfig `json:"default"`
	PerPort []portTLS       `json:"perPort"`
}

func (s *frontendTLS) validate(f field) {
	f.require("default", s.Default != nil)
	validateOptional(f, "default", s.Default)
	validateList(f.child("perPort"), s.PerPort, 0, 64)
	requireDistinct(f.child("perPort"), s.PerPort, "port", func(p portTLS) portNumber { return p.Port })
}

type portTLS struct {
	Port portNumber      `json:"port"`
	TLS  *frontendConfig `json:"tls"`
}

func (s *portTLS) validate(f field) {
	f.require("port", s.Port != 0)
	f.require("tls", s.TLS != nil)
	validateOptional(f, "tls", s.TLS)
}

type frontendConfig struct {
	Validation *clientValidation `json:"validation"`
}

func (s *frontendConfig) validate(f field) { validateOptional(f, "validation", s.Validation) }

const allowInsecureFallback = "AllowInsecureFallback"

type clientValidation struct {
	CACertificateRefs []namespacedReference `json:"caCertificateRefs"`
	Mode              nonEmpty              `json:"mode"`
}

func (s *clientValidation) validate(f field) {
	validateList(f.child("caCertificateRefs"), s.CACertificateRefs, 1, 16)
	defaultEnum(f.child("mode"), &s.Mode, "AllowValidOnly", allowInsecureFallback)
}

type listenerSetSpec struct {
	ParentRef gatewayReference `json:"parentRef"`
	Listeners []listenerSpec   `json:"listeners"`
}

func (s *listenerSetSpec) validate(f field) {
	s.ParentRef.validate(f.child("parentRef"))
	validateListeners(f.child("listeners"), s.Listeners)
}

const (
	protocolHTTP  = "HTTP"
	protocolHTTPS = "HTTPS"
	protocolTLS   = "TLS"
	protocolTCP   = "TCP"
	protocolUDP   = "UDP"

	modeTerminate   = "Terminate"
	modePassthrough = "Passthrough"
)

type listenerSpec struct {
	Name          sectionName  `json:"name"`
	Hostname      hostname     `json:"hostname"`
	Port          portNumber   `json:"port"`
	Protocol      string       `json:"protocol"`
	TLS           *listenerTLS `json:"tls"`
	AllowedRoutes struct {
		Namespaces namespaceFilter `json:"namespaces"`
		Kinds      []allowedKind   `json:"kinds"`
	} `json:"allowedRoutes"`
}

func validateListeners(f field, listeners []listenerSpec) {
	validateList(f, listeners, 1, 64)
	requireDistinct(f, listeners, "name", func(l listenerSpec) sectionName { return l.Name })
	requireDistinct(f, listeners, "port, protocol and hostname", func(l listenerSpec) [3]any {
		return [3]any{l.Port, l.Protocol, l.Hostname}
	})
}

func (l *listenerSpec) validate(f field) {
	f.require("name", l.Name != "")
	f.require("port", l.Port != 0)
	if manifest.DNSLabel(strings.ToLower(l.Protocol)) != "" && checkPrefixedName(l.Protocol) != "" {
		f.child("protocol").refuse("is %q; must be HTTP, HTTPS, TLS, TCP, UDP, or the name of an extension", l.Protocol)
	}

	validateOptional(f, "tls", l.TLS)
	isPortOnly := l.Protocol == protocolTCP || l.Protocol == protocolUDP
	switch {
	case l.TLS == nil:
		f.require("tls", l.Protocol != protocolTLS)
	case isPortOnly || l.Protocol == protocolHTTP:
		f.child("tls").refuse("is not allowed for protocol %s", l.Protocol)
	case l.Protocol == protocolHTTPS && l.TLS.Mode == modePassthrough:
		f.child("tls.mode").refuse("must be Terminate for protocol HTTPS")
	}

	if isPortOnly && l.Hostname != "" {
		f.child("hostname").refuse("is not allowed for protocol %s", l.Protocol)
	}

	defaultEnum(f.child("allowedRoutes.namespaces.from"), &l.AllowedRoutes.Namespaces.From, "Same", "Selector", "All")
	validateList(f.child("allowedRoutes.kinds"), l.AllowedRoutes.Kinds, 0, 8)
}

type listenerTLS struct {
	Mode            nonEmpty          `json:"mode"`
	CertificateRefs []secretReference `json:"certificateRefs"`
	Options         map[string]string `json:"options"`
}

func (s *listenerTLS) validate(f field) {
	defaultEnum(f.child("mode"), &s.Mode, modeTerminate, modePassthrough)
	validateList(f.child("certificateRefs"), s.CertificateRefs, 0, 64)
	validateOptions(f.child("options"), s.Options)
	f.require("certificateRefs", s.Mode != modeTerminate || len(s.CertificateRefs)+len(s.Options) > 0)
}

type allowedKind struct {
	Group *groupName `json:"group"`
	Kind  kindName   `json:"kind"`
}

func (k *allowedKind) validate(f field) {
	defaultPointer(&k.Group, gatewayGroup)
	f.require("kind", k.Kind != "")
}
