package routespec

import (
	"cmp"
	"math"
	"net/netip"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
)

// RouteParents is what the specs of all routes have.
type RouteParents struct {
	ParentRefs         []ParentReference `json:"parentRefs"`
	UseDefaultGateways NonEmpty          `json:"useDefaultGateways"`
}

func (s *RouteParents) validate(f Field) {
	validateParents(f.Child("parentRefs"), s.ParentRefs)
	defaultEnum(f.Child("useDefaultGateways"), &s.UseDefaultGateways, "None", "All")
}

const (
	MatchExact  = "Exact"
	MatchPrefix = "PathPrefix"
	MatchRegexp = "RegularExpression"

	MaxMatchesPerRoute = 128
)

// HTTPMethods are the methods that a route may name.
var HTTPMethods = []string{"GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"}

type HTTPRoute struct {
	Hostnames []Hostname `json:"hostnames"`
	Rules     []HTTPRule `json:"rules"`
	RouteParents
}

func (s *HTTPRoute) validate(f Field) {
	s.RouteParents.validate(f)
	requireElements(f.Child("hostnames"), s.Hostnames, 0, 16)
	if s.Rules == nil {
		s.Rules = []HTTPRule{{}}
	}
	validateList(f.Child("rules"), s.Rules, 1, 16)
	validateRuleTotals(f.Child("rules"), s.Rules, func(r HTTPRule) (SectionName, int) { return r.Name, len(r.Matches) })
}

func validateRuleTotals[R any](f Field, rules []R, describe func(R) (name SectionName, matches int)) {
	total := 0
	for _, rule := range rules {
		_, matches := describe(rule)
		total += matches
	}
	if total > MaxMatchesPerRoute {
		f.Refuse("have %d matches together; must have at most %d", total, MaxMatchesPerRoute)
	}
	requireDistinct(f, rules, "name", func(r R) SectionName { name, _ := describe(r); return name })
}

// RuleActions is what the rules of HTTPRoute and GRPCRoute have in common.
type RuleActions struct {
	Name               SectionName         `json:"name"`
	Filters            []Filter            `json:"filters"`
	BackendRefs        []FilteredBackend   `json:"backendRefs"`
	SessionPersistence *SessionPersistence `json:"sessionPersistence"`
}

type FilteredBackend struct {
	Filters []Filter `json:"filters"`
	BackendReference
}

// validateActions also calls checkFilter for the filters of the rule and of its backends.
func (r *RuleActions) validateActions(f Field, checkFilter func(Field, *Filter)) {
	validateFilters(f.Child("filters"), r.Filters, checkFilter)
	backends := f.Child("backendRefs")
	validateList(backends, r.BackendRefs, 0, 16)
	for i, b := range r.BackendRefs {
		validateFilters(backends.element(i).Child("filters"), b.Filters, checkFilter)
	}
	validateOptional(f, "sessionPersistence", r.SessionPersistence)
}

type HTTPRule struct {
	Matches  []HTTPMatch `json:"matches"`
	Timeouts *Timeouts   `json:"timeouts"`
	Retry    *Retry      `json:"retry"`
	RuleActions
}

func (r *HTTPRule) validate(f Field) {
	if len(r.Matches) == 0 {
		r.Matches = []HTTPMatch{{}}
	}

	validateList(f.Child("matches"), r.Matches, 0, 64)
	r.validateActions(f, func(f Field, filter *Filter) {
		if filter.replacesPrefix() && (len(r.Matches) != 1 || r.Matches[0].Path.Type != MatchPrefix) {
			f.Refuse("replaces a prefix, so the rule must have exactly one match, of type PathPrefix")
		}
	})

	redirects := slices.ContainsFunc(r.Filters, func(s Filter) bool { return s.RequestRedirect != nil })
	if redirects && len(r.BackendRefs) > 0 {
		f.Child("backendRefs").Refuse("is not allowed in a rule with a RequestRedirect filter")
	}

	validateOptional(f, "timeouts", r.Timeouts)
	validateOptional(f, "retry", r.Retry)
}

type HTTPMatch struct {
	Path        PathMatch    `json:"path"`
	Headers     []ValueMatch `json:"headers"`
	QueryParams []ValueMatch `json:"queryParams"`
	Method      NonEmpty     `json:"method"`
}

