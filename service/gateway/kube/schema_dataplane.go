package kube

import (
	"errors"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// The gateway refuses a few values that the API server takes, and it refuses a Spec as a whole. So it is asked about
// each such value while the manifest is decoded, which keeps its rules in one place.

// dataplane answers the questions of package routespec.
type dataplane struct{}

func (dataplane) CheckPath(c routespec.PathCondition) string { return checkServableMatch(toMatch(c)) }
func (dataplane) CheckChangeableHeader(name routespec.HeaderName) string {
	return checkChangeableHeader(name)
}
func (dataplane) CheckMatchableHeader(name routespec.HeaderName) string {
	return checkMatchableHeader(name)
}

func (dataplane) CheckOrigin(origin string) string {
	return checkServable(gateway.Route{CORS: &gateway.CORS{Origins: []string{origin}}})
}

func toMatch(c routespec.PathCondition) gateway.Match {
	return gateway.Match{Path: c.Path, Prefix: c.Prefix, Regexp: c.Regexp}
}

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

func checkPath(path string) string { return routespec.CheckPath(path, dataplane{}) }

func checkRegexp(expression string) string {
	return checkServableMatch(gateway.Match{Regexp: expression})
}

func checkChangeableHeader(name routespec.HeaderName) string {
	if name == "" {
		return "" // reported as missing
	}
	return checkServable(gateway.Route{RequestHeaders: &gateway.HeaderChanges{Remove: []string{string(name)}}})
}

func checkMatchableHeader(name routespec.HeaderName) string {
	if name == "" {
		return "" // reported as missing
	}
	return checkServableMatch(gateway.Match{Headers: []gateway.ValueMatch{{Name: string(name)}}})
}
