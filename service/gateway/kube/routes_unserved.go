package kube

import (
	"reflect"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// A route that is invalid, or has lost its host to a route of the other kind, is not served here. Another controller
// may serve it, so its rules that may be guarded keep their requests and answer 500.

// unservedRule is what can be read of a rule.
type unservedRule struct {
	routespec.RuleActions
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

	isAnnotated := t.hasNewGuardingAnnotation(r, served)

	suffix := "/unserved"
	var servedRules []unservedRule
	if served != nil {
		suffix += "-newer"
		servedRules = newRouteState(served).readUnservedRules()
	}

	guessed := slices.DeleteFunc(toStrings(r.remains.hosts), func(host string) bool {
		return !t.hosts.owns(r.namespace, host)
	})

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
		if len(guessed) > 0 { // in addition, since a wrong guess must not narrow the route
			route.Name += "-hosts"
			route.Hosts = guessed
			t.addUnservedRoute(r, route, rule.isWidened)
		}

		if !r.isHTTP() {
			return // the first rule takes all traffic
		}
	}
}

// hasNewGuardingAnnotation reports whether a route has an annotation that may guard it, and that the last valid value
// lacks. served is that value, or nil.
func (t *translator) hasNewGuardingAnnotation(r *routeState, served *object) bool {
	annotations := t.readAnnotations(r.object)
	annotations.refuseUndecoded()

	return slices.ContainsFunc(annotations.refusals, func(why *refusal) bool {
		if served == nil {
			return true
		}
		value, had := served.annotations[why.annotation]
		return !had || value != r.annotations[why.annotation]
	})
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
		t.attachRoute(r, &routespec.ParentReference{}, t.parents[id])
	}
}

