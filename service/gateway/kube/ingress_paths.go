package kube

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// placement is one way in which requests get to a location.
type placement struct {
	*location
	suffix string // of the route's name
	match  gateway.Match
}

// isByCharacters reports whether the controller that the path was written for takes it as a prefix of characters.
func (l *location) isByCharacters() bool {
	in := l.ingress
	return l.pathType == routespec.PathImplementationSpecific && (in.isNginx || !in.isOpen()) ||
		l.pathType == routespec.PathPrefix && in.annotations.hasTraefik
}

func (t *translator) placePaths(h *virtualHost) []placement {
	if h.isRegex {
		return t.placePatterns(h)
	}
	return t.placeLiterals(h)
}

// placePatterns is for a host with use-regex or rewrite-target. ingress-nginx makes each of its paths an expression
// that ignores case, whatever its type and Ingress, and tries the longest first.
func (t *translator) placePatterns(h *virtualHost) (placements []placement) {
	for _, l := range h.locations {
		p := placement{location: l, match: gateway.Match{Pattern: "(?i)^" + l.path}}
		if err := l.ingress.patterns.Spend(p.match.Pattern); err != nil {
			reason := err.Error()
			if l.ingress.isOpen() && !t.isGuardedByHook(h.name, l) {
				t.warn(l.ingress.object, l.pathField, "gets no requests: %s", reason)
				continue
			}
			l.refuseWidely(reason)
			p.match.Pattern = "(?i)^" + regexp.QuoteMeta(literalStart(l.path))
		}

		placements = append(placements, p)
	}

	slices.SortStableFunc(placements, func(a, b placement) int {
		return cmp.Or(cmp.Compare(len(b.path), len(a.path)), strings.Compare(b.path, a.path))
	})

	return placements
}

// refuseWidely is for a guarded path of which it is not known which requests it takes.
func (l *location) refuseWidely(reason string) *refusal {
	r := &refusal{
		source: l.ingress.object,
		path:   l.pathField,
		reason: reason + ", so it stands for all that begins with " + literalStart(l.path),
	}
	l.refusals = append(l.refusals, r)
	return r
}

// literalStart returns what all paths begin with that a pattern can match, be it an expression or a glob.
func literalStart(pattern string) string {
	pattern = strings.TrimPrefix(pattern, "/~") // Kong's mark
	depth, isInClass := 0, false
	for i := 0; i < len(pattern); i++ {
		switch c := pattern[i]; {
		case c == '\\':
			i++
		case isInClass || c == '[':
			isInClass = c != ']'
		case c == '(':
			depth++
		case c == ')':
			depth--
		case c == '|' && depth <= 0:
			return "/"
		}
	}

	end := strings.IndexFunc(pattern+"$", func(r rune) bool {
		return r > '~' || r <= ' ' || strings.ContainsRune(routespec.PatternMarks+".+?{%;#", r)
	})

	if end > 0 && end < len(pattern) && strings.IndexByte("*?{", pattern[end]) >= 0 {
		end-- // what stands before it may be missing
	}
	if !strings.HasPrefix(pattern[:end], "/") {
		return "/"
	}

	return pattern[:min(end, maxLiteralStart)]
}

// maxLiteralStart keeps a literal start within the size of an expression.
const maxLiteralStart = 1024

var delimiterEscapes = strings.NewReplacer("?", "%3F", "#", "%23")

// placeLiterals is for any other host.
func (t *translator) placeLiterals(h *virtualHost) (placements []placement) {
	for _, l := range h.locations {
		in, path := l.ingress, delimiterEscapes.Replace(l.path)
		isPattern := strings.ContainsAny(l.path, routespec.PatternMarks) && l.pathType != routespec.MatchExact

		reason := routespec.CheckServablePath(path, dataplane{})
		if strings.Contains(path, "/.") {
			reason = checkServableMatch(gateway.Match{Path: path})
		}

		match := gateway.Match{Prefix: path}
		switch {
		case !in.isOpen() && (reason != "" ||
			isPattern && (l.pathType != routespec.PathPrefix || len(in.annotations.refusals) > 0)):
			match = gateway.Match{Start: literalStart(l.path)}
			h.refuseBelow(l, l.refuseWidely(cmp.Or(reason, "may be a pattern of another controller")))
		case reason != "":
			t.warn(in.object, l.pathField, "gets no requests: %s", reason)
			continue
		case l.pathType == routespec.MatchExact:
			match = gateway.Match{Path: path}
		case l.isByCharacters() && path != "/":
			match = gateway.Match{Start: path}
		}

		if isPattern && in.isOpen() && (l.pathType == routespec.PathImplementationSpecific || path != l.path) {
			t.warn(in.object, l.pathField, "is taken as a prefix, not as a pattern")
		}

		placements = append(placements, placement{location: l, match: match})
		keepsOwnPath := (in.isNginx || !in.isOpen()) && reason == "" && l.pathType != routespec.MatchExact
		if keepsOwnPath && h.hasPath(l.path+"/", routespec.PathPrefix) && !h.hasPath(l.path, routespec.MatchExact) {
			// "/a/" would take "/a" too, as the longer prefix. In nginx it does not.
			placements = append(placements, placement{location: l, suffix: "=", match: gateway.Match{Path: path}})
		}
		if match.Prefix != "" && t.followsGuardedPath(h, l) {
			// The gateway would take "/a/" for a way around the guard of that exact "/a", unless it is spelled out too.
			placements = append(placements, placement{location: l, suffix: "=", match: gateway.Match{Path: path}})
		}
	}

	return placements
}

// followsGuardedPath reports whether l is the only location for "/a/", beside a guarded prefix "/a".
func (t *translator) followsGuardedPath(h *virtualHost, l *location) bool {
	bare, hasSlash := strings.CutSuffix(l.path, "/")
	if !hasSlash || l.pathType != routespec.PathPrefix {
		return false
	}

	isRival := func(other *location) bool { return other != l && other.path == l.path }
	isGuardedPrefix := func(other *location) bool {
		return other.path == bare && other.pathType != routespec.MatchExact &&
			(!other.ingress.isOpen() || t.isGuardedByHook(h.name, other))
	}

	return slices.ContainsFunc(h.locations, isGuardedPrefix) && !slices.ContainsFunc(h.locations, isRival) &&
		!h.hasPath(bare, routespec.MatchExact)
}

func (h *virtualHost) hasPath(path, pathType string) bool {
	return slices.ContainsFunc(h.locations, func(l *location) bool { return l.path == path && l.pathType == pathType })
}

// refuseBelow closes the paths that would win against a pattern here, and may lose against it in its own controller. A
// pattern that only ends in a wildcard is a prefix everywhere.
func (h *virtualHost) refuseBelow(pattern *location, r *refusal) {
	start := literalStart(pattern.path)
	if rest, _ := strings.CutPrefix(pattern.path, start); strings.Trim(rest, "/.*()") == "" {
		return
	}
	for _, l := range h.locations {
		if l != pattern && strings.HasPrefix(l.path, start) && !strings.HasPrefix(l.path, acmePath) {
			l.refusals = append(l.refusals, r)
		}
	}
}