func (m *HTTPMatch) validate(f Field) {
	m.Path.validate(f.Child("path"))
	validateHeaderMatches(f.Child("headers"), m.Headers)
	validateValueMatches(f.Child("queryParams"), m.QueryParams, func(s string) string {
		return checkLength(s, 0, 1024)
	})
	if m.Method != "" {
		RequireOneOf(f.Child("method"), m.Method, HTTPMethods...)
	}
}

type PathMatch struct {
	Type  NonEmpty `json:"type"`
	Value NonEmpty `json:"value"`
}

func (m *PathMatch) validate(f Field) {
	defaultEnum(f.Child("type"), &m.Type, MatchPrefix, MatchExact, MatchRegexp)
	m.Value = cmp.Or(m.Value, "/")

	value := string(m.Value)
	if m.Type != MatchRegexp {
		f.Child("value").Check(f.checkRoutePath(value))
		return
	}

	reason := checkLength(value, 1, 1024)
	if reason == "" {
		reason = f.checkRegexp(value)
	}
	f.Child("value").Check(reason)
}

// ValueMatch matches a header or a query parameter.
type ValueMatch struct {
	Type  NonEmpty   `json:"type"`
	Name  HeaderName `json:"name"`
	Value NonEmpty   `json:"value"`
}

func (m *ValueMatch) validate(f Field) {
	defaultEnum(f.Child("type"), &m.Type, MatchExact, MatchRegexp)
	f.Require("name", m.Name != "")
	f.Require("value", m.Value != "")
	if m.Type == MatchRegexp {
		f.Child("value").Check(f.checkRegexp(string(m.Value)))
	}
}

func validateValueMatches(f Field, matches []ValueMatch, checkValue func(string) string) {
	validateList(f, matches, 0, 16)
	requireDistinct(f, matches, "name", func(m ValueMatch) HeaderName { return m.Name })
	for i, m := range matches {
		f.element(i).Child("value").Check(checkValue(string(m.Value)))
	}
}

func validateHeaderMatches(f Field, matches []ValueMatch) {
	validateValueMatches(f, matches, checkHeaderValue)
	for i, m := range matches {
		f.element(i).Child("name").Check(f.dataplane.CheckMatchableHeader(m.Name))
	}
}

type Timeouts struct {
	Request        *Duration `json:"request"`
	BackendRequest *Duration `json:"backendRequest"`
}

func (s *Timeouts) validate(f Field) {
	if s.Request != nil && s.BackendRequest != nil && *s.Request != 0 && *s.BackendRequest > *s.Request {
		f.Child("backendRequest").Refuse("must not be longer than the request timeout")
	}
}

type Retry struct {
	Codes    []int32   `json:"codes"`
	Attempts *int32    `json:"attempts"`
	Backoff  *Duration `json:"backoff"`
}

func (s *Retry) validate(f Field) {
	for i, code := range s.Codes {
		f.Child("codes").element(i).checkRange(code, 400, 599)
	}
	requireDistinct(f.Child("codes"), s.Codes, "value", func(code int32) int32 { return code })
	defaultPointer(&s.Attempts, 2) // Gateway API 1.7 has 1, which would change the routes that are stored
	f.Child("attempts").checkRange(*s.Attempts, 0, math.MaxInt32)
}

type SessionPersistence struct {
	AbsoluteTimeout *Duration      `json:"absoluteTimeout"`
	Type            NonEmpty       `json:"type"`
	Cookie          *SessionCookie `json:"cookie"`
	Header          *struct {
		Name HeaderName `json:"name"`
	} `json:"header"`

	// Gateway API 1.6 has these two in place of Cookie and Header. Validation copies them into Cookie.
	SessionName  string `json:"sessionName"`
	CookieConfig *struct {
		LifetimeType NonEmpty `json:"lifetimeType"`
	} `json:"cookieConfig"`
}

// SessionCookie describes the cookie of a session.
type SessionCookie struct {
	Name         string   `json:"name"`
	Path         string   `json:"path"`
	LifetimeType NonEmpty `json:"lifetimeType"`
}

// IsPermanent reports whether the cookie survives the browser's session.
func (c *SessionCookie) IsPermanent() bool { return c.LifetimeType == "Permanent" }

