package gateway

import (
	"cmp"
	"mime"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/internal/regexpsize"
)

// Match is a set of conditions that a request must all satisfy. The zero value matches any request.
//
// Among the matches for one host, the first of these that differs decides, as in the Gateway API: an exact path; the
// longer prefix; a method; more headers, among which cookies and MediaType count; more query parameters; the earlier
// route. Regular expressions come after all prefixes but "/".
//
// Paths are compared in a normal form, in which "%61" equals "a" but "%2F" does not equal "/". Case and a final slash
// count. But many servers ignore both and treat HEAD as GET, so a request gets 400 if in such a reading it would meet
// an Auth or Access that its own route lacks. It also counts against the RateLimits and Quotas that it would meet. A
// route that spells out the other case, HEAD, or in Path the other ending keeps its requests to itself.
//
// An expression may have at most 10,000 bytes, and compile to at most 10,000 instructions: about one for each character
// or class, where "x{1,n}" counts x and a branch n times, and a large class such as \pL counts about 30.
type Match struct {
	// Prefix, Path, Regexp, Start and Pattern match the path. Set at most one of the five. Only Regexp and Pattern have
	// wildcards; in the other fields, "*" and "{id}" are literal.
	Prefix string // by whole segments: "/api" and "/api/" both match "/api" and "/api/users", but not "/apis"
	Path   string // exactly
	Regexp string // RE2 syntax; it must match the whole path
	Start  string // a prefix of characters: "/api" matches "/apis" too. It ranks among the prefixes by its length

	// Pattern is an expression in RE2 syntax, as in a location of nginx. The expression is searched for in the path,
	// which is decoded and has its slashes merged, and a [Template] can use the expression's groups. If two patterns
	// match, the earlier route wins, whatever other conditions the routes have.
	Pattern string

	Method  string
	Headers []ValueMatch // repeated ones are joined by ","; of those that frame a message, only Upgrade can be matched
	Query   []ValueMatch // the first value counts
	Cookies []ValueMatch

	// MediaType must be named in the Accept header, with at least the parameters that are given here. Media types tell
	// versions of an API apart: "application/vnd.shop.v2+json", "application/json; version=2".
	MediaType string
}

// ValueMatch is a condition on a header, query parameter or cookie. Without Value and Regexp any value will do.
type ValueMatch struct {
	Name   string
	Value  string // exactly
	Regexp string // RE2 syntax; it must match the whole value
}

type pathKind uint8

// The kinds of paths, in the order of precedence. The prefix "/" matches anything, so it has a kind of its own.
const (
	exactPath pathKind = iota
	prefixPath
	regexpPath
	anyPath
)

// matcher is a Match with its route, so that a request waits for one place in memory.
type matcher struct {
	route
	*selector
}

// selector is a compiled Match. Hosts often have the same paths, and then share one, which stays in the cache.
type selector struct {
	path       string      // normal; a prefix has no final slash
	conditions *conditions // nil: none
	next       *matcher    // with the same host and path, and less precedence
	kind       pathKind
	finalSlash bool // the prefix was written with one, which makes it the longer of two that are otherwise equal
	oneLabel   bool
}

// conditions is what a matcher asks besides the path by which it is found.
type conditions struct {
	path    *regexp.Regexp
	pattern *regexp.Regexp
	start   string // normal; the matcher is found by its whole segments
	method  string
	values  []valueCondition // the query parameters come last
	inHead  int              // how many of values are not query parameters

	// For guardSearch.
	caseless    *regexp.Regexp // path or pattern, ignoring case; nil in a route without a guard or limit
	foldedStart string
}

type valueSource string

const (
	inHeader valueSource = "header"
	inCookie valueSource = "cookie"
	inAccept valueSource = "media type"
	inQuery  valueSource = "query parameter"
)

type valueCondition struct {
	source      valueSource
	name, value string
	pattern     *regexp.Regexp
	parameters  map[string]string // of a media type
}

