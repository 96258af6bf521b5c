package kube

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// A route that is invalid, or has lost its host to a route of the other kind, is not served here. Another controller may serve it, so
// its rules that may be guarded keep their requests and answer 500.

// unservedRule is what can be read of a rule.
type unservedRule struct {
	ruleActions
	matches   []gateway.Match
	isWidened bool // it matches more than was written
}

// closeGuardedRules adds the routes that answer 500. served is the last valid value of an invalid route, or nil.
func (t *translator) closeGuardedRules(r *routeState, served *object) {
	var names []string
	for _, l := range r.unserved {
		names = append(names, l.names...)
	}
	if len(names) == 0 {
		return
	}
	annotations := t.readAnnotations(r.object)
	annotations.refuseUndecoded()
	isAnnotated := slices.ContainsFunc(annotations.refusals, func(why *refusal) bool {
		if served == nil {
			return true
		}
		value, had := served.annotations[why.annotation]
		return !had || value != r.annotations[why.annotation]
	})
	suffix := "/unserved"
	if served != nil {
		suffix += "-newer"
	}
	const reason = "is not served, and may restrict access"
	for i, rule := range r.readUnservedRules() {
		// With a last valid value, that stands for the route, unless the newer one asks for a check.
		if !isAnnotated && !t.hasForeignGuard(r, &rule) && (served != nil || !t.mayHaveGuard(r, i, &rule)) {
			continue
		}
		path := indexPath("spec.rules", i)
		t.warn(r.object, path, "%s; its requests are refused (500)", reason)
		route := failingRoute(gateway.Route{
			Name: indexPath(r.key+"/", i) + suffix, Listeners: slices.Clone(names), Hosts: toStrings(r.hostnames), Matches: rule.matches,
		}, r.String()+": "+path+" "+reason)
		switch spec := &t.result.Spec; {
		case r.kind != kindHTTPRoute && r.kind != kindGRPCRoute:
			spec.Streams = append(spec.Streams, gateway.StreamRoute{Name: route.Name, Listeners: route.Listeners, Hosts: route.Hosts, Backends: route.Backends})
			return // the first rule takes all traffic
		case rule.isWidened: // it has lost precedence with what could not be read
			t.winnersOfTies = append(t.winnersOfTies, route)
		default:
			spec.Routes = append(spec.Routes, route)
		}
	}
}

// hasForeignGuard reports whether a rule would fail closed even if its route were served.
func (t *translator) hasForeignGuard(r *routeState, rule *unservedRule) bool {
	isForeign := func(f filterSpec) bool {
		return !slices.Contains([]string{filterRequestHeaders, filterResponseHeaders, filterMirror, filterRedirect, filterRewrite, filterCORS}, f.Type)
	}
	isGuarded := func(b filteredBackend) bool {
		id := b.targetID(r.namespace)
		if s := t.services[id]; s != nil {
			for _, port := range s.Ports {
				if t.checkServiceGuards(id, port.Name) != nil {
					return true
				}
			}
		}
		return slices.ContainsFunc(b.Filters, isForeign)
	}
	return slices.ContainsFunc(rule.Filters, isForeign) || slices.ContainsFunc(rule.BackendRefs, isGuarded) ||
		len(t.policiesOn(r.objectID, r.labels, string(rule.Name))) > 0
}

// mayHaveGuard counts every filter, since one that redirects or removes a header protects a backend too, and every field of the
// rule that is unknown here.
func (t *translator) mayHaveGuard(r *routeState, index int, rule *unservedRule) bool {
	if len(rule.Filters) > 0 || slices.ContainsFunc(rule.BackendRefs, func(b filteredBackend) bool { return len(b.Filters) > 0 }) ||
		t.options.ExtendRoute != nil && (r.kind == kindHTTPRoute || r.kind == kindGRPCRoute) {
		return true
	}
	own := indexPath("spec.rules", index)
	for _, fault := range appendFieldErrors(nil, "", r.err) {
		if strings.HasPrefix(fault.Path, "spec.rules[") && !strings.HasPrefix(fault.Path, own) {
			continue
		}
		isLost := fault.Path == own || fault.Path == own+".name" || fault.Path == "spec.rules" // a policy may go by the name
		isUnknown := strings.HasPrefix(fault.Reason, manifest.UnknownField) && strings.Contains(fault.Path, "rule")
		if isLost || isUnknown || strings.Contains(strings.ToLower(fault.Path), "filter") {
			return true
		}
	}
	return false
}

