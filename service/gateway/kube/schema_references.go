package kube

import (
	"cmp"
	"regexp"
)

// reference is what every reference to another object has.
type reference struct {
	Group *groupName `json:"group"`
	Kind  kindName   `json:"kind"`
	Name  objectName `json:"name"`
}

// validate checks a reference without defaults.
func (r *reference) validate(f field) {
	f.require("group", r.Group != nil)
	f.require("kind", r.Kind != "")
	r.validateWithDefaults(f, "", "")
}

func (r *reference) validateWithDefaults(f field, group groupName, kind kindName) {
	defaultPointer(&r.Group, group)
	r.Kind = cmp.Or(r.Kind, kind)
	f.require("name", r.Name != "")
}

func (r *reference) refersTo(group groupName, kind kindName) bool {
	return *r.Group == group && r.Kind == kind
}

// qualifiedKind is the kind in messages.
func (r *reference) qualifiedKind() string {
	if *r.Group == "" {
		return string(r.Kind)
	}
	return string(r.Kind) + "." + string(*r.Group)
}

// namespacedReference may lead into another namespace.
type namespacedReference struct {
	Namespace namespaceName `json:"namespace"`
	reference
}

// targetID returns the object that is meant, for a reference made in the given namespace.
func (r *namespacedReference) targetID(namespace string) objectID {
	return objectID{string(r.Kind), cmp.Or(string(r.Namespace), namespace), string(r.Name)}
}

type secretReference struct{ namespacedReference }

func (r *secretReference) validate(f field) { r.validateWithDefaults(f, "", kindSecret) }

type gatewayReference struct{ namespacedReference }

func (r *gatewayReference) validate(f field) { r.validateWithDefaults(f, gatewayGroup, kindGateway) }

type parentReference struct {
	SectionName sectionName `json:"sectionName"`
	Port        portNumber  `json:"port"`
	gatewayReference
}

// validateParents checks that references to the same parent differ, and all narrow it down in the same way.
func validateParents(f field, parents []parentReference) {
	validateList(f, parents, 0, 32)
	for i, p := range parents[:min(len(parents), 32)] {
		for j, q := range parents[:i] {
			switch {
			case *p.Group != *q.Group || p.targetID("") != q.targetID(""):
				continue
			case (p.SectionName == "") != (q.SectionName == "") || (p.Port == 0) != (q.Port == 0):
				f.element(i).
					refuse("has the same parent as element %d, so both must give sectionName, or port, or both", j)
			case p.SectionName == q.SectionName && p.Port == q.Port:
				f.element(i).refuse("has the same parent, sectionName and port as element %d", j)
			}
		}
	}
}

type serviceReference struct {
	Port portNumber `json:"port"`
	namespacedReference
}

func (r *serviceReference) validate(f field) {
	r.validateWithDefaults(f, "", kindService)
	f.require("port", r.Port != 0 || !r.refersTo("", kindService))
}

type backendReference struct {
	Weight *int32 `json:"weight"`
	serviceReference
}

func (r *backendReference) validate(f field) {
	r.serviceReference.validate(f)
	defaultPointer(&r.Weight, 1)
	f.child("weight").checkRange(*r.Weight, 0, 1_000_000)
}

type referenceGrantSpec struct {
	From []grantSource `json:"from"`
	To   []grantTarget `json:"to"`
}

func (s *referenceGrantSpec) validate(f field) {
	validateList(f.child("from"), s.From, 1, 16)
	validateList(f.child("to"), s.To, 1, 16)
}

type grantSource struct {
	Group     *groupName    `json:"group"`
	Kind      kindName      `json:"kind"`
	Namespace namespaceName `json:"namespace"`
}

func (s *grantSource) validate(f field) {
	f.require("group", s.Group != nil)
	f.require("kind", s.Kind != "")
	f.require("namespace", s.Namespace != "")
}

// grantTarget is a reference whose name may be absent, and then means all objects of the kind.
type grantTarget reference

func (t *grantTarget) validate(f field) {
	f.require("group", t.Group != nil)
	f.require("kind", t.Kind != "")
}

type backendTLSPolicySpec struct {
	TargetRefs []policyTarget    `json:"targetRefs"`
	Validation backendValidation `json:"validation"`
	Options    map[string]string `json:"options"`
}

func (s *backendTLSPolicySpec) validate(f field) {
	targets := f.child("targetRefs")
	validateList(targets, s.TargetRefs, 1, 16)
	for i, p := range s.TargetRefs[:min(len(s.TargetRefs), 16)] {
		for j, q := range s.TargetRefs[:i] {
			distinct := p.SectionName != "" && q.SectionName != "" && p.SectionName != q.SectionName
			if p.refersTo(*q.Group, q.Kind) && p.Name == q.Name && !distinct {
				targets.element(i).
					refuse("has the same target as element %d, so each must give a sectionName of its own", j)
			}
		}
	}

	s.Validation.validate(f.child("validation"))
	validateOptions(f.child("options"), s.Options)
}

type policyTarget struct {
	SectionName sectionName `json:"sectionName"`
	reference
}

type backendValidation struct {
	CACertificateRefs       []reference      `json:"caCertificateRefs"`
	WellKnownCACertificates nonEmpty         `json:"wellKnownCACertificates"`
	Hostname                preciseHostname  `json:"hostname"`
	SubjectAltNames         []subjectAltName `json:"subjectAltNames"`
}

func (v *backendValidation) validate(f field) {
	f.require("hostname", v.Hostname != "")
	validateList(f.child("caCertificateRefs"), v.CACertificateRefs, 0, 8)
	validateList(f.child("subjectAltNames"), v.SubjectAltNames, 0, 5)

	wellKnown := string(v.WellKnownCACertificates)
	if (len(v.CACertificateRefs) == 0) == (wellKnown == "") {
		f.refuse("must have either caCertificateRefs or wellKnownCACertificates")
	}
	if wellKnown != "" && wellKnown != "System" && checkPrefixedName(wellKnown) != "" {
		f.child("wellKnownCACertificates").refuse("is %q; must be System, or a name with a domain prefix", wellKnown)
	}
}

type subjectAltName struct {
	Type     string     `json:"type"`
	Hostname hostname   `json:"hostname"`
	URI      objectName `json:"uri"` // the same limits of length
}

var uriPattern = regexp.MustCompile(`^[^:/?#]+://`)

func (n *subjectAltName) validate(f field) {
	requireOneOf(f.child("type"), n.Type, "Hostname", "URI")
	f.requireExactlyIf("hostname", n.Hostname != "", n.Type, "Hostname")
	f.requireExactlyIf("uri", n.URI != "", n.Type, "URI")
	if n.URI != "" {
		f.child("uri").check(checkPattern(string(n.URI), uriPattern,
			"an absolute URI, such as spiffe://example.com/web"))
	}
}
