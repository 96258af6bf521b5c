package kube

import (
	"cmp"
	"errors"
	"regexp/syntax"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// The gateway refuses a few values that the API server takes, and it refuses a Spec as a whole. So it is asked about
// each such value while the manifest is decoded, which keeps its rules in one place.

// checkServable returns why the gateway would refuse a route, or "".
func checkServable(route gateway.Route) string {
	route.Name = "probe"
	_, err := gateway.NewRoutes(gateway.Spec{Routes: []gateway.Route{route}})
	if fault, ok := errors.AsType[*clusterparts.FieldError](err); ok {
		return fault.Reason
	}
	return ""
}

func checkServableMatch(match gateway.Match) string {
	return checkServable(gateway.Route{Matches: []gateway.Match{match}})
}

// checkServablePath does not ask about the paths that checkPath has settled, which are nearly all.
func checkServablePath(path string) string {
	if !strings.ContainsAny(path, "%;?#\\\x00") {
		return ""
	}
	return checkServableMatch(gateway.Match{Path: path})
}

func checkRegexp(expression string) string {
	return checkServableMatch(gateway.Match{Regexp: expression})
}

func checkChangeableHeader(name headerName) string {
	if name == "" {
		return "" // reported as missing
	}
	return checkServable(gateway.Route{RequestHeaders: &gateway.HeaderChanges{Remove: []string{string(name)}}})
}

func checkMatchableHeader(name headerName) string {
	if name == "" {
		return "" // reported as missing
	}
	return checkServableMatch(gateway.Match{Headers: []gateway.ValueMatch{{Name: string(name)}}})
}

func checkServableOrigin(origin string) string {
	return checkServable(gateway.Route{CORS: &gateway.CORS{Origins: []string{origin}}})
}

// toPathMatch matches the path "/service/method" of a gRPC call. The gateway's order of exact paths, prefixes and
// expressions is then the API's order of service and method, service alone, and method alone.
func (m *methodMatch) toPathMatch() gateway.Match {
	service := strings.TrimPrefix(m.Service, ".")
	switch {
	case m.Type == matchRegexp:
		return gateway.Match{Regexp: "/" + toSegmentPattern(m.Service) + "/" + toSegmentPattern(m.Method)}
	case service == "":
		return gateway.Match{Regexp: "/[^/]+/" + m.Method}
	case m.Method == "":
		return gateway.Match{Prefix: "/" + service}
	}

	return gateway.Match{Path: "/" + service + "/" + m.Method}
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