func (r *routeState) readUnservedRules() (rules []unservedRule) {
	var streams []streamRule
	switch spec := r.body.(type) {
	case *httpRouteSpec:
		for _, written := range spec.Rules {
			rule := unservedRule{ruleActions: written.ruleActions}
			for _, m := range written.Matches {
				match := gateway.Match{Headers: rule.readValues(m.Headers, true), Query: rule.readValues(m.QueryParams, false)}
				if match.Method = strings.ToUpper(string(m.Method)); match.Method != "" && !slices.Contains(httpMethods, match.Method) {
					match.Method, rule.isWidened = "", true
				}
				rule.addMatch(match, m.Path)
			}
			rules = append(rules, rule)
		}
	case *grpcRouteSpec:
		for _, written := range spec.Rules {
			rule := unservedRule{ruleActions: written.ruleActions}
			for _, m := range written.Matches {
				match := m.path
				if m.Method != nil && (match.Path+match.Prefix+match.Regexp == "" || checkServableMatch(match) != "") {
					match, rule.isWidened = gateway.Match{Regexp: ".*"}, true
					if service := m.Method.Service; service != "" && m.Method.Type != matchRegexp && grpcServicePattern.MatchString(service) {
						match = gateway.Match{Prefix: "/" + strings.TrimPrefix(service, ".")}
					}
				}
				match.Headers = rule.readValues(m.Headers, true)
				rule.matches = append(rule.matches, match)
			}
			rules = append(rules, rule)
		}
	case *tlsRouteSpec:
		streams = spec.Rules
	case *streamRouteSpec:
		streams = spec.Rules
	}
	for _, stream := range streams {
		rule := unservedRule{ruleActions: ruleActions{Name: stream.Name}}
		for _, ref := range stream.BackendRefs {
			rule.BackendRefs = append(rule.BackendRefs, filteredBackend{backendReference: ref})
		}
		rules = append(rules, rule)
	}
	if len(rules) == 0 && r.err != nil { // they could not be decoded
		return []unservedRule{{}}
	}
	return rules
}

// addMatch takes a path that cannot be used for all paths with its literal beginning.
func (rule *unservedRule) addMatch(match gateway.Match, path pathMatch) {
	switch value := string(path.Value); {
	case path.Type == matchRegexp && checkRegexp(value) == "":
		match.Regexp = value
	case path.Type == matchExact && checkPath(value) == "":
		match.Path = value
	case path.Type == matchPrefix && checkPath(value) == "":
		match.Prefix = value
	default:
		if path.Type != matchRegexp {
			value = "/" + strings.TrimLeft(value, "/")
		}
		match.Start, rule.isWidened = literalStart(strings.TrimPrefix(value, "^")), true
		if match.Start == "/" || checkServableMatch(gateway.Match{Start: match.Start}) != "" {
			match.Start, match.Regexp = "", ".*" // it comes before the prefix "/"
		}
	}
	rule.matches = append(rule.matches, match)
}

// readValues lets any value do for one that cannot be used, and leaves out a condition whose name cannot.
func (rule *unservedRule) readValues(written []valueMatch, areHeaders bool) (matches []gateway.ValueMatch) {
	for _, m := range written {
		match := m.toValueMatch()
		if areHeaders && slices.ContainsFunc(matches, func(m gateway.ValueMatch) bool { return strings.EqualFold(m.Name, match.Name) }) {
			continue
		}
		if m.Name == "" || areHeaders && checkMatchableHeader(m.Name) != "" {
			rule.isWidened = true
			continue
		}
		if m.Type != matchExact && (m.Type != matchRegexp || checkRegexp(match.Regexp) != "") {
			match, rule.isWidened = gateway.ValueMatch{Name: match.Name}, true
		}
		matches = append(matches, match)
	}
	return matches
}

// recoverHostnames gives an invalid route the hosts that it means, where they have capitals, a port or a final dot. If none can be
// recovered, it stands for any host.
func recoverHostnames(body any, data []byte) {
	var hosts *[]hostname
	switch spec := body.(type) {
	case *httpRouteSpec:
		hosts = &spec.Hostnames
	case *grpcRouteSpec:
		hosts = &spec.Hostnames
	case *tlsRouteSpec:
		hosts = &spec.Hostnames
	default:
		return
	}
	var document struct {
		Spec struct{ Hostnames, Hostname json.RawMessage }
	}
	_ = json.Unmarshal(data, &document) // it fills in what fits
	list := cmp.Or(string(document.Spec.Hostnames), string(document.Spec.Hostname))
	var written []string
	_ = json.Unmarshal([]byte("["+strings.Trim(list, "[]")+"]"), &written) // also one name that is no list
	*hosts = nil
	for _, text := range written {
		name, _, _ := strings.Cut(strings.ToLower(strings.TrimSpace(text)), ":")
		if name = strings.TrimSuffix(name, "."); checkHostname(name) == "" {
			*hosts = append(*hosts, hostname(name))
		}
	}
}
