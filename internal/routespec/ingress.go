package routespec

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

type IngressClass struct {
	Controller string `json:"controller"`
	Parameters *struct {
		Scope     string `json:"scope"`
		Namespace string `json:"namespace"`
		TypedReference
	} `json:"parameters"`
}

func (s *IngressClass) validate(f Field) {
	f.Child("controller").Check(CheckPrefixedName(s.Controller))
	if s.Parameters != nil {
		s.Parameters.validate(f.Child("parameters"))
	}
}

type TypedReference struct {
	APIGroup GroupName  `json:"apiGroup"`
	Kind     NonEmpty   `json:"kind"`
	Name     ObjectName `json:"name"`
}

func (r *TypedReference) validate(f Field) {
	f.Require("kind", r.Kind != "")
	f.Require("name", r.Name != "")
}

type Ingress struct {
	IngressClassName SectionName     `json:"ingressClassName"` // a domain name, like a section's
	DefaultBackend   *IngressBackend `json:"defaultBackend"`
	TLS              []IngressTLS    `json:"tls"`
	Rules            []ingressRule   `json:"rules"`
}

func (s *Ingress) validate(f Field) {
	if s.DefaultBackend == nil && len(s.Rules) == 0 {
		f.Refuse("must have a defaultBackend or rules")
	}
	validateOptional(f, "defaultBackend", s.DefaultBackend)
	validateList(f.Child("tls"), s.TLS, 0, math.MaxInt)
	validateList(f.Child("rules"), s.Rules, 0, math.MaxInt)
}

type IngressTLS struct {
	Hosts      []Hostname `json:"hosts"`
	SecretName string     `json:"secretName"`
}

func (s *IngressTLS) validate(f Field) {
	requireElements(f.Child("hosts"), s.Hosts, 0, math.MaxInt)
	if s.SecretName != "" {
		f.Child("secretName").Check(manifest.DNSSubdomain(s.SecretName))
	}
}

type ingressRule struct {
	Host string `json:"host"`
	HTTP *struct {
		Paths []IngressPath `json:"paths"`
	} `json:"http"`
}

func (r *ingressRule) validate(f Field) {
	if r.Host != "" {
		f.Child("host").Check(CheckRuleHost(r.Host))
	}
	if r.HTTP != nil {
		validateList(f.Child("http.paths"), r.HTTP.Paths, 1, math.MaxInt)
	}
}

// CheckRuleHost checks the host of an Ingress's rule.
func CheckRuleHost(host string) string {
	if reason := CheckNotIP(host); reason != "" {
		return reason
	}
	return CheckHostname(host)
}

// The types of an Ingress's path, besides MatchExact.
const (
	PathPrefix                 = "Prefix"
	PathImplementationSpecific = "ImplementationSpecific"
)

type IngressPath struct {
	Path     string         `json:"path"`
	PathType string         `json:"pathType"`
	Backend  IngressBackend `json:"backend"`
}

func (p *IngressPath) validate(f Field) {
	RequireOneOf(f.Child("pathType"), p.PathType, MatchExact, PathPrefix, PathImplementationSpecific)
	if p.PathType == PathImplementationSpecific {
		p.Path = cmp.Or(p.Path, "/")
	}

	// Whether a path is a pattern depends on the other Ingresses of its host, so the translation checks the rest.
	mayBePattern := p.PathType == PathImplementationSpecific ||
		p.PathType == PathPrefix && strings.ContainsAny(p.Path, PatternMarks)
	if !mayBePattern || !strings.HasPrefix(p.Path, "/") {
		f.Child("path").Check(CheckPath(p.Path, f.dataplane))
	}

	p.Backend.validate(f.Child("backend"))
}

type IngressBackend struct {
	Resource *TypedReference `json:"resource"`
	Service  *IngressService `json:"service"`
}

func (b *IngressBackend) validate(f Field) {
	if (b.Resource == nil) == (b.Service == nil) {
		f.Refuse("must have either service or resource")
	}
	validateOptional(f, "resource", b.Resource)
	validateOptional(f, "service", b.Service)
}

type IngressService struct {
	Name string `json:"name"`
	Port struct {
		Name   string `json:"name"`
		Number int32  `json:"number"`
	} `json:"port"`
}

func (s *IngressService) validate(f Field) {
	f.Child("name").Check(manifest.DNSLabel(s.Name))
	switch {
	case (s.Port.Name == "") == (s.Port.Number == 0):
		f.Child("port").Refuse("must have either name or number")
	case s.Port.Name != "":
		f.Child("port.name").Check(manifest.PortName(s.Port.Name))
	default:
		f.Child("port.number").checkRange(s.Port.Number, 1, math.MaxUint16)
	}
}

// NamedHosts returns the hosts of the rules, sorted and without duplicates.
func (s *Ingress) NamedHosts() (hosts []string) {
	for _, rule := range s.Rules {
		if rule.Host != "" {
			hosts = append(hosts, rule.Host)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// ServedHosts returns the named hosts, and also "" if the Ingress takes requests for any host.
func (s *Ingress) ServedHosts() []string {
	hosts := s.NamedHosts()
	if len(hosts) == 0 || slices.ContainsFunc(s.Rules, func(r ingressRule) bool { return r.Host == "" }) {
		return append(hosts, "")
	}
	return hosts
}

// PatternMarks are the characters that show that a path is meant as a pattern.
const PatternMarks = `*([|^$\`
