package routespec

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

type GatewayClass struct {
	ControllerName string               `json:"controllerName"`
	Description    string               `json:"description"`
	ParametersRef  *NamespacedReference `json:"parametersRef"`
}

func (s *GatewayClass) validate(f Field) {
	f.Child("controllerName").Check(CheckPrefixedName(s.ControllerName))
	f.Child("description").Check(checkLength(s.Description, 0, 64))
	validateOptional(f, "parametersRef", s.ParametersRef)
}

type Gateway struct {
	GatewayClassName ObjectName      `json:"gatewayClassName"`
	Listeners        []Listener      `json:"listeners"`
	Addresses        []Address       `json:"addresses"`
	Infrastructure   *Infrastructure `json:"infrastructure"`
	DefaultScope     NonEmpty        `json:"defaultScope"`
	AllowedListeners struct {
		Namespaces NamespaceFilter `json:"namespaces"`
	} `json:"allowedListeners"`
	TLS struct {
		Frontend *FrontendTLS `json:"frontend"`
		Backend  struct {
			ClientCertificateRef *SecretReference `json:"clientCertificateRef"`
		} `json:"backend"`
	} `json:"tls"`
}

func (s *Gateway) validate(f Field) {
	f.Require("gatewayClassName", s.GatewayClassName != "")
	validateListeners(f.Child("listeners"), s.Listeners)
	validateList(f.Child("addresses"), s.Addresses, 0, 16)

	requireDistinct(f.Child("addresses"), s.Addresses, "value", func(a Address) string {
		if a.Type != AddressIP && a.Type != AddressHostname {
			return ""
		}
		return a.Value
	})

	validateOptional(f, "infrastructure", s.Infrastructure)
	defaultEnum(f.Child("defaultScope"), &s.DefaultScope, "None", "All")
	defaultEnum(f.Child("allowedListeners.namespaces.from"), &s.AllowedListeners.Namespaces.From, "None", "Same",
		"Selector", "All")
	validateOptional(f, "tls.frontend", s.TLS.Frontend)
	validateOptional(f, "tls.backend.clientCertificateRef", s.TLS.Backend.ClientCertificateRef)
}

const (
	AddressIP       = "IPAddress"
	AddressHostname = "Hostname"
)

type Address struct {
	Type  NonEmpty `json:"type"`
	Value string   `json:"value"`
}

func (a *Address) validate(f Field) {
	a.Type = cmp.Or(a.Type, AddressIP)
	switch {
	case a.Type != AddressIP && a.Type != AddressHostname && a.Type != "NamedAddress" &&
		CheckPrefixedName(string(a.Type)) != "":
		f.Child("type").Refuse("is %q; must be IPAddress, Hostname, NamedAddress, or a name with a domain prefix",
			a.Type)
	case a.Value == "":
	case a.Type == AddressIP:
		if ip, err := netip.ParseAddr(a.Value); err != nil || ip.Zone() != "" {
			f.Child("value").Refuse("is %q; must be an IP address such as 10.9.8.7 or 2001:db8::1", a.Value)
		}
	case a.Type == AddressHostname:
		f.Child("value").Check(CheckHostname(a.Value))
	default:
		f.Child("value").Check(checkLength(a.Value, 0, 253))
	}
}

type Infrastructure struct {
	Labels        map[string]string `json:"labels"`
	Annotations   map[string]string `json:"annotations"`
	ParametersRef *Reference        `json:"parametersRef"`
}

func (s *Infrastructure) validate(f Field) {
	f.Child("labels").checkCount(len(s.Labels), 0, 8)
	ValidateLabels(f.Child("labels"), s.Labels)
	validateOptions(f.Child("annotations"), s.Annotations)
	for _, key := range slices.Sorted(maps.Keys(s.Annotations)) {
		f.Child("annotations").Child(key).Check(manifest.LabelKey(key))
	}
	validateOptional(f, "parametersRef", s.ParametersRef)
}

// NamespaceFilter says from which namespaces routes or ListenerSets may attach.
type NamespaceFilter struct {
	From     NonEmpty               `json:"from"`
	Selector *clusterparts.Selector `json:"selector"`
}

type FrontendTLS struct {
	Default *FrontendConfig `json:"default"`
	PerPort []PortTLS       `json:"perPort"`
}

func (s *FrontendTLS) validate(f Field) {
	f.Require("default", s.Default != nil)
	validateOptional(f, "default", s.Default)
	validateList(f.Child("perPort"), s.PerPort, 0, 64)
	requireDistinct(f.Child("perPort"), s.PerPort, "port", func(p PortTLS) Port { return p.Port })
}

type PortTLS struct {
	Port Port            `json:"port"`
	TLS  *FrontendConfig `json:"tls"`
}

