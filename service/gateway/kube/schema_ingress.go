package kube

import (
	"cmp"
	"math"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

type ingressClassSpec struct {
	Controller string `json:"controller"`
	Parameters *struct {
		Scope     string `json:"scope"`
		Namespace string `json:"namespace"`
		typedReference
	} `json:"parameters"`
}

func (s *ingressClassSpec) validate(f field) {
	f.child("controller").check(checkPrefixedName(s.Controller))
	if s.Parameters != nil {
		s.Parameters.validate(f.child("parameters"))
	}
}

type typedReference struct {
	APIGroup groupName  `json:"apiGroup"`
	Kind     nonEmpty   `json:"kind"`
	Name     objectName `json:"name"`
}

func (r *typedReference) validate(f field) {
	f.require("kind", r.Kind != "")
	f.require("name", r.Name != "")
}

type ingressSpec struct {
	IngressClassName sectionName     `json:"ingressClassName"` // a domain name, like a section's
	DefaultBackend   *ingressBackend `json:"defaultBackend"`
	TLS              []ingressTLS    `json:"tls"`
	Rules            []ingressRule   `json:"rules"`
}

func (s *ingressSpec) validate(f field) {
	if s.DefaultBackend == nil && len(s.Rules) == 0 {
		f.refuse("must have a defaultBackend or rules")
	}
	validateOptional(f, "defaultBackend", s.DefaultBackend)
	validateList(f.child("tls"), s.TLS, 0, math.MaxInt)
	validateList(f.child("rules"), s.Rules, 0, math.MaxInt)
}

type ingressTLS struct {
	Hosts      []hostname `json:"hosts"`
	SecretName string     `json:"secretName"`
}

func (s *ingressTLS) validate(f field) {
	requireElements(f.child("hosts"), s.Hosts, 0, math.MaxInt)
	if s.SecretName != "" {
		f.child("secretName").check(manifest.DNSSubdomain(s.SecretName))
	}
}

type ingressRule struct {
	Host string `json:"host"`
	HTTP *struct {
		Paths []ingressPath `json:"paths"`
	} `json:"http"`
}

func (r *ingressRule) validate(f field) {
	if r.Host != "" {
		f.child("host").check(cmp.Or(checkNotIP(r.Host), checkHostname(r.Host)))
	}
	if r.HTTP != nil {
		validateList(f.child("http.paths"), r.HTTP.Paths, 1, math.MaxInt)
	}
}

const (
	pathPrefix                 = "Prefix"
	pathImplementationSpecific = "ImplementationSpecific"
)

type ingressPath struct {
	Path     string         `json:"path"`
	PathType string         `json:"pathType"`
	Backend  ingressBackend `json:"backend"`
}

func (p *ingressPath) validate(f field) {
	requireOneOf(f.child("pathType"), p.PathType, matchExact, pathPrefix, pathImplementationSpecific)
	if p.PathType == pathImplementationSpecific {
		p.Path = cmp.Or(p.Path, "/")
	}

	// Whether a path is a pattern depends on the other Ingresses of its host, so the translation checks the rest.
	mayBePattern := p.PathType == pathImplementationSpecific ||
		p.PathType == pathPrefix && strings.ContainsAny(p.Path, patternMarks)
	if !mayBePattern || !strings.HasPrefix(p.Path, "/") {
		f.child("path").check(checkPath(p.Path))
	}

	p.Backend.validate(f.child("backend"))
}

type ingressBackend struct {
	Resource *typedReference `json:"resource"`
	Service  *ingressService `json:"service"`
}

func (b *ingressBackend) validate(f field) {
	if (b.Resource == nil) == (b.Service == nil) {
		f.refuse("must have either service or resource")
	}
	validateOptional(f, "resource", b.Resource)
	validateOptional(f, "service", b.Service)
}

type ingressService struct {
	Name string `json:"name"`
	Port struct {
		Name   string `json:"name"`
		Number int32  `json:"number"`
	} `json:"port"`
}

func (s *ingressService) validate(f field) {
	f.child("name").check(manifest.DNSLabel(s.Name))
	switch {
	case (s.Port.Name == "") == (s.Port.Number == 0):
		f.child("port").refuse("must have either name or number")
	case s.Port.Name != "":
		f.child("port.name").check(manifest.PortName(s.Port.Name))
	default:
		f.child("port.number").checkRange(s.Port.Number, 1, math.MaxUint16)
	}
}
