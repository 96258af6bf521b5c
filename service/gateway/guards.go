package gateway

import (
	"cmp"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"unicode"

	"github.com/clusterparts/clusterparts/service/gateway/internal/notfound"
)

// A guard is a route's Auth or Access. Many servers ignore a final slash and the case of paths and methods, and answer
// HEAD with the code for GET. So a request for a host with guards or limits is also matched in those readings. It is
// rejected if it would avoid a guard, and counts against the limits that it would avoid.

var errAvoidsGuard = &refusal{
	http.StatusBadRequest,
	"another route's Auth or Access would apply if case or a final slash were ignored, or HEAD were GET",
}

func (p *policy) isGuarded() bool { return p.auth != nil || p.access != nil }

func (p *policy) hasGuardOrLimit() bool {
	return p.isGuarded() || len(p.clientLimits)+len(p.laterLimits) > 0
}

func (r *Route) hasGuardOrLimit() bool {
	return r.Auth != nil || r.Access != nil || len(r.RateLimits)+len(r.Quotas) > 0
}

// isOpen reports whether the route asks nothing about who the client is.
func (p *policy) isOpen() bool {
	a := p.access
	return p.auth == nil && (a == nil || a.Certificate == nil && !a.asksForProof())
}

// hasGuardsOf reports whether p makes each check of the other's guard. Checks that cannot be compared differ.
func (p *policy) hasGuardsOf(other *policy) bool {
	if other.auth != nil && !reflect.DeepEqual(p.auth, other.auth) {
		return false
	}

	own, wanted := p.access, other.access
	if wanted == nil || own == wanted {
		return true
	}

	own = cmp.Or(own, &access{})
	switch {
	case wanted.HTTPSOnly && !own.HTTPSOnly,
		wanted.Certificate != nil && !reflect.DeepEqual(own.Certificate, wanted.Certificate),
		wanted.InFlight > 0 && (own.InFlight == 0 || own.InFlight > wanted.InFlight):
		return false
	case wanted.asksForProof() && own.SatisfyAny: // then each further proof is another way in
		return wanted.SatisfyAny && own.hasProofsOf(wanted) && wanted.hasProofsOf(own)
	}

	return own.hasProofsOf(wanted)
}

// asksForProof reports whether a has one of the three checks that SatisfyAny chooses among.
func (a *access) asksForProof() bool { return len(a.Allow)+len(a.Deny) > 0 || a.asksForCredentials() }

func (a *access) hasProofsOf(other *access) bool {
	return (len(other.Allow) == 0 || slices.Equal(a.Allow, other.Allow)) &&
		(len(other.Deny) == 0 || slices.Equal(a.Deny, other.Deny)) &&
		(other.Passwords == nil || reflect.DeepEqual(a.Passwords, other.Passwords)) &&
		(other.external == nil || reflect.DeepEqual(a.external, other.external))
}

// guardKinds says which matchers with guards or limits a host has, so that other hosts, and most requests, need no
// second look.
type guardKinds uint8

const (
	lowerCaseGuard guardKinds = 1 << iota // a path in lower case that misses it does so in any case
	mixedCaseGuard                        // it has capitals, or an expression that heeds case
	noSlashGuard                          // a path may miss it by having a final slash
	slashGuard                            // a path may miss it by lacking one
)

// foldedPath is a path in lower case, of the host whose slots begin at from.
type foldedPath struct {
	from uint32
	path string
}

// noteGuard is called for each matcher that a host gets.
func (t *routeTable) noteGuard(paths *pathTable, m *matcher) {
	if !m.hasGuardOrLimit() {
		return
	}

	paths.guards |= lowerCaseGuard | m.slashKinds()
	if c := m.conditions; c != nil && (c.caseless != c.expression() || c.start != c.foldedStart) {
		paths.guards |= mixedCaseGuard
	}

	key := foldedPath{paths.from, foldPath(m.path)}
	if key.path == m.path || slices.Contains(t.spellings[key], m.path) {
		return
	}

	if t.spellings == nil {
		t.spellings = map[foldedPath][]string{}
	}

	paths.guards |= mixedCaseGuard
	t.spellings[key] = append(t.spellings[key], m.path)
	t.longestFolded = max(t.longestFolded, len(key.path))
}

// slashKinds returns how a final slash can make a path miss the matcher.
func (m *matcher) slashKinds() guardKinds {
	switch {
	case m.kind == regexpPath:
		return noSlashGuard | slashGuard
	case strings.HasSuffix(m.path, "/"), m.conditions != nil && strings.HasSuffix(m.conditions.start, "/"):
		return slashGuard
	case m.kind == exactPath:
		return noSlashGuard
	}

	return 0
}