func (c *SessionCookie) validate(f Field) {
	f.Child("name").Check(checkSessionName(c.Name))
	f.Child("path").Check(checkLength(c.Path, 0, 1024))
	f.Child("path").Check(checkPattern(c.Path, cookiePathPattern, `printable ASCII without ";"`))
	defaultEnum(f.Child("lifetimeType"), &c.LifetimeType, "Session", "Permanent")
}

var cookiePathPattern = regexp.MustCompile(`^[ -:<-~]*$`)

func checkSessionName(name string) string {
	if name == "" {
		return ""
	}
	return cmp.Or(checkLength(name, 1, 256), checkToken(name))
}

func (s *SessionPersistence) validate(f Field) {
	defaultEnum(f.Child("type"), &s.Type, "Cookie", "Header")
	if s.Header != nil {
		f.requireExactlyIf("header", true, string(s.Type), "Header")
	}

	if s.Cookie == nil {
		s.Cookie = s.validateOlderFields(f)
	} else {
		f.requireExactlyIf("cookie", true, string(s.Type), "Cookie")
		s.Cookie.validate(f.Child("cookie"))
		if s.SessionName != "" || s.CookieConfig != nil {
			f.Child("cookie").Refuse("is not allowed beside sessionName or cookieConfig")
		}
	}

	if s.Cookie.IsPermanent() && s.AbsoluteTimeout.OrZero() == 0 {
		f.Child("absoluteTimeout").Refuse("is required for a Permanent cookie, and must not be 0")
	}
}

// validateOlderFields returns the cookie that SessionName and CookieConfig describe.
func (s *SessionPersistence) validateOlderFields(f Field) *SessionCookie {
	f.Child("sessionName").Check(checkSessionName(s.SessionName))
	cookie := &SessionCookie{Name: s.SessionName}
	if s.CookieConfig != nil {
		f.requireExactlyIf("cookieConfig", true, string(s.Type), "Cookie")
		cookie.LifetimeType = s.CookieConfig.LifetimeType
	}

	defaultEnum(f.Child("cookieConfig.lifetimeType"), &cookie.LifetimeType, "Session", "Permanent")
	return cookie
}

type GRPCRoute struct {
	Hostnames []Hostname `json:"hostnames"`
	Rules     []GRPCRule `json:"rules"`
	RouteParents
}

func (s *GRPCRoute) validate(f Field) {
	s.RouteParents.validate(f)
	requireElements(f.Child("hostnames"), s.Hostnames, 0, 16)
	validateList(f.Child("rules"), s.Rules, 0, 16)
	validateRuleTotals(f.Child("rules"), s.Rules, func(r GRPCRule) (SectionName, int) { return r.Name, len(r.Matches) })
}

type GRPCRule struct {
	Matches []GRPCMatch `json:"matches"`
	RuleActions
}

func (r *GRPCRule) validate(f Field) {
	validateList(f.Child("matches"), r.Matches, 0, 64)
	r.validateActions(f, func(f Field, filter *Filter) {
		if slices.Contains([]string{FilterRedirect, FilterRewrite, FilterCORS, FilterExternalAuth}, filter.Type) {
			f.Child("type").Refuse("is %s, which a GRPCRoute does not have", filter.Type)
		}
	})
}

type GRPCMatch struct {
	Method  *MethodMatch `json:"method"`
	Headers []ValueMatch `json:"headers"`

	// Path is Method as a condition on the path. Validation sets it, because rewriting an expression can take
	// milliseconds.
	Path PathCondition `json:"-"`
}

func (m *GRPCMatch) validate(f Field) {
	faults := len(*f.faults)
	validateOptional(f, "method", m.Method)
	if m.Method != nil && len(*f.faults) == faults {
		m.Path = m.Method.toPathCondition()
		f.Child("method").Check(f.dataplane.CheckPath(m.Path))
	}
	validateHeaderMatches(f.Child("headers"), m.Headers)
}

type MethodMatch struct {
	Type    NonEmpty `json:"type"`
	Service string   `json:"service"`
	Method  string   `json:"method"`
}

var (
	grpcServicePattern = regexp.MustCompile(`^\.?[A-Za-z_]\w*(\.[A-Za-z_]\w*)*$|^$`)
	grpcMethodPattern  = regexp.MustCompile(`^[A-Za-z_]\w*$|^$`)
)