// compileMatchers must be called for each route, in their order.
func (c *compiler) compileMatchers(hosts []string, oneLabel, hasGuardOrLimit bool, matches []Match) {
	rs := c.routes
	rs.firstMatchers, rs.firstHosts =
		append(rs.firstMatchers, int32(rs.matchers.length)), append(rs.firstHosts, int32(len(rs.hostNumbers)))
	for i, host := range hosts {
		rs.hostNumbers = append(rs.hostNumbers, c.numberHost(i, host))
	}

	if len(hosts) == 0 {
		rs.hostNumbers = append(rs.hostNumbers, 0)
	}

	for i := range max(1, len(matches)) {
		s := selector{kind: anyPath, oneLabel: oneLabel}
		if i < len(matches) {
			c.compileMatch(i, &matches[i], &s, hasGuardOrLimit)
		}
		rs.matchers.appendItem(matcher{selector: c.shareSelector(s)})
	}

	c.ownMatchers = int32(rs.matchers.length)
}

func (rs *Routes) hostsOf(route int32) []int32 {
	from, to := spanOf(rs.firstHosts, route, int32(len(rs.hostNumbers)))
	return rs.hostNumbers[from:to]
}

func (rs *Routes) patternsOf(route int32) (patterns []string) {
	for _, host := range rs.hostsOf(route) {
		patterns = append(patterns, rs.hostPatterns[host])
	}
	return patterns
}

func (rs *Routes) upstreamsOf(route int32) []int32 {
	from, to := spanOf(rs.firstUses, route, int32(len(rs.upstreamUses)))
	return rs.upstreamUses[from:to]
}

// matchersOf returns a range of Routes.matchers.
func (c *compiler) matchersOf(route int32) (from, to int32) {
	return spanOf(c.routes.firstMatchers, route, c.ownMatchers)
}

// spanOf returns the range of a route in a list, which ends where that of the next begins.
func spanOf(firsts []int32, route, end int32) (from, to int32) {
	if int(route)+1 < len(firsts) {
		end = firsts[route+1]
	}
	return firsts[route], end
}

// shareSelector remembers two for each hash, so that two common paths do not displace each other.
func (c *compiler) shareSelector(s selector) *selector {
	recent := c.recentSelectors[2*firstSlot(hashForSlot(s.path), len(c.recentSelectors)/2):][:2]
	for _, known := range recent {
		if known != nil && *known == s {
			return known
		}
	}
	shared := &c.selectorSlab.allocate(1)[0]
	*shared, recent[0], recent[1] = s, shared, recent[0]
	return shared
}

func (c *compiler) compileMatch(i int, spec *Match, m *selector, hasGuardOrLimit bool) {
	defer c.prefixFaults(len(c.Faults), "Matches", i)
	start := ""
	switch {
	case spec.countPaths() > 1:
		c.Add("", "must have at most one of Prefix, Path, Regexp, Start and Pattern")
	case spec.Start != "" && spec.Start != "/":
		start = c.checkPath("Start", spec.Start)
		m.kind, m.path = prefixPath, start[:strings.LastIndexByte(start, '/')]
	case spec.Path != "":
		m.kind, m.path = exactPath, c.checkPath("Path", spec.Path)
	case spec.Regexp != "" || spec.Pattern != "":
		m.kind = regexpPath
	case spec.Prefix != "":
		m.path = strings.TrimRight(c.checkPath("Prefix", spec.Prefix), "/")
		if m.path != "" {
			m.kind, m.finalSlash = prefixPath, strings.HasSuffix(spec.Prefix, "/")
		}
	}

	if m.kind != regexpPath && start == "" && spec.Method == "" && spec.MediaType == "" &&
		len(spec.Headers)+len(spec.Query)+len(spec.Cookies) == 0 {
		return
	}
	if spec.Method != "" && (!isToken(spec.Method) || spec.Method != strings.ToUpper(spec.Method)) {
		c.Add("Method", "must be an HTTP method in upper case")
	}

	all := &conditions{path: c.compileRegexp("Regexp", spec.Regexp), method: spec.Method, start: start}
	all.pattern = c.compileSearch("Pattern", spec.Pattern)
	all.foldedStart = foldPath(start)
	if re := all.expression(); re != nil && hasGuardOrLimit {
		all.caseless = c.compileMeasured("", "(?i)"+strings.TrimPrefix(re.String(), "(?i)"))
	}

	c.compileValueMatches(all, "Headers", inHeader, spec.Headers)
	c.compileValueMatches(all, "Cookies", inCookie, spec.Cookies)

	if spec.MediaType != "" {
		name, parameters, err := mime.ParseMediaType(spec.MediaType)
		if err != nil || !strings.Contains(name, "/") {
			c.Add("MediaType", `must be a media type such as "application/json; version=2"`)
		}
		all.values = append(all.values, valueCondition{source: inAccept, name: name, parameters: parameters})
	}

	all.inHead = len(all.values)
	c.compileValueMatches(all, "Query", inQuery, spec.Query)
	m.conditions = all
}