// foldPath returns the same for all normal paths that differ only in case. Upper case comes first, for letters such as
// "ſ" that only it maps to ASCII.
func foldPath(normal string) string {
	if !strings.Contains(normal, "%") {
		return strings.ToLower(normal)
	}
	return mapLetters(normal, func(r rune) rune { return unicode.ToLower(unicode.ToUpper(r)) })
}

// mapLetters changes the letters of a normal path, also the encoded ones, and returns a normal path.
func mapLetters(normal string, change func(rune) rune) string {
	text := make([]byte, 0, len(normal))
	for normal != "" {
		b, length := decodePathByte(normal)
		if b > unicode.MaxASCII {
			text = append(text, b)
		} else {
			text = append(text, normal[:length]...) // an encoded delimiter stays encoded
		}
		normal = normal[length:]
	}

	return normalizePath(strings.Map(change, string(text)))
}

// guardSearch looks for the guards and limits that a request would meet in other readings.
type guardSearch struct {
	table   *routeTable
	host    string
	serving *matcher       // of the request as it was sent
	limits  []avoidedLimit // found so far, each once

	// The current reading.
	path, folded       string
	sentPath, sentFold string   // the two before their final slash was added or removed; empty: it was not
	winner             *matcher // of the path before that, which may be a lenient form; nil: none
}

// avoidedLimit is a limit of the route that a request would get in another reading.
type avoidedLimit struct {
	limit   *limit
	isLater bool // it is among policy.laterLimits
	matcher *matcher
	path    string // in that reading
}

// avoidsGuard searches all readings of a path, and notes their limits. It is given the kinds of guards that
// findRouteAndGuards has passed on its way to the winner.
func (s *guardSearch) avoidsGuard(r *http.Request, path string, winner *matcher, kinds guardKinds) bool {
	if _, isNotFound := s.serving.handler.(notfound.Handler); isNotFound || s.serving.redirect != nil {
		return false // it reaches no server
	}

	s.path, s.folded, s.winner = path, foldPath(path), winner
	s.sentPath, s.sentFold = "", ""
	if (s.folded != s.path || kinds&mixedCaseGuard != 0) && s.findsGuard(r) {
		return true
	}
	if s.findsGuardOfOtherMethod(r) {
		return true
	}

	s.sentPath, s.sentFold = s.path, s.folded
	switch hasSlash := strings.HasSuffix(path, "/"); {
	case hasSlash && kinds&noSlashGuard != 0 && path != "/":
		s.path, s.folded = strings.TrimSuffix(s.path, "/"), strings.TrimSuffix(s.folded, "/")
	case !hasSlash && kinds&slashGuard != 0:
		s.path += "/"
		s.folded = foldPath(s.path)
	default:
		return false
	}

	return s.findsGuard(r) || s.findsGuardOfOtherMethod(r)
}

func (s *guardSearch) findsGuardOfOtherMethod(r *http.Request) bool {
	method := strings.ToUpper(r.Method)
	if method != r.Method && s.findsGuard(withMethod(r, method)) {
		return true
	}

	return method == http.MethodHead && s.findsGuard(withMethod(r, http.MethodGet))
}

func withMethod(r *http.Request, method string) *http.Request {
	return &http.Request{Method: method, Host: r.Host, URL: r.URL, Header: r.Header}
}

// findsGuard goes through the host's patterns up to the winner's.
func (s *guardSearch) findsGuard(r *http.Request) (found bool) {
	s.table.visitHost(s.host, func(h hostPaths, severalLabels bool) bool {
		hasWinner := s.winner != nil && !(severalLabels && s.winner.oneLabel) && h.hasMatcher(s.winner)
		found = h.guards != 0 && s.findsGuardAmong(h, r, severalLabels, hasWinner)
		return !found && !hasWinner
	})
	return found
}

func (h hostPaths) hasMatcher(wanted *matcher) bool {
	m := h.firstMatcherOf(wanted.path)
	for m != nil && m != wanted {
		m = m.next
	}
	return m != nil
}

func (h hostPaths) firstMatcherOf(path string) *matcher {
	if h.lengths&(1<<(uint(len(path))%32)) == 0 {
		return nil
	}
	slot, _ := h.findSlot(h.pathTable, path)
	return h.matcherAt(*slot)
}

// findsGuardAmong tries the matchers with guards or limits of one host pattern that would go before the winner.
func (s *guardSearch) findsGuardAmong(h hostPaths, r *http.Request, severalLabels, hasWinner bool) bool {
	shortest := 0
	if hasWinner && s.winner.kind == exactPath {
		shortest = len(s.folded)
	} else if hasWinner {
		shortest = len(s.folded) - len(trimSegments(s.folded, strings.Count(s.winner.path, "/")))
	}

	end := len(s.folded)
	if longest := max(h.longest, h.longestFolded); end > longest {
		end = strings.LastIndexByte(s.folded[:longest+1], '/')
	}

	findsUnder := func(path string) bool {
		for m := h.firstMatcherOf(path); m != nil && m != s.winner; m = m.next {
			switch {
			case !m.hasGuardOrLimit(), severalLabels && m.oneLabel, m.kind == exactPath && end < len(s.folded):
			case hasWinner && end == shortest && m.yieldsTo(s.winner):
			case s.isAvoided(m, r):
				return true
			}
		}
		return false
	}

	for ; end >= shortest; end = strings.LastIndexByte(s.folded[:end], '/') {
		path := s.folded[:end]
		if findsUnder(path) || slices.ContainsFunc(h.spellings[foldedPath{h.from, path}], findsUnder) {
			return true
		}
	}

	return false
}