// IsGRPCService reports whether name is empty or a valid name of a gRPC service.
func IsGRPCService(name string) bool { return grpcServicePattern.MatchString(name) }

func (m *MethodMatch) validate(f Field) {
	defaultEnum(f.Child("type"), &m.Type, MatchExact, MatchRegexp)
	if m.Service == "" && m.Method == "" {
		f.Refuse("must have a service, a method, or both")
	}

	f.Child("service").Check(checkLength(m.Service, 0, 1024))
	f.Child("method").Check(checkLength(m.Method, 0, 1024))
	if m.Type == MatchRegexp {
		f.Child("service").Check(f.checkRegexp(m.Service))
		f.Child("method").Check(f.checkRegexp(m.Method))
	} else {
		f.Child("service").Check(checkPattern(m.Service, grpcServicePattern,
			"the name of a gRPC service, such as shop.v1.Cart"))
		f.Child("method").Check(checkPattern(m.Method, grpcMethodPattern, "the name of a gRPC method, such as AddItem"))
	}
}

// StreamRoute is the spec of a TCPRoute or UDPRoute.
type StreamRoute struct {
	Rules []StreamRule `json:"rules"`
	RouteParents
}

func (f Field) isV1alpha2() bool { return strings.HasSuffix(f.apiVersion, "/v1alpha2") }

func (s *StreamRoute) validate(f Field) {
	s.RouteParents.validate(f)
	most := 1
	if f.isV1alpha2() {
		most = 16
	}
	validateList(f.Child("rules"), s.Rules, 1, most)
	requireDistinct(f.Child("rules"), s.Rules, "name", func(r StreamRule) SectionName { return r.Name })
}

type StreamRule struct {
	Name        SectionName        `json:"name"`
	BackendRefs []BackendReference `json:"backendRefs"`
}

func (r *StreamRule) validate(f Field) { validateList(f.Child("backendRefs"), r.BackendRefs, 1, 16) }

type TLSRoute struct {
	Hostnames []Hostname `json:"hostnames"`
	StreamRoute
}

func (s *TLSRoute) validate(f Field) {
	s.StreamRoute.validate(f)
	if f.isV1alpha2() {
		requireElements(f.Child("hostnames"), s.Hostnames, 0, 1024)
		return
	}
	requireElements(f.Child("hostnames"), s.Hostnames, 1, 1024)
	for i, host := range s.Hostnames {
		f.Child("hostnames").element(i).Check(CheckNotIP(string(host)))
	}
}

// CheckNotIP checks that host is not an IP address.
func CheckNotIP(host string) string {
	if _, err := netip.ParseAddr(host); err == nil {
		return "must be a name, not an IP address"
	}
	return ""
}

// toPathCondition matches the path "/service/method" of a gRPC call. The gateway's order of exact paths, prefixes and
// expressions is then the API's order of service and method, service alone, and method alone.
func (m *MethodMatch) toPathCondition() PathCondition {
	service := strings.TrimPrefix(m.Service, ".")
	switch {
	case m.Type == MatchRegexp:
		return PathCondition{Regexp: "/" + toSegmentPattern(m.Service) + "/" + toSegmentPattern(m.Method)}
	case service == "":
		return PathCondition{Regexp: "/[^/]+/" + m.Method}
	case m.Method == "":
		return PathCondition{Prefix: "/" + service}
	}

	return PathCondition{Path: "/" + service + "/" + m.Method}
}

// toSegmentPattern turns an expression for a whole name into one for a segment of a path, where "^" and "$" would never
// match.
func toSegmentPattern(expression string) string {
	if parsed, err := syntax.Parse(expression, syntax.Perl); err == nil && dropAnchors(parsed) {
		expression = parsed.String()
	}
	return "(?:" + cmp.Or(expression, "[^/]+") + ")"
}

func dropAnchors(re *syntax.Regexp) (hadAny bool) {
	switch re.Op {
	case syntax.OpBeginText, syntax.OpEndText, syntax.OpBeginLine, syntax.OpEndLine:
		re.Op, hadAny = syntax.OpEmptyMatch, true
	}
	for _, sub := range re.Sub {
		hadAny = dropAnchors(sub) || hadAny
	}
	return hadAny
}