func (m *Match) countPaths() int {
	return min(1, len(m.Prefix)) + min(1, len(m.Path)) + min(1, len(m.Regexp)) + min(1, len(m.Start)) +
		min(1, len(m.Pattern))
}

func (c *compiler) compileValueMatches(into *conditions, field string, source valueSource, specs []ValueMatch) {
	for i, spec := range specs {
		faults := len(c.Faults)
		v := valueCondition{
			source:  source,
			name:    spec.Name,
			value:   spec.Value,
			pattern: c.compileRegexp("Regexp", spec.Regexp),
		}

		if spec.Name == "" || source != inQuery && !isToken(spec.Name) {
			c.Addf("Name", "must be the name of a %s", source)
		}
		if spec.Value != "" && spec.Regexp != "" {
			c.Add("Regexp", "cannot be combined with Value")
		}

		if source == inHeader {
			v.name = http.CanonicalHeaderKey(v.name)
			if isIdentityHeader(v.name) || isFramingHeader(v.name) && v.name != "Upgrade" {
				c.Addf("Name", "the header %s is removed before routes are matched", v.name)
			}
		}

		into.values = append(into.values, v)
		c.prefixFaults(faults, field, i)
	}
}

// compileRegexp returns an expression that must match a whole text, or nil for an empty one.
func (c *compiler) compileRegexp(field, expr string) *regexp.Regexp {
	if expr == "" || !c.checkExpression(field, expr) { // alone first: "a)|(b" would be valid inside the group
		return nil
	}
	return c.compileMeasured(field, "^(?:"+expr+")$")
}

// compileSearch returns an expression that may match any part of a text, or nil for an empty one.
func (c *compiler) compileSearch(field, expr string) *regexp.Regexp {
	if expr == "" || !c.checkExpression(field, expr) {
		return nil
	}
	return c.compileMeasured(field, expr)
}

func (c *compiler) checkExpression(field, expr string) bool {
	_, err := regexpsize.Measure(expr)
	if err != nil {
		c.Add(field, err.Error())
	}
	return err == nil
}

// compileMeasured compiles each expression once, since one annotation of an Ingress may put it into many routes.
func (c *compiler) compileMeasured(field, expr string) *regexp.Regexp {
	if re := c.expressions[expr]; re != nil {
		return re
	}

	re, err := regexp.Compile(expr)
	if err != nil {
		c.Add(field, err.Error())
		return nil
	}

	if c.expressions == nil {
		c.expressions = map[string]*regexp.Regexp{}
	}

	c.expressions[expr] = re
	return re
}

// comparePrecedence orders matchers with the same host and path, from the one that wins.
func comparePrecedence(a, b matcher) int {
	if order := cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(b.writtenLength(), a.writtenLength())); order != 0 {
		return order
	}
	return cmp.Or(cmp.Compare(b.conditions.specificity(), a.conditions.specificity()), cmp.Compare(a.index, b.index))
}

