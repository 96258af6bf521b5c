package kube

import (
	"cmp"
	"math"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// routeParents is what the specs of all routes have.
type routeParents struct {
	ParentRefs         []parentReference `json:"parentRefs"`
	UseDefaultGateways nonEmpty          `json:"useDefaultGateways"`
}

func (s *routeParents) validate(f field) {
	validateParents(f.child("parentRefs"), s.ParentRefs)
	defaultEnum(f.child("useDefaultGateways"), &s.UseDefaultGateways, "None", "All")
}

const (
	matchExact  = "Exact"
	matchPrefix = "PathPrefix"
	matchRegexp = "RegularExpression"

	maxMatchesPerRoute = 128
)

var httpMethods = []string{"GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"}

type httpRouteSpec struct {
	Hostnames []hostname `json:"hostnames"`
	Rules     []httpRule `json:"rules"`
	routeParents
}

func (s *httpRouteSpec) validate(f field) {
	s.routeParents.validate(f)
	requireElements(f.child("hostnames"), s.Hostnames, 0, 16)
	if s.Rules == nil {
		s.Rules = []httpRule{{}}
	}
	validateList(f.child("rules"), s.Rules, 1, 16)
	validateRuleTotals(f.child("rules"), s.Rules, func(r httpRule) (sectionName, int) { return r.Name, len(r.Matches) })
}

func validateRuleTotals[R any](f field, rules []R, describe func(R) (name sectionName, matches int)) {
	total := 0
	for _, rule := range rules {
		_, matches := describe(rule)
		total += matches
	}
	if total > maxMatchesPerRoute {
		f.refuse("have %d matches together; must have at most %d", total, maxMatchesPerRoute)
	}
	requireDistinct(f, rules, "name", func(r R) sectionName { name, _ := describe(r); return name })
}

// ruleActions is what the rules of HTTPRoute and GRPCRoute have in common.
type ruleActions struct {
	Name               sectionName         `json:"name"`
	Filters            []filterSpec        `json:"filters"`
	BackendRefs        []filteredBackend   `json:"backendRefs"`
	SessionPersistence *sessionPersistence `json:"sessionPersistence"`
}

type filteredBackend struct {
	Filters []filterSpec `json:"filters"`
	backendReference
}

// validateActions also calls checkFilter for the filters of the rule and of its backends.
func (r *ruleActions) validateActions(f field, checkFilter func(field, *filterSpec)) {
	validateFilters(f.child("filters"), r.Filters, checkFilter)
	backends := f.child("backendRefs")
	validateList(backends, r.BackendRefs, 0, 16)
	for i, b := range r.BackendRefs {
		validateFilters(backends.element(i).child("filters"), b.Filters, checkFilter)
	}
	validateOptional(f, "sessionPersistence", r.SessionPersistence)
}

type httpRule struct {
	Matches  []httpMatch   `json:"matches"`
	Timeouts *timeoutsSpec `json:"timeouts"`
	Retry    *retrySpec    `json:"retry"`
	ruleActions
}

func (r *httpRule) validate(f field) {
	if len(r.Matches) == 0 {
		r.Matches = []httpMatch{{}}
	}

	validateList(f.child("matches"), r.Matches, 0, 64)
	r.validateActions(f, func(f field, filter *filterSpec) {
		if filter.replacesPrefix() && (len(r.Matches) != 1 || r.Matches[0].Path.Type != matchPrefix) {
			f.refuse("replaces a prefix, so the rule must have exactly one match, of type PathPrefix")
		}
	})

	if len(r.BackendRefs) > 0 && slices.ContainsFunc(r.Filters, func(s filterSpec) bool {
		return s.RequestRedirect != nil
	}) {
		f.child("backendRefs").refuse("is not allowed in a rule with a RequestRedirect filter")
	}

	validateOptional(f, "timeouts", r.Timeouts)
	validateOptional(f, "retry", r.Retry)
}

type httpMatch struct {
	Path        pathMatch    `json:"path"`
	Headers     []valueMatch `json:"headers"`
	QueryParams []valueMatch `json:"queryParams"`
	Method      nonEmpty     `json:"method"`
}

func (m *httpMatch) validate(f field) {
	m.Path.validate(f.child("path"))
	validateHeaderMatches(f.child("headers"), m.Headers)
	validateValueMatches(f.child("queryParams"), m.QueryParams, func(s string) string {
		return checkLength(s, 0, 1024)
	})
	if m.Method != "" {
		requireOneOf(f.child("method"), m.Method, httpMethods...)
	}
}

type pathMatch struct {
	Type  nonEmpty `json:"type"`
	Value nonEmpty `json:"value"`
}

func (m *pathMatch) validate(f field) {
	defaultEnum(f.child("type"), &m.Type, matchPrefix, matchExact, matchRegexp)
	m.Value = cmp.Or(m.Value, "/")
	value := string(m.Value)
	if m.Type == matchRegexp {
		f.child("value").check(cmp.Or(checkLength(value, 1, 1024), checkRegexp(value)))
	} else {
		f.child("value").check(cmp.Or(checkLength(value, 1, 1024), checkPath(value), checkPathCharacters(value)))
	}
}

// valueMatch matches a header or a query parameter.
type valueMatch struct {
	Type  nonEmpty   `json:"type"`
	Name  headerName `json:"name"`
	Value nonEmpty   `json:"value"`
}

func (m *valueMatch) validate(f field) {
	defaultEnum(f.child("type"), &m.Type, matchExact, matchRegexp)
	f.require("name", m.Name != "")
	f.require("value", m.Value != "")
	if m.Type == matchRegexp {
		f.child("value").check(checkRegexp(string(m.Value)))
	}
}

func validateValueMatches(f field, matches []valueMatch, checkValue func(string) string) {
	validateList(f, matches, 0, 16)
	requireDistinct(f, matches, "name", func(m valueMatch) headerName { return m.Name })
	for i, m := range matches {
		f.element(i).child("value").check(checkValue(string(m.Value)))
	}
}

func validateHeaderMatches(f field, matches []valueMatch) {
	validateValueMatches(f, matches, checkHeaderValue)
	for i, m := range matches {
		f.element(i).child("name").check(checkMatchableHeader(m.Name))
	}
}

type timeoutsSpec struct {
	Request        *duration `json:"request"`
	BackendRequest *duration `json:"backendRequest"`
}

func (s *timeoutsSpec) validate(f field) {
	if s.Request != nil && s.BackendRequest != nil && *s.Request != 0 && *s.BackendRequest > *s.Request {
		f.child("backendRequest").refuse("must not be longer than the request timeout")
	}
}

type retrySpec struct {
	Codes    []int32   `json:"codes"`
	Attempts *int32    `json:"attempts"`
	Backoff  *duration `json:"backoff"`
}

func (s *retrySpec) validate(f field) {
	for i, code := range s.Codes {
		f.child("codes").element(i).checkRange(code, 400, 599)
	}
	requireDistinct(f.child("codes"), s.Codes, "value", func(code int32) int32 { return code })
	defaultPointer(&s.Attempts, 2)
	f.child("attempts").checkRange(*s.Attempts, 1, math.MaxInt32)
}

type sessionPersistence struct {
	SessionName     string    `json:"sessionName"`
	AbsoluteTimeout *duration `json:"absoluteTimeout"`
	Type            nonEmpty  `json:"type"`
	CookieConfig    *struct {
		LifetimeType nonEmpty `json:"lifetimeType"`
	} `json:"cookieConfig"`
}

func (s *sessionPersistence) isPermanent() bool {
	return s.CookieConfig != nil && s.CookieConfig.LifetimeType == "Permanent"
}

func (s *sessionPersistence) validate(f field) {
	defaultEnum(f.child("type"), &s.Type, "Cookie", "Header")
	if s.SessionName != "" {
		f.child("sessionName").check(cmp.Or(checkLength(s.SessionName, 1, 128), checkToken(s.SessionName)))
	}

	if s.CookieConfig != nil {
		f.requireExactlyIf("cookieConfig", true, string(s.Type), "Cookie")
		defaultEnum(f.child("cookieConfig.lifetimeType"), &s.CookieConfig.LifetimeType, "Session", "Permanent")
	}

	if s.isPermanent() && s.AbsoluteTimeout.orZero() == 0 {
		f.child("absoluteTimeout").refuse("is required for a Permanent cookie, and must not be 0")
	}
}

type grpcRouteSpec struct {
	Hostnames []hostname `json:"hostnames"`
	Rules     []grpcRule `json:"rules"`
	routeParents
}

func (s *grpcRouteSpec) validate(f field) {
	s.routeParents.validate(f)
	requireElements(f.child("hostnames"), s.Hostnames, 0, 16)
	validateList(f.child("rules"), s.Rules, 0, 16)
	validateRuleTotals(f.child("rules"), s.Rules, func(r grpcRule) (sectionName, int) { return r.Name, len(r.Matches) })
}

type grpcRule struct {
	Matches []grpcMatch `json:"matches"`
	ruleActions
}

func (r *grpcRule) validate(f field) {
	validateList(f.child("matches"), r.Matches, 0, 64)
	r.validateActions(f, func(f field, filter *filterSpec) {
		if slices.Contains([]string{filterRedirect, filterRewrite, filterCORS, filterExternalAuth}, filter.Type) {
			f.child("type").refuse("is %s, which a GRPCRoute does not have", filter.Type)
		}
	})
}

type grpcMatch struct {
	Method  *methodMatch `json:"method"`
	Headers []valueMatch `json:"headers"`

	path gateway.Match // Method as a match of the path; kept, because rewriting an expression can take milliseconds
}

func (m *grpcMatch) validate(f field) {
	faults := len(*f.faults)
	validateOptional(f, "method", m.Method)
	if m.Method != nil && len(*f.faults) == faults {
		m.path = m.Method.toPathMatch()
		f.child("method").check(checkServableMatch(m.path))
	}
	validateHeaderMatches(f.child("headers"), m.Headers)
}

type methodMatch struct {
	Type    nonEmpty `json:"type"`
	Service string   `json:"service"`
	Method  string   `json:"method"`
}

var (
	grpcServicePattern = regexp.MustCompile(`^\.?[A-Za-z_]\w*(\.[A-Za-z_]\w*)*$|^$`)
	grpcMethodPattern  = regexp.MustCompile(`^[A-Za-z_]\w*$|^$`)
)

func (m *methodMatch) validate(f field) {
	defaultEnum(f.child("type"), &m.Type, matchExact, matchRegexp)
	if m.Service == "" && m.Method == "" {
		f.refuse("must have a service, a method, or both")
	}

	f.child("service").check(checkLength(m.Service, 0, 1024))
	f.child("method").check(checkLength(m.Method, 0, 1024))
	if m.Type == matchRegexp {
		f.child("service").check(checkRegexp(m.Service))
		f.child("method").check(checkRegexp(m.Method))
	} else {
		f.child("service").check(checkPattern(m.Service, grpcServicePattern,
			"the name of a gRPC service, such as shop.v1.Cart"))
		f.child("method").check(checkPattern(m.Method, grpcMethodPattern, "the name of a gRPC method, such as AddItem"))
	}
}

// streamRouteSpec is the spec of a TCPRoute or UDPRoute.
type streamRouteSpec struct {
	Rules []streamRule `json:"rules"`
	routeParents
}

func (f field) isV1alpha2() bool { return strings.HasSuffix(f.apiVersion, "/v1alpha2") }

func (s *streamRouteSpec) validate(f field) {
	s.routeParents.validate(f)
	most := 1
	if f.isV1alpha2() {
		most = 16
	}
	validateList(f.child("rules"), s.Rules, 1, most)
	requireDistinct(f.child("rules"), s.Rules, "name", func(r streamRule) sectionName { return r.Name })
}

type streamRule struct {
	Name        sectionName        `json:"name"`
	BackendRefs []backendReference `json:"backendRefs"`
}

func (r *streamRule) validate(f field) { validateList(f.child("backendRefs"), r.BackendRefs, 1, 16) }

type tlsRouteSpec struct {
	Hostnames []hostname `json:"hostnames"`
	streamRouteSpec
}

func (s *tlsRouteSpec) validate(f field) {
	s.streamRouteSpec.validate(f)
	if f.isV1alpha2() {
		requireElements(f.child("hostnames"), s.Hostnames, 0, 1024)
		return
	}
	requireElements(f.child("hostnames"), s.Hostnames, 1, 1024)
	for i, host := range s.Hostnames {
		f.child("hostnames").element(i).check(checkNotIP(string(host)))
	}
}

func checkNotIP(host string) string {
	if _, err := netip.ParseAddr(host); err == nil {
		return "must be a name, not an IP address"
	}
	return ""
}
