package kube

import (
	"reflect"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// A route that is invalid, or has lost its host to a route of the other kind, is not served here. Another controller
// may serve it, so its rules that may be guarded keep their requests and answer 500.

// unservedRule is what can be read of a rule.
type unservedRule struct {
	ruleActions
	matches   []gateway.Match
	isWidened bool // it matches more than was written, and so with less precedence
}

// closeGuardedRules adds the routes that answer 500. served is the last valid value of an invalid route, or nil.
func (t *translator) closeGuardedRules(r *routeState, served *object) {
	t.attachToNamedParents(r)
	var names []string
	for _, l := range r.unserved {
		names = append(names, l.names...)
	}

	if len(names) == 0 && r.err == nil {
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

	suffix, servedRules := "/unserved", []unservedRule(nil)
	if served != nil {
		suffix, servedRules = suffix+"-newer", newRouteState(served).readUnservedRules()
	}

	const reason = "is not served, and may restrict access"
	for i, rule := range r.readUnservedRules() {
		// With a last valid value, that stands for the route, unless the newer one asks for a check.
		mayGuard := served == nil && t.mayHaveGuard(r, i, &rule) ||
			served != nil && r.mayAddFilter(i, &rule, servedRules)
		if !isAnnotated && !mayGuard && !t.hasForeignGuard(r, &rule) {
			continue
		}

		path := indexPath("spec.rules", i)
		switch {
		case len(names) == 0:
			t.warn(r.object, path, "%s; no listener is known to take it, so other routes may take its requests", reason)
			continue
		case rule.isWidened || r.remains.hasLostPlace || r.remains.mayHideMatches(i):
			t.warn(r.object, path,
				"%s; what can be read of its requests is refused (500), but other routes may take some", reason)
		default:
			t.warn(r.object, path, "%s; its requests are refused (500)", reason)
		}

		route := failingRoute(gateway.Route{
			Name:      indexPath(r.key+"/", i) + suffix,
			Listeners: slices.Clone(names),
			Hosts:     toStrings(r.hostnames),
			Matches:   rule.matches,
		}, r.String()+": "+path+" "+reason)

		t.addUnservedRoute(r, route, rule.isWidened)
		if len(r.remains.hosts) > 0 { // in addition, since a wrong guess must not narrow the route
			route.Name, route.Hosts = route.Name+"-hosts", toStrings(r.remains.hosts)
			t.addUnservedRoute(r, route, rule.isWidened)
		}

		if !r.isHTTP() {
			return // the first rule takes all traffic
		}
	}
}

func (r *routeState) isHTTP() bool { return r.kind == kindHTTPRoute || r.kind == kindGRPCRoute }

func (t *translator) addUnservedRoute(r *routeState, route gateway.Route, winsTies bool) {
	switch spec := &t.result.Spec; {
	case !r.isHTTP():
		spec.Streams = append(spec.Streams, gateway.StreamRoute{
			Name:      route.Name,
			Listeners: route.Listeners,
			Hosts:     route.Hosts,
			Backends:  route.Backends,
		})
	case winsTies:
		t.winnersOfTies = append(t.winnersOfTies, route)
	default:
		spec.Routes = append(spec.Routes, route)
	}
}

// attachToNamedParents finds the listeners of a route whose parentRefs cannot be read, among those that admit it.
func (t *translator) attachToNamedParents(r *routeState) {
	words := r.remains.parentWords
	if len(words) == 0 {
		return
	}

	var named []objectID
	for id := range t.parents {
		if slices.Contains(words, id.name) && (id.namespace == r.namespace || slices.Contains(words, id.namespace)) {
			named = append(named, id)
		}
	}

	slices.SortFunc(named, func(a, b objectID) int { return strings.Compare(a.String(), b.String()) })
	for _, id := range named {
		t.attachRoute(r, &parentReference{}, t.parents[id])
	}
}

// hasForeignGuard reports whether a rule would fail closed even if its route were served.
func (t *translator) hasForeignGuard(r *routeState, rule *unservedRule) bool {
	isForeign := func(f filterSpec) bool {
		return !slices.Contains([]string{
			filterRequestHeaders, filterResponseHeaders, filterMirror, filterRedirect, filterRewrite, filterCORS,
		}, f.Type)
	}

	isGuarded := func(b filteredBackend) bool {
		id := b.targetID(r.namespace)
		if s := t.serviceFor(r.object, id); s != nil {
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

// mayHaveGuard counts every filter, since one that redirects or removes a header protects a backend too, and every
// field of the rule that is unknown here.
func (t *translator) mayHaveGuard(r *routeState, index int, rule *unservedRule) bool {
	if len(rule.Filters) > 0 || slices.ContainsFunc(rule.BackendRefs, func(b filteredBackend) bool {
		return len(b.Filters) > 0
	}) ||
		t.options.ExtendRoute != nil && r.isHTTP() || r.remains.hasStrayFilter {
		return true
	}

	own := indexPath("spec.rules", index)
	for _, fault := range appendFieldErrors(nil, "", r.err) {
		if strings.HasPrefix(fault.Path, "spec.rules[") && !strings.HasPrefix(fault.Path, own) {
			continue
		}
		// A policy may go by the name.
		isLost := fault.Path == own || fault.Path == own+".name" || fault.Path == "spec.rules"
		isUnknown := strings.HasPrefix(fault.Reason, manifest.UnknownField) && strings.Contains(fault.Path, "rule")
		if isLost || isUnknown || strings.Contains(strings.ToLower(fault.Path), "filter") {
			return true
		}
	}

	return false
}

// mayAddFilter reports whether a rule has filters of which not even the type can be read, or names one that guards and
// that the same rule of the last valid value lacks.
func (r *routeState) mayAddFilter(index int, rule *unservedRule, served []unservedRule) bool {
	named := r.remains.strayFilters
	if index < len(r.remains.ruleFilters) {
		named = slices.Concat(named, r.remains.ruleFilters[index])
	}

	same := slices.IndexFunc(served, func(old unservedRule) bool {
		return reflect.DeepEqual(old.matches, rule.matches)
	})

	if same < 0 && rule.isWidened { // its matches do not tell which it is
		same = index
	}
	if slices.ContainsFunc(named, func(typ string) bool {
		return same < 0 || same >= len(served) || !served[same].hasFilter(typ)
	}) {
		return true
	}

	own := indexPath("spec.rules", index)
	return slices.ContainsFunc(appendFieldErrors(nil, "", r.err), func(fault clusterparts.FieldError) bool {
		field := strings.ToLower(fault.Path[strings.LastIndexByte(fault.Path, '.')+1:])
		return strings.Contains(field, "filter") &&
			(strings.HasPrefix(fault.Path, own) || !strings.HasPrefix(fault.Path, "spec.rules["))
	})
}

func (rule *unservedRule) hasFilter(typ string) bool {
	isOfType := func(f filterSpec) bool { return f.Type == typ }
	return slices.ContainsFunc(rule.Filters, isOfType) ||
		slices.ContainsFunc(rule.BackendRefs, func(b filteredBackend) bool {
			return slices.ContainsFunc(b.Filters, isOfType)
		})
}

func (r *routeState) readUnservedRules() (rules []unservedRule) {
	var streams []streamRule
	switch spec := r.body.(type) {
	case *httpRouteSpec:
		for i, written := range spec.Rules {
			rule := unservedRule{ruleActions: written.ruleActions}
			for j, m := range written.Matches {
				at := r.remains.matchAt(i, j)
				match := gateway.Match{
					Headers: rule.readValues(m.Headers, at.child("headers"), true),
					Query:   rule.readValues(m.QueryParams, at.child("queryParams"), false),
				}
				rule.isWidened = rule.isWidened || at.hasFault()
				if at.hasFault("headers", "queryParams", "method") ||
					m.Path.Value == "/" && r.remains.mayHideMatches(i) {
					m.Path = m.Path.blurred()
				}

				match.Method = strings.ToUpper(string(m.Method))
				if match.Method != "" && !slices.Contains(httpMethods, match.Method) {
					match.Method, rule.isWidened = "", true
				}

				rule.addMatch(match, m.Path)
			}

			rule.addStrayPaths(r.remains.pathsOf(i), written.Matches)
			rules = append(rules, rule)
		}
	case *grpcRouteSpec:
		for i, written := range spec.Rules {
			rule := unservedRule{ruleActions: written.ruleActions}
			for j, m := range written.Matches {
				match, at := m.path, r.remains.matchAt(i, j)
				rule.isWidened = rule.isWidened || at.hasFault()
				if at.hasFault("headers") || m.Method == nil && r.remains.mayHideMatches(i) ||
					m.Method != nil && (match.Path+match.Prefix+match.Regexp == "" || checkServableMatch(match) != "") {
					match, rule.isWidened = gateway.Match{Regexp: ".*"}, true
					m := m.Method
					if m != nil && m.Service != "" && m.Type == matchExact &&
						grpcServicePattern.MatchString(m.Service) {
						match = gateway.Match{Prefix: "/" + strings.TrimPrefix(m.Service, ".")}
					}
				}

				match.Headers = rule.readValues(m.Headers, at.child("headers"), true)
				rule.matches = append(rule.matches, match)
			}

			if len(written.Matches) == 0 && r.remains.mayHideMatches(i) {
				rule.matches, rule.isWidened = []gateway.Match{{Regexp: ".*"}}, true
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
		rule := unservedRule{matches: []gateway.Match{{Regexp: ".*"}}, isWidened: true}
		rule.addStrayPaths(r.remains.strayPaths, nil)
		return []unservedRule{rule}
	}

	return rules
}

// blurred returns the path without a type, so that it stands for all paths with its literal beginning.
func (m pathMatch) blurred() pathMatch {
	if m.Type == matchRegexp && m.Value != "/" {
		return m
	}
	return pathMatch{Value: m.Value}
}

// addStrayPaths adds the paths that were written but not decoded. Without them, an open "/api" would take a lost
// "/api/admin".
func (rule *unservedRule) addStrayPaths(paths []string, decoded []httpMatch) {
	for _, path := range paths {
		if !slices.ContainsFunc(decoded, func(m httpMatch) bool { return string(m.Path.Value) == path }) {
			rule.addMatch(gateway.Match{}, pathMatch{Value: nonEmpty(strings.TrimPrefix(path, "^"))})
		}
	}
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
func (rule *unservedRule) readValues(written []valueMatch, at place, areHeaders bool) (matches []gateway.ValueMatch) {
	for i, m := range written {
		match := m.toValueMatch()
		if areHeaders && slices.ContainsFunc(matches, func(m gateway.ValueMatch) bool {
			return strings.EqualFold(m.Name, match.Name)
		}) {
			continue
		}

		if m.Name == "" || areHeaders && checkMatchableHeader(m.Name) != "" {
			rule.isWidened = true
			continue
		}

		if at.element(i).hasFault() {
			match, rule.isWidened = gateway.ValueMatch{Name: match.Name}, true
		}

		matches = append(matches, match)
	}

	return matches
}