func (m *matcher) writtenLength() int {
	if m.conditions != nil && m.conditions.start != "" {
		return len(m.conditions.start)
	}
	if m.finalSlash {
		return len(m.path) + 1
	}
	return len(m.path)
}

// specificity is larger with a method, then with more headers, then with more query parameters.
func (c *conditions) specificity() int64 {
	if c == nil || c.pattern != nil {
		return 0
	}
	n := int64(c.inHead)<<24 | int64(len(c.values)-c.inHead)
	if c.method != "" {
		n |= 1 << 48
	}
	return n
}

// holdFor reports whether a request with that normal path satisfies all conditions.
func (c *conditions) holdFor(r *http.Request, path string) bool {
	if c == nil {
		return true
	}
	if c.method != "" && c.method != r.Method || c.path != nil && !c.path.MatchString(path) {
		return false
	}
	if !strings.HasPrefix(path, c.start) || c.pattern != nil && !c.pattern.MatchString(decodePath(path)) {
		return false
	}

	return c.holdBesidesPath(r)
}

// expression returns the Regexp or the Pattern, or nil.
func (c *conditions) expression() *regexp.Regexp { return cmp.Or(c.path, c.pattern) }

// matchesPath shows re a normal path as c's own expression sees it.
func (c *conditions) matchesPath(re *regexp.Regexp, path string) bool {
	if c.pattern != nil {
		path = decodePath(path)
	}
	return re.MatchString(path)
}

func (c *conditions) holdBesidesPath(r *http.Request) bool {
	if c.method != "" && c.method != r.Method {
		return false
	}

	for i := range c.values {
		if !c.values[i].holdsFor(r) {
			return false
		}
	}

	return true
}

func (v *valueCondition) holdsFor(r *http.Request) bool {
	var value string
	var found bool
	switch v.source {
	case inHeader:
		value, found = headerValue(r, v.name)
	case inCookie:
		value, found = cookieValue(r.Header, v.name)
	case inQuery:
		value, found = queryValue(r.URL.RawQuery, v.name)
	case inAccept:
		return acceptsMediaType(r.Header, v.name, v.parameters)
	}

	if v.pattern != nil {
		return found && v.pattern.MatchString(value)
	}

	return found && (v.value == "" || v.value == value)
}

// headerValue returns the joined values of a header with a canonical name.
func headerValue(r *http.Request, name string) (string, bool) {
	if name == "Host" {
		return r.Host, true
	}
	values := r.Header[name]
	return strings.Join(values, ","), len(values) > 0
}

// cookieValue is Request.Cookie without allocations.
func cookieValue(h http.Header, name string) (string, bool) {
	for _, line := range h["Cookie"] {
		for pair := range strings.SplitSeq(line, ";") {
			if key, value, _ := strings.Cut(strings.TrimSpace(pair), "="); key == name {
				return strings.Trim(value, `"`), true
			}
		}
	}
	return "", false
}

// queryValue returns the first value of a parameter.
func queryValue(query, name string) (string, bool) {
	for pair := range strings.SplitSeq(query, "&") {
		if key, value, _ := strings.Cut(pair, "="); unescapeQuery(key) == name {
			return unescapeQuery(value), true
		}
	}
	return "", false
}

func unescapeQuery(s string) string {
	if plain, err := url.QueryUnescape(s); err == nil {
		return plain
	}
	return s
}

func acceptsMediaType(h http.Header, name string, parameters map[string]string) bool {
offers:
	for offer := range headerElements(h["Accept"]) {
		offered, has, err := mime.ParseMediaType(offer)
		if err != nil || offered != name || isZeroQuality(has["q"]) {
			continue
		}

		for key, value := range parameters {
			if has[key] != value {
				continue offers
			}
		}

		return true
	}

	return false
}

func isZeroQuality(q string) bool {
	weight, err := strconv.ParseFloat(q, 64)
	return err == nil && weight == 0
}