// yieldsTo compares matchers whose paths differ at most in case and a final slash. The winner keeps a tie: a route that
// spells out "/Admin" or HEAD beside a guard for "/admin" or GET means it. Different expressions go by their order
// instead.
func (m *matcher) yieldsTo(winner *matcher) bool {
	if m.kind == exactPath && winner.kind == exactPath { // a final slash makes neither the longer one
		return m.conditions.specificity() <= winner.conditions.specificity()
	}

	a, b := *m, *winner
	a.index, b.index = 0, 0
	order := comparePrecedence(a, b)
	if order == 0 && m.kind == regexpPath {
		return m.conditions.expression().String() == winner.conditions.expression().String()
	}
	return order >= 0
}

// isAvoided reports whether the request avoids a guard by missing the matcher, and notes the limits that it avoids.
func (s *guardSearch) isAvoided(m *matcher, r *http.Request) bool {
	other, spelt := s.findRouteInSpellingOf(m, r)
	if other == nil || s.sentPath != "" && s.matchesSentPath(m) {
		return false
	}

	s.noteLimits(other, spelt)
	return m.isGuarded() && !s.serving.hasGuardsOf(other.policy) // it compares each password, so it comes last
}

// findRouteInSpellingOf returns the route that the request would get in the spelling of a matcher, and that spelling.
// The route may be an open one below the matcher, and is nil if no spelling fits.
func (s *guardSearch) findRouteInSpellingOf(m *matcher, r *http.Request) (other *matcher, spelt string) {
	c := cmp.Or(m.conditions, &conditions{})
	if !c.holdBesidesPath(r) || !strings.HasPrefix(s.folded, c.foldedStart) {
		return nil, ""
	}

	switch {
	case m.kind != regexpPath:
		literal := cmp.Or(c.start, m.path)
		restOfSegment, _, _ := strings.Cut(s.folded[len(foldPath(literal)):], "/")
		spelt = literal + restOfSegment + trimSegments(s.path, strings.Count(literal, "/"))
	case c.matchesPath(c.expression(), s.folded):
		spelt = s.folded
	case c.matchesInAnyCase(s.path, s.folded): // an expression does not tell its spelling
		return m, s.folded
	default:
		return nil, ""
	}

	return s.table.findRoute(r, s.host, spelt), spelt
}

// matchesSentPath reports whether the final slash makes no difference to a matcher of the current reading. The matcher
// has then been judged with the path as it was sent, which may have an open route that the other path misses.
func (s *guardSearch) matchesSentPath(m *matcher) bool {
	c := m.conditions
	switch m.kind {
	case exactPath:
		return false
	case regexpPath:
		return c.matchesPath(c.expression(), s.sentFold) || c.matchesInAnyCase(s.sentPath, s.sentFold)
	default:
		return c == nil || strings.HasPrefix(s.sentFold, c.foldedStart)
	}
}

// noteLimits leaves out what counts the request already, since routes can share a limit by its name.
func (s *guardSearch) noteLimits(other *matcher, path string) {
	note := func(limits []limit, isLater bool) {
		for i := range limits {
			l := &limits[i]
			isNoted := slices.ContainsFunc(s.limits, func(a avoidedLimit) bool { return a.limit.id == l.id })
			if !isNoted && !s.serving.hasLimit(l.id) {
				s.limits = append(s.limits, avoidedLimit{limit: l, isLater: isLater, matcher: other, path: path})
			}
		}
	}

	note(other.clientLimits, false)
	note(other.laterLimits, true)
}

func (p *policy) hasLimit(id string) bool {
	hasID := func(l limit) bool { return l.id == id }
	return slices.ContainsFunc(p.clientLimits, hasID) || slices.ContainsFunc(p.laterLimits, hasID)
}

func (c *conditions) matchesInAnyCase(path, folded string) bool {
	if c.matchesPath(c.caseless, folded) {
		return true
	}

	// A Regexp sees letters beyond ASCII encoded, and so cannot ignore their case itself.
	return strings.Contains(path, "%") &&
		(c.matchesPath(c.caseless, path) || c.matchesPath(c.caseless, mapLetters(path, unicode.ToUpper)))
}
