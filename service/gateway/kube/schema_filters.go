package kube

import (
	"cmp"
	"math"
	"regexp"
	"slices"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

const (
	filterRequestHeaders  = "RequestHeaderModifier"
	filterResponseHeaders = "ResponseHeaderModifier"
	filterMirror          = "RequestMirror"
	filterRedirect        = "RequestRedirect"
	filterRewrite         = "URLRewrite"
	filterCORS            = "CORS"
	filterExternalAuth    = "ExternalAuth"
	filterExtension       = "ExtensionRef"
)

type filterSpec struct {
	Type                   string          `json:"type"`
	RequestHeaderModifier  *headerModifier `json:"requestHeaderModifier"`
	ResponseHeaderModifier *headerModifier `json:"responseHeaderModifier"`
	RequestMirror          *mirrorSpec     `json:"requestMirror"`
	RequestRedirect        *redirectSpec   `json:"requestRedirect"`
	URLRewrite             *rewriteSpec    `json:"urlRewrite"`
	CORS                   *corsSpec       `json:"cors"`
	ExternalAuth           *externalAuth   `json:"externalAuth"`
	ExtensionRef           *reference      `json:"extensionRef"`
}

func validateFilters(f field, filters []filterSpec, checkFilter func(field, *filterSpec)) {
	validateList(f, filters, 0, 16)
	requireDistinct(f, filters, "type", func(s filterSpec) string {
		if s.Type == filterMirror || s.Type == filterExtension || s.Type == filterExternalAuth {
			return ""
		}
		return s.Type
	})

	redirects, rewrites := false, false
	for i := range filters {
		checkFilter(f.element(i), &filters[i])
		redirects = redirects || filters[i].Type == filterRedirect
		rewrites = rewrites || filters[i].Type == filterRewrite
	}

	if redirects && rewrites {
		f.refuse("must not have both RequestRedirect and URLRewrite")
	}
}

func (s *filterSpec) validate(f field) {
	requireOneOf(f.child("type"), s.Type, filterRequestHeaders, filterResponseHeaders, filterMirror, filterRedirect,
		filterRewrite,
		filterCORS, filterExternalAuth, filterExtension)
	validateMember(f, "requestHeaderModifier", s.RequestHeaderModifier, s.Type, filterRequestHeaders)
	validateMember(f, "responseHeaderModifier", s.ResponseHeaderModifier, s.Type, filterResponseHeaders)
	validateMember(f, "requestMirror", s.RequestMirror, s.Type, filterMirror)
	validateMember(f, "requestRedirect", s.RequestRedirect, s.Type, filterRedirect)
	validateMember(f, "urlRewrite", s.URLRewrite, s.Type, filterRewrite)
	validateMember(f, "cors", s.CORS, s.Type, filterCORS)
	validateMember(f, "externalAuth", s.ExternalAuth, s.Type, filterExternalAuth)
	validateMember(f, "extensionRef", s.ExtensionRef, s.Type, filterExtension)
}

func validateMember[T any, P validator[T]](f field, name string, member *T, unionType, memberType string) {
	f.requireExactlyIf(name, member != nil, unionType, memberType)
	validateOptional[T, P](f, name, member)
}

func (s *filterSpec) replacesPrefix() bool {
	replaces := func(m *pathModifier) bool { return m != nil && m.ReplacePrefixMatch != nil }
	return s.RequestRedirect != nil && replaces(s.RequestRedirect.Path) ||
		s.URLRewrite != nil && replaces(s.URLRewrite.Path)
}

type headerModifier struct {
	Set    []headerSpec `json:"set"`
	Add    []headerSpec `json:"add"`
	Remove []headerName `json:"remove"`
}

func (m *headerModifier) validate(f field) {
	nameOf := func(h headerSpec) headerName { return h.Name }
	validateList(f.child("set"), m.Set, 0, 16)
	requireDistinct(f.child("set"), m.Set, "name", nameOf)
	validateList(f.child("add"), m.Add, 0, 16)
	requireDistinct(f.child("add"), m.Add, "name", nameOf)
	validateSet(f.child("remove"), m.Remove, 16)
	for i, name := range m.Remove {
		f.child("remove").element(i).check(checkChangeableHeader(name))
	}
}

type headerSpec struct {
	Name  headerName `json:"name"`
	Value nonEmpty   `json:"value"`
}

func (h *headerSpec) validate(f field) {
	f.require("name", h.Name != "")
	f.child("name").check(checkChangeableHeader(h.Name))
	f.require("value", h.Value != "")
	f.child("value").check(checkHeaderValue(string(h.Value)))
}

type mirrorSpec struct {
	BackendRef serviceReference `json:"backendRef"`
	Percent    *int32           `json:"percent"`
	Fraction   *fraction        `json:"fraction"`
}

func (m *mirrorSpec) validate(f field) {
	m.BackendRef.validate(f.child("backendRef"))
	validateOptional(f, "fraction", m.Fraction)
	if m.Percent != nil {
		f.child("percent").checkRange(*m.Percent, 0, 100)
		if m.Fraction != nil {
			f.refuse("must not have both percent and fraction")
		}
	}
}

// mirroredShare is between 0 and 1.
func (m *mirrorSpec) mirroredShare() float64 {
	switch {
	case m.Percent != nil:
		return float64(*m.Percent) / 100
	case m.Fraction != nil:
		return float64(*m.Fraction.Numerator) / float64(*m.Fraction.Denominator)
	}
	return 1
}

type fraction struct {
	Numerator   *int32 `json:"numerator"`
	Denominator *int32 `json:"denominator"`
}

func (s *fraction) validate(f field) {
	defaultPointer(&s.Denominator, 100)
	f.child("denominator").checkRange(*s.Denominator, 1, math.MaxInt32)
	f.require("numerator", s.Numerator != nil)
	if s.Numerator != nil {
		f.child("numerator").checkRange(*s.Numerator, 0, *s.Denominator)
	}
}

type redirectSpec struct {
	Scheme     nonEmpty   `json:"scheme"`
	Port       portNumber `json:"port"`
	StatusCode *int32     `json:"statusCode"`
	rewriteSpec
}

func (s *redirectSpec) validate(f field) {
	s.rewriteSpec.validate(f)
	if s.Scheme != "" {
		requireOneOf(f.child("scheme"), s.Scheme, "http", "https")
	}
	defaultPointer(&s.StatusCode, 302)
	if !slices.Contains([]int32{301, 302, 303, 307, 308}, *s.StatusCode) {
		f.child("statusCode").refuse("is %d; must be one of 301, 302, 303, 307, 308", *s.StatusCode)
	}
}

type rewriteSpec struct {
	Hostname preciseHostname `json:"hostname"`
	Path     *pathModifier   `json:"path"`
}

func (s *rewriteSpec) validate(f field) { validateOptional(f, "path", s.Path) }

type pathModifier struct {
	Type               string       `json:"type"`
	ReplaceFullPath    *replacement `json:"replaceFullPath"`
	ReplacePrefixMatch *replacement `json:"replacePrefixMatch"`
}

func (m *pathModifier) validate(f field) {
	requireOneOf(f.child("type"), m.Type, "ReplaceFullPath", "ReplacePrefixMatch")
	validateMember(f, "replaceFullPath", m.ReplaceFullPath, m.Type, "ReplaceFullPath")
	validateMember(f, "replacePrefixMatch", m.ReplacePrefixMatch, m.Type, "ReplacePrefixMatch")
}

// replacement is a new path or prefix. Empty is the same as "/".
type replacement string

func (r *replacement) validate(f field) {
	*r = cmp.Or(*r, "/")
	f.check(cmp.Or(checkLength(string(*r), 1, 1024), checkPath(string(*r)), checkPathCharacters(string(*r))))
}

type corsSpec struct {
	AllowOrigins     []string     `json:"allowOrigins"`
	AllowMethods     []string     `json:"allowMethods"`
	AllowHeaders     []headerName `json:"allowHeaders"`
	ExposeHeaders    []headerName `json:"exposeHeaders"`
	AllowCredentials bool         `json:"allowCredentials"`
	MaxAge           *int32       `json:"maxAge"`
}

var originPattern = regexp.MustCompile(`^(\*|https?://(\*|(\*\.)?[a-zA-Z0-9-]+(\.[a-zA-Z0-9-]+)*)(:\d{1,5})?)$`)

func (s *corsSpec) validate(f field) {
	validateAllowList(f.child("allowOrigins"), s.AllowOrigins, 64)
	for i, origin := range s.AllowOrigins {
		f.child("allowOrigins").element(i).check(cmp.Or(checkLength(origin, 0, 253),
			checkPattern(origin, originPattern, `"*" or an origin such as https://*.example.com:8443`),
			checkServableOrigin(origin)))
	}

	validateAllowList(f.child("allowMethods"), s.AllowMethods, 9)
	for i, method := range s.AllowMethods {
		if method != "*" {
			requireOneOf(f.child("allowMethods").element(i), method, httpMethods...)
		}
	}

	validateAllowList(f.child("allowHeaders"), s.AllowHeaders, 64)
	validateSet(f.child("exposeHeaders"), s.ExposeHeaders, 64)
	defaultPointer(&s.MaxAge, 5)
	f.child("maxAge").checkRange(*s.MaxAge, 1, math.MaxInt32)
}

func validateAllowList[S ~string](f field, list []S, most int) {
	validateSet(f, list, most)
	if len(list) > 1 && slices.Contains(list, "*") {
		f.refuse(`must not have other elements beside "*"`)
	}
}

// externalAuth is checked only in outline, because a rule that has it answers every request with an error.
type externalAuth struct {
	Protocol    string           `json:"protocol"`
	BackendRef  serviceReference `json:"backendRef"`
	GRPC        manifest.Unread  `json:"grpc"`
	HTTP        manifest.Unread  `json:"http"`
	ForwardBody manifest.Unread  `json:"forwardBody"`
}

func (s *externalAuth) validate(f field) {
	requireOneOf(f.child("protocol"), s.Protocol, "HTTP", "GRPC")
	s.BackendRef.validate(f.child("backendRef"))
}
