package routespec

import (
	"cmp"
	"regexp"
)

// GatewayGroup is the API group of the Gateway API.
const GatewayGroup = "gateway.networking.k8s.io"

// Reference is what every reference to another object has.
type Reference struct {
	Group *GroupName `json:"group"`
	Kind  KindName   `json:"kind"`
	Name  ObjectName `json:"name"`
}

// validate checks a reference without defaults.
func (r *Reference) validate(f Field) {
	f.Require("group", r.Group != nil)
	f.Require("kind", r.Kind != "")
	r.validateWithDefaults(f, "", "")
}

func (r *Reference) validateWithDefaults(f Field, group GroupName, kind KindName) {
	defaultPointer(&r.Group, group)
	r.Kind = cmp.Or(r.Kind, kind)
	f.Require("name", r.Name != "")
}

// RefersTo reports whether the reference, which must have its defaults, is to an object of the given kind.
func (r *Reference) RefersTo(group GroupName, kind KindName) bool {
	return *r.Group == group && r.Kind == kind
}

// QualifiedKind is the kind in messages.
func (r *Reference) QualifiedKind() string {
	if *r.Group == "" {
		return string(r.Kind)
	}
	return string(r.Kind) + "." + string(*r.Group)
}

// NamespacedReference may lead into another namespace.
type NamespacedReference struct {
	Namespace NamespaceName `json:"namespace"`
	Reference
}

type SecretReference struct{ NamespacedReference }

func (r *SecretReference) validate(f Field) { r.validateWithDefaults(f, "", "Secret") }

type GatewayReference struct{ NamespacedReference }

func (r *GatewayReference) validate(f Field) { r.validateWithDefaults(f, GatewayGroup, "Gateway") }

type ParentReference struct {
	SectionName SectionName `json:"sectionName"`
	Port        Port        `json:"port"`
	GatewayReference
}

// validateParents checks that references to the same parent differ, and all narrow it down in the same way.
func validateParents(f Field, parents []ParentReference) {
	validateList(f, parents, 0, 32)
	for i, p := range parents[:min(len(parents), 32)] {
		for j, q := range parents[:i] {
			switch {
			case !p.RefersTo(*q.Group, q.Kind) || p.Namespace != q.Namespace || p.Name != q.Name:
				continue
			case (p.SectionName == "") != (q.SectionName == "") || (p.Port == 0) != (q.Port == 0):
				f.element(i).
					Refuse("has the same parent as element %d, so both must give sectionName, or port, or both", j)
			case p.SectionName == q.SectionName && p.Port == q.Port:
				f.element(i).Refuse("has the same parent, sectionName and port as element %d", j)
			}
		}
	}
}

type ServiceReference struct {
	Port Port `json:"port"`
	NamespacedReference
}

func (r *ServiceReference) validate(f Field) {
	r.validateWithDefaults(f, "", "Service")
	f.Require("port", r.Port != 0 || !r.RefersTo("", "Service"))
}

type BackendReference struct {
	Weight *int32 `json:"weight"`
	ServiceReference
}

func (r *BackendReference) validate(f Field) {
	r.ServiceReference.validate(f)
	defaultPointer(&r.Weight, 1)
	f.Child("weight").checkRange(*r.Weight, 0, 1_000_000)
}

type ReferenceGrant struct {
	From []GrantSource `json:"from"`
	To   []GrantTarget `json:"to"`
}

func (s *ReferenceGrant) validate(f Field) {
	validateList(f.Child("from"), s.From, 1, 16)
	validateList(f.Child("to"), s.To, 1, 16)
}

type GrantSource struct {
	Group     *GroupName    `json:"group"`
	Kind      KindName      `json:"kind"`
	Namespace NamespaceName `json:"namespace"`
}

func (s *GrantSource) validate(f Field) {
	f.Require("group", s.Group != nil)
	f.Require("kind", s.Kind != "")
	f.Require("namespace", s.Namespace != "")
}

// GrantTarget is a reference whose name may be absent, and then means all objects of the kind.
type GrantTarget Reference

func (t *GrantTarget) validate(f Field) {
	f.Require("group", t.Group != nil)
	f.Require("kind", t.Kind != "")
}

type BackendTLSPolicy struct {
	TargetRefs []PolicyTarget    `json:"targetRefs"`
	Validation BackendValidation `json:"validation"`
	Options    map[string]string `json:"options"`
}

func (s *BackendTLSPolicy) validate(f Field) {
	targets := f.Child("targetRefs")
	validateList(targets, s.TargetRefs, 1, 16)
	for i, p := range s.TargetRefs[:min(len(s.TargetRefs), 16)] {
		for j, q := range s.TargetRefs[:i] {
			distinct := p.SectionName != "" && q.SectionName != "" && p.SectionName != q.SectionName
			if p.RefersTo(*q.Group, q.Kind) && p.Name == q.Name && !distinct {
				targets.element(i).
					Refuse("has the same target as element %d, so each must give a sectionName of its own", j)
			}
		}
	}

	s.Validation.validate(f.Child("validation"))
	validateOptions(f.Child("options"), s.Options)
}

type PolicyTarget struct {
	SectionName SectionName `json:"sectionName"`
	Reference
}

type BackendValidation struct {
	CACertificateRefs       []Reference      `json:"caCertificateRefs"`
	WellKnownCACertificates NonEmpty         `json:"wellKnownCACertificates"`
	Hostname                PreciseHostname  `json:"hostname"`
	SubjectAltNames         []SubjectAltName `json:"subjectAltNames"`
}

func (v *BackendValidation) validate(f Field) {
	f.Require("hostname", v.Hostname != "")
	validateList(f.Child("caCertificateRefs"), v.CACertificateRefs, 0, 8)
	validateList(f.Child("subjectAltNames"), v.SubjectAltNames, 0, 5)

	wellKnown := string(v.WellKnownCACertificates)
	if (len(v.CACertificateRefs) == 0) == (wellKnown == "") {
		f.Refuse("must have either caCertificateRefs or wellKnownCACertificates")
	}
	if wellKnown != "" && wellKnown != "System" && CheckPrefixedName(wellKnown) != "" {
		f.Child("wellKnownCACertificates").Refuse("is %q; must be System, or a name with a domain prefix", wellKnown)
	}
}

type SubjectAltName struct {
	Type     string     `json:"type"`
	Hostname Hostname   `json:"hostname"`
	URI      ObjectName `json:"uri"` // the same limits of length
}

var uriPattern = regexp.MustCompile(`^[^:/?#]+://`)

func (n *SubjectAltName) validate(f Field) {
	RequireOneOf(f.Child("type"), n.Type, "Hostname", "URI")
	f.requireExactlyIf("hostname", n.Hostname != "", n.Type, "Hostname")
	f.requireExactlyIf("uri", n.URI != "", n.Type, "URI")
	if n.URI != "" {
		f.Child("uri").Check(checkPattern(string(n.URI), uriPattern,
			"an absolute URI, such as spiffe://example.com/web"))
	}
}