// hasForeignGuard reports whether a rule would fail closed even if its route were served.
func (t *translator) hasForeignGuard(r *routeState, rule *unservedRule) bool {
	isForeign := func(f routespec.Filter) bool {
		return !slices.Contains([]string{
			routespec.FilterRequestHeaders, routespec.FilterResponseHeaders, routespec.FilterMirror,
			routespec.FilterRedirect, routespec.FilterRewrite, routespec.FilterCORS,
		}, f.Type)
	}

	isGuarded := func(b routespec.FilteredBackend) bool {
		id := targetID(&b.NamespacedReference, r.namespace)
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
	hasFilters := func(b routespec.FilteredBackend) bool { return len(b.Filters) > 0 }
	if len(rule.Filters) > 0 || slices.ContainsFunc(rule.BackendRefs, hasFilters) || r.remains.hasStrayFilter {
		return true
	}
	if t.options.ExtendRoute != nil && r.isHTTP() {
		return true
	}

	var errs validation.FieldErrors
	errs.AddErrors("", r.err)

	own := indexPath("spec.rules", index)
	for _, fault := range errs.Faults {
		if strings.HasPrefix(fault.Path, "spec.rules[") && !strings.HasPrefix(fault.Path, own) {
			continue
		}
		// A policy may go by the name.
		isLost := fault.Path == own || fault.Path == own+".name" || fault.Path == "spec.rules"
		isUnknown := fault.IsUnknown() && strings.Contains(fault.Path, "rule")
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
	isNew := func(typ string) bool { return same < 0 || same >= len(served) || !served[same].hasFilter(typ) }
	if slices.ContainsFunc(named, isNew) {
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
	isOfType := func(f routespec.Filter) bool { return f.Type == typ }
	return slices.ContainsFunc(rule.Filters, isOfType) ||
		slices.ContainsFunc(rule.BackendRefs, func(b routespec.FilteredBackend) bool {
			return slices.ContainsFunc(b.Filters, isOfType)
		})
}

func (r *routeState) readUnservedRules() (rules []unservedRule) {
	var streams []routespec.StreamRule
	switch spec := r.body.(type) {
	case *routespec.HTTPRoute:
		for i, written := range spec.Rules {
			rules = append(rules, r.readUnservedHTTPRule(i, written))
		}
	case *routespec.GRPCRoute:
		for i, written := range spec.Rules {
			rules = append(rules, r.readUnservedGRPCRule(i, written))
		}
	case *routespec.TLSRoute:
		streams = spec.Rules
	case *routespec.StreamRoute:
		streams = spec.Rules
	}

	for _, stream := range streams {
		rule := unservedRule{RuleActions: routespec.RuleActions{Name: stream.Name}}
		for _, ref := range stream.BackendRefs {
			rule.BackendRefs = append(rule.BackendRefs, routespec.FilteredBackend{BackendReference: ref})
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

func (r *routeState) readUnservedHTTPRule(index int, written routespec.HTTPRule) unservedRule {
	rule := unservedRule{RuleActions: written.RuleActions}
	for j, m := range written.Matches {
		at := r.remains.matchAt(index, j)
		match := gateway.Match{
			Headers: rule.readValues(m.Headers, at.child("headers"), true),
			Query:   rule.readValues(m.QueryParams, at.child("queryParams"), false),
		}
		rule.isWidened = rule.isWidened || at.hasFault()

		mayBeDefault := m.Path.Value == "/" && r.remains.mayHideMatches(index)
		if mayBeDefault || at.hasFault("headers", "queryParams", "method") {
			m.Path = blurPath(m.Path)
		}

		match.Method = strings.ToUpper(string(m.Method))
		if match.Method != "" && !slices.Contains(routespec.HTTPMethods, match.Method) {
			match.Method = ""
			rule.isWidened = true
		}

		rule.addMatch(match, m.Path, at.child("path").hasFault())
	}

	rule.addStrayPaths(r.remains.pathsOf(index), written.Matches)
	return rule
}

func (r *routeState) readUnservedGRPCRule(index int, written routespec.GRPCRule) unservedRule {
	rule := unservedRule{RuleActions: written.RuleActions}
	for j, m := range written.Matches {
		at := r.remains.matchAt(index, j)
		rule.isWidened = rule.isWidened || at.hasFault()

		match := toMatch(m.Path)
		mayBeLost := m.Method == nil && r.remains.mayHideMatches(index)
		isUnusable := m.Method != nil && (m.Path == routespec.PathCondition{} || checkServableMatch(match) != "")
		if at.hasFault("headers") || mayBeLost || isUnusable {
			match = widenMethod(m.Method)
			rule.isWidened = true
		}

		match.Headers = rule.readValues(m.Headers, at.child("headers"), true)
		rule.matches = append(rule.matches, match)
	}

	if len(written.Matches) == 0 && r.remains.mayHideMatches(index) {
		rule.matches = []gateway.Match{{Regexp: ".*"}}
		rule.isWidened = true
	}

	return rule
}

// widenMethod matches all methods of the gRPC service that m names, or every call if the name cannot be used.
func widenMethod(m *routespec.MethodMatch) gateway.Match {
	if m != nil && m.Service != "" && m.Type == routespec.MatchExact && routespec.IsGRPCService(m.Service) {
		return gateway.Match{Prefix: "/" + strings.TrimPrefix(m.Service, ".")}
	}
	return gateway.Match{Regexp: ".*"}
}

// blurPath returns the path without a type, so that it stands for all paths with its literal beginning.
func blurPath(m routespec.PathMatch) routespec.PathMatch {
	if m.Type == routespec.MatchRegexp && m.Value != "/" {
		return m
	}
	return routespec.PathMatch{Value: m.Value}
}

// addStrayPaths adds the paths that were written but not decoded. Without them, an open "/api" would take a lost
// "/api/admin".
func (rule *unservedRule) addStrayPaths(paths []string, decoded []routespec.HTTPMatch) {
	for _, path := range paths {
		if !slices.ContainsFunc(decoded, func(m routespec.HTTPMatch) bool { return string(m.Path.Value) == path }) {
			rule.addMatch(gateway.Match{}, routespec.PathMatch{
				Value: routespec.NonEmpty(strings.TrimPrefix(path, "^")),
			}, true)
		}
	}
}

// addMatch adds a match for the path to the rule. If the gateway cannot use the path as it is written, the match is
// widened to all paths that start with its literal beginning, so that the requests that it was meant for are caught.
func (rule *unservedRule) addMatch(match gateway.Match, path routespec.PathMatch, hasFault bool) {
	switch value := string(path.Value); {
	case path.Type == routespec.MatchRegexp && !hasFault && checkRegexp(value) == "":
		match.Regexp = value
	case path.Type == routespec.MatchExact && checkPath(value) == "":
		match.Path = value
	case path.Type == routespec.MatchPrefix && checkPath(value) == "":
		match.Prefix = value
	default:
		if path.Type != routespec.MatchRegexp {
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
func (rule *unservedRule) readValues(
	written []routespec.ValueMatch, at place, areHeaders bool,
) (matches []gateway.ValueMatch) {
	for i, m := range written {
		match := toValueMatch(m)
		hasSameName := func(other gateway.ValueMatch) bool { return strings.EqualFold(other.Name, match.Name) }
		if areHeaders && slices.ContainsFunc(matches, hasSameName) {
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