func (s *PortTLS) validate(f Field) {
	f.Require("port", s.Port != 0)
	f.Require("tls", s.TLS != nil)
	validateOptional(f, "tls", s.TLS)
}

type FrontendConfig struct {
	Validation *ClientValidation `json:"validation"`
}

func (s *FrontendConfig) validate(f Field) { validateOptional(f, "validation", s.Validation) }

const AllowInsecureFallback = "AllowInsecureFallback"

type ClientValidation struct {
	CACertificateRefs []NamespacedReference `json:"caCertificateRefs"`
	Mode              NonEmpty              `json:"mode"`
}

func (s *ClientValidation) validate(f Field) {
	validateList(f.Child("caCertificateRefs"), s.CACertificateRefs, 1, 16)
	defaultEnum(f.Child("mode"), &s.Mode, "AllowValidOnly", AllowInsecureFallback)
}

type ListenerSet struct {
	ParentRef GatewayReference `json:"parentRef"`
	Listeners []Listener       `json:"listeners"`
}

func (s *ListenerSet) validate(f Field) {
	s.ParentRef.validate(f.Child("parentRef"))
	validateListeners(f.Child("listeners"), s.Listeners)
}

const (
	ProtocolHTTP  = "HTTP"
	ProtocolHTTPS = "HTTPS"
	ProtocolTLS   = "TLS"
	ProtocolTCP   = "TCP"
	ProtocolUDP   = "UDP"

	ModeTerminate   = "Terminate"
	ModePassthrough = "Passthrough"
)

type Listener struct {
	Name          SectionName  `json:"name"`
	Hostname      Hostname     `json:"hostname"`
	Port          Port         `json:"port"`
	Protocol      string       `json:"protocol"`
	TLS           *ListenerTLS `json:"tls"`
	AllowedRoutes struct {
		Namespaces NamespaceFilter `json:"namespaces"`
		Kinds      []AllowedKind   `json:"kinds"`
	} `json:"allowedRoutes"`
	// Filters are not checked, because a listener that has one answers every request with an error.
	Filters struct {
		Requests []manifest.Unread `json:"requests"`
	} `json:"filters"`
}

func validateListeners(f Field, listeners []Listener) {
	validateList(f, listeners, 1, 64)
	requireDistinct(f, listeners, "name", func(l Listener) SectionName { return l.Name })
	requireDistinct(f, listeners, "port, protocol and hostname", func(l Listener) [3]any {
		return [3]any{l.Port, l.Protocol, l.Hostname}
	})
}

func (l *Listener) validate(f Field) {
	f.Require("name", l.Name != "")
	f.Require("port", l.Port != 0)
	if manifest.DNSLabel(strings.ToLower(l.Protocol)) != "" && CheckPrefixedName(l.Protocol) != "" {
		f.Child("protocol").Refuse("is %q; must be HTTP, HTTPS, TLS, TCP, UDP, or the name of an extension", l.Protocol)
	}

	validateOptional(f, "tls", l.TLS)
	isPortOnly := l.Protocol == ProtocolTCP || l.Protocol == ProtocolUDP
	switch {
	case l.TLS == nil:
		f.Require("tls", l.Protocol != ProtocolTLS)
	case isPortOnly || l.Protocol == ProtocolHTTP:
		f.Child("tls").Refuse("is not allowed for protocol %s", l.Protocol)
	case l.Protocol == ProtocolHTTPS && l.TLS.Mode == ModePassthrough:
		f.Child("tls.mode").Refuse("must be Terminate for protocol HTTPS")
	}

	if isPortOnly && l.Hostname != "" {
		f.Child("hostname").Refuse("is not allowed for protocol %s", l.Protocol)
	}

	defaultEnum(f.Child("allowedRoutes.namespaces.from"), &l.AllowedRoutes.Namespaces.From, "Same", "Selector", "All")
	validateList(f.Child("allowedRoutes.kinds"), l.AllowedRoutes.Kinds, 0, 8)
}

type ListenerTLS struct {
	Mode            NonEmpty          `json:"mode"`
	CertificateRefs []SecretReference `json:"certificateRefs"`
	Options         map[string]string `json:"options"`
}

func (s *ListenerTLS) validate(f Field) {
	defaultEnum(f.Child("mode"), &s.Mode, ModeTerminate, ModePassthrough)
	validateList(f.Child("certificateRefs"), s.CertificateRefs, 0, 64)
	validateOptions(f.Child("options"), s.Options)
	f.Require("certificateRefs", s.Mode != ModeTerminate || len(s.CertificateRefs)+len(s.Options) > 0)
}

type AllowedKind struct {
	Group *GroupName `json:"group"`
	Kind  KindName   `json:"kind"`
}

func (k *AllowedKind) validate(f Field) {
	defaultPointer(&k.Group, GatewayGroup)
	f.Require("kind", k.Kind != "")
}
