package routespec

import (
	"cmp"
	"math"
	"regexp"
	"slices"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

const (
	FilterRequestHeaders  = "RequestHeaderModifier"
	FilterResponseHeaders = "ResponseHeaderModifier"
	FilterMirror          = "RequestMirror"
	FilterRedirect        = "RequestRedirect"
	FilterRewrite         = "URLRewrite"
	FilterCORS            = "CORS"
	FilterExternalAuth    = "ExternalAuth"
	FilterExtension       = "ExtensionRef"
)

type Filter struct {
	Type                   string          `json:"type"`
	RequestHeaderModifier  *HeaderModifier `json:"requestHeaderModifier"`
	ResponseHeaderModifier *HeaderModifier `json:"responseHeaderModifier"`
	RequestMirror          *Mirror         `json:"requestMirror"`
	RequestRedirect        *Redirect       `json:"requestRedirect"`
	URLRewrite             *Rewrite        `json:"urlRewrite"`
	CORS                   *CORS           `json:"cors"`
	ExternalAuth           *ExternalAuth   `json:"externalAuth"`
	ExtensionRef           *Reference      `json:"extensionRef"`
}

func validateFilters(f Field, filters []Filter, checkFilter func(Field, *Filter)) {
	validateList(f, filters, 0, 16)
	requireDistinct(f, filters, "type", func(s Filter) string {
		if s.Type == FilterMirror || s.Type == FilterExtension || s.Type == FilterExternalAuth {
			return ""
		}
		return s.Type
	})

	redirects, rewrites := false, false
	for i := range filters {
		checkFilter(f.element(i), &filters[i])
		redirects = redirects || filters[i].Type == FilterRedirect
		rewrites = rewrites || filters[i].Type == FilterRewrite
	}

	if redirects && rewrites {
		f.Refuse("must not have both RequestRedirect and URLRewrite")
	}
}

func (s *Filter) validate(f Field) {
	RequireOneOf(f.Child("type"), s.Type, FilterRequestHeaders, FilterResponseHeaders, FilterMirror, FilterRedirect,
		FilterRewrite, FilterCORS, FilterExternalAuth, FilterExtension)
	validateMember(f, "requestHeaderModifier", s.RequestHeaderModifier, s.Type, FilterRequestHeaders)
	validateMember(f, "responseHeaderModifier", s.ResponseHeaderModifier, s.Type, FilterResponseHeaders)
	validateMember(f, "requestMirror", s.RequestMirror, s.Type, FilterMirror)
	validateMember(f, "requestRedirect", s.RequestRedirect, s.Type, FilterRedirect)
	validateMember(f, "urlRewrite", s.URLRewrite, s.Type, FilterRewrite)
	validateMember(f, "cors", s.CORS, s.Type, FilterCORS)
	validateMember(f, "externalAuth", s.ExternalAuth, s.Type, FilterExternalAuth)
	validateMember(f, "extensionRef", s.ExtensionRef, s.Type, FilterExtension)
}

func validateMember[T any, P validator[T]](f Field, name string, member *T, unionType, memberType string) {
	f.requireExactlyIf(name, member != nil, unionType, memberType)
	validateOptional[T, P](f, name, member)
}

func (s *Filter) replacesPrefix() bool {
	replaces := func(m *PathModifier) bool { return m != nil && m.ReplacePrefixMatch != nil }
	return s.RequestRedirect != nil && replaces(s.RequestRedirect.Path) ||
		s.URLRewrite != nil && replaces(s.URLRewrite.Path)
}

type HeaderModifier struct {
	Set    []Header     `json:"set"`
	Add    []Header     `json:"add"`
	Remove []HeaderName `json:"remove"`
}

func (m *HeaderModifier) validate(f Field) {
	nameOf := func(h Header) HeaderName { return h.Name }
	validateList(f.Child("set"), m.Set, 0, 16)
	requireDistinct(f.Child("set"), m.Set, "name", nameOf)
	validateList(f.Child("add"), m.Add, 0, 16)
	requireDistinct(f.Child("add"), m.Add, "name", nameOf)
	validateSet(f.Child("remove"), m.Remove, 16)
	for i, name := range m.Remove {
		f.Child("remove").element(i).Check(f.dataplane.CheckChangeableHeader(name))
	}
}

type Header struct {
	Name  HeaderName `json:"name"`
	Value NonEmpty   `json:"value"`
}

func (h *Header) validate(f Field) {
	f.Require("name", h.Name != "")
	f.Child("name").Check(f.dataplane.CheckChangeableHeader(h.Name))
	f.Require("value", h.Value != "")
	f.Child("value").Check(checkHeaderValue(string(h.Value)))
}

type Mirror struct {
	BackendRef ServiceReference `json:"backendRef"`
	Percent    *int32           `json:"percent"`
	Fraction   *Fraction        `json:"fraction"`
}

func (m *Mirror) validate(f Field) {
	m.BackendRef.validate(f.Child("backendRef"))
	validateOptional(f, "fraction", m.Fraction)
	if m.Percent != nil {
		f.Child("percent").checkRange(*m.Percent, 0, 100)
		if m.Fraction != nil {
			f.Refuse("must not have both percent and fraction")
		}
	}
}

// MirroredShare is between 0 and 1.
func (m *Mirror) MirroredShare() float64 {
	switch {
	case m.Percent != nil:
		return float64(*m.Percent) / 100
	case m.Fraction != nil:
		return float64(*m.Fraction.Numerator) / float64(*m.Fraction.Denominator)
	}
	return 1
}

type Fraction struct {
	Numerator   *int32 `json:"numerator"`
	Denominator *int32 `json:"denominator"`
}

func (s *Fraction) validate(f Field) {
	defaultPointer(&s.Denominator, 100)
	f.Child("denominator").checkRange(*s.Denominator, 1, math.MaxInt32)
	f.Require("numerator", s.Numerator != nil)
	if s.Numerator != nil {
		f.Child("numerator").checkRange(*s.Numerator, 0, *s.Denominator)
	}
}

type Redirect struct {
	Scheme     NonEmpty `json:"scheme"`
	Port       Port     `json:"port"`
	StatusCode *int32   `json:"statusCode"`
	Rewrite
}

func (s *Redirect) validate(f Field) {
	s.Rewrite.validate(f)
	if s.Scheme != "" {
		RequireOneOf(f.Child("scheme"), s.Scheme, "http", "https")
	}
	defaultPointer(&s.StatusCode, 302)
	if !slices.Contains([]int32{301, 302, 303, 307, 308}, *s.StatusCode) {
		f.Child("statusCode").Refuse("is %d; must be one of 301, 302, 303, 307, 308", *s.StatusCode)
	}
}

type Rewrite struct {
	Hostname PreciseHostname `json:"hostname"`
	Path     *PathModifier   `json:"path"`
}

func (s *Rewrite) validate(f Field) { validateOptional(f, "path", s.Path) }

type PathModifier struct {
	Type               string       `json:"type"`
	ReplaceFullPath    *Replacement `json:"replaceFullPath"`
	ReplacePrefixMatch *Replacement `json:"replacePrefixMatch"`
}

func (m *PathModifier) validate(f Field) {
	RequireOneOf(f.Child("type"), m.Type, "ReplaceFullPath", "ReplacePrefixMatch")
	validateMember(f, "replaceFullPath", m.ReplaceFullPath, m.Type, "ReplaceFullPath")
	validateMember(f, "replacePrefixMatch", m.ReplacePrefixMatch, m.Type, "ReplacePrefixMatch")
}

// Replacement is a new path or prefix. Empty is the same as "/".
type Replacement string

func (r *Replacement) validate(f Field) {
	*r = cmp.Or(*r, "/")
	f.Check(f.checkRoutePath(string(*r)))
}

type CORS struct {
	AllowOrigins     []string     `json:"allowOrigins"`
	AllowMethods     []string     `json:"allowMethods"`
	AllowHeaders     []HeaderName `json:"allowHeaders"`
	ExposeHeaders    []HeaderName `json:"exposeHeaders"`
	AllowCredentials bool         `json:"allowCredentials"`
	MaxAge           *int32       `json:"maxAge"`
}

var originPattern = regexp.MustCompile(`^(\*|https?://(\*|(\*\.)?[a-zA-Z0-9-]+(\.[a-zA-Z0-9-]+)*)(:\d{1,5})?)$`)

func (s *CORS) validate(f Field) {
	validateAllowList(f.Child("allowOrigins"), s.AllowOrigins, 64)
	for i, origin := range s.AllowOrigins {
		f.Child("allowOrigins").element(i).Check(f.checkOrigin(origin))
	}

	validateAllowList(f.Child("allowMethods"), s.AllowMethods, 9)
	for i, method := range s.AllowMethods {
		if method != "*" {
			RequireOneOf(f.Child("allowMethods").element(i), method, HTTPMethods...)
		}
	}

	validateAllowList(f.Child("allowHeaders"), s.AllowHeaders, 64)
	validateSet(f.Child("exposeHeaders"), s.ExposeHeaders, 64)
	defaultPointer(&s.MaxAge, 5)
	f.Child("maxAge").checkRange(*s.MaxAge, 1, math.MaxInt32)
}

func (f Field) checkOrigin(origin string) string {
	if reason := checkLength(origin, 0, 253); reason != "" {
		return reason
	}
	if !originPattern.MatchString(origin) {
		return `must be "*" or an origin such as https://*.example.com:8443`
	}

	return f.dataplane.CheckOrigin(origin)
}

func validateAllowList[S ~string](f Field, list []S, most int) {
	validateSet(f, list, most)
	if len(list) > 1 && slices.Contains(list, "*") {
		f.Refuse(`must not have other elements beside "*"`)
	}
}

// ExternalAuth is checked only in outline, because a rule that has it answers every request with an error.
type ExternalAuth struct {
	Protocol    string           `json:"protocol"`
	BackendRef  ServiceReference `json:"backendRef"`
	GRPC        manifest.Unread  `json:"grpc"`
	HTTP        manifest.Unread  `json:"http"`
	ForwardBody manifest.Unread  `json:"forwardBody"`
}

func (s *ExternalAuth) validate(f Field) {
	RequireOneOf(f.Child("protocol"), s.Protocol, "HTTP", "GRPC")
	s.BackendRef.validate(f.Child("backendRef"))
}
