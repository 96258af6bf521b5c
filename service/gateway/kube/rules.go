package kube

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// translateRules adds a route's rules to the Spec. It also runs for a route that no listener takes, to resolve its
// references.
func (t *translator) translateRules(r *routeState) {
	routes, streams := t.buildRules(r, &gatewayState{}, true)
	groups := []listenerGroup{{listeners: r.listeners}}
	if len(r.policies) > 0 {
		groups = r.groupListenersByTLS(t.sign)
	}

	annotations := t.readAnnotations(r.object)
	for i, group := range groups {
		var names []string
		for _, l := range group.listeners {
			names = append(names, l.names...)
		}

		if len(names) == 0 {
			continue // a route that names no listener would be served by all
		}
		if group.gateway != nil {
			routes, streams = t.buildRules(&routeState{object: r.object, hostnames: r.hostnames}, group.gateway,
				!group.isPassthrough)
		}

		suffix := ""
		if i > 0 {
			suffix = "@" + names[0]
		}

		refusalsOf := func(rule string) []*refusal {
			return slices.Concat(annotations.refusals, t.policiesOn(r.objectID, r.labels, rule),
				t.policiesAbove(group.listeners))
		}

		for j, rule := range routes {
			rule.route.Name, rule.route.Listeners = rule.route.Name+suffix, slices.Clone(names)
			rule.route.GRPCWeb = annotations.wantsGRPCWeb()
			if why := t.addRoute(r.object, string(rule.name), rule.route, refusalsOf(string(rule.name))); why != nil {
				r.noteRefusal(j, why)
			}
		}

		for _, stream := range streams {
			rule := strings.TrimPrefix(stream.Name, r.key+"/")
			if why := t.firstStanding(refusalsOf(rule), nil, nil, nil); why != nil {
				stream.Backends = []gateway.Backend{{Invalid: "failing closed: " + why.String()}}
				r.noteRefusal(0, why)
			}
			stream.Name, stream.Listeners = stream.Name+suffix, names
			t.result.Spec.Streams = append(t.result.Spec.Streams, stream)
		}
	}
}

// noteRefusal makes the route's status tell of a rule that fails closed.
func (r *routeState) noteRefusal(rule int, why *refusal) {
	r.markFailing(rule)
	if !slices.Contains(r.unsupported, why.String()) {
		r.unsupported = append(r.unsupported, why.String())
	}
}

func (r *routeState) markFailing(rule int) {
	if !slices.Contains(r.failingRules, rule) {
		r.failingRules = append(r.failingRules, rule)
	}
}

// listenerGroup is listeners that connect to backends in the same way.
type listenerGroup struct {
	gateway       *gatewayState // has their client certificate
	isPassthrough bool
	listeners     []*listenerState
}

// groupListenersByTLS also tells the route's policies which Gateways use them.
func (r *routeState) groupListenersByTLS(sign int) (groups []listenerGroup) {
	for _, l := range r.listeners {
		g, isPassthrough := l.owner.gateway, l.spec.Protocol == routespec.ProtocolTLS && l.tls == nil
		if !isPassthrough {
			for _, policy := range r.policies {
				policy.users[g] += sign
				if policy.users[g] == 0 {
					delete(policy.users, g)
				}
			}
		}

		i := slices.IndexFunc(groups, func(other listenerGroup) bool {
			return other.isPassthrough == isPassthrough && (isPassthrough || g.hasClientCertificateOf(other.gateway))
		})

		if i < 0 {
			i, groups = len(groups), append(groups, listenerGroup{gateway: g, isPassthrough: isPassthrough})
		}

		groups[i].listeners = append(groups[i].listeners, l)
	}

	return groups
}

func (g *gatewayState) hasClientCertificateOf(other *gatewayState) bool {
	return g.clientSecret == other.clientSecret && (g.certificateProblem == nil) == (other.certificateProblem == nil)
}

// ruleBuilder translates the rules of one route for listeners that connect to backends in the same way.
type ruleBuilder struct {
	*translator
	route    *routeState
	gateway  *gatewayState
	protocol clusterparts.Protocol
	isHTTP   bool
	usesTLS  bool // BackendTLSPolicies apply
}

type builtRule struct {
	name  routespec.SectionName
	route gateway.Route
}

func (t *translator) buildRules(
	r *routeState, g *gatewayState, terminatesTLS bool,
) (routes []builtRule, streams []gateway.StreamRoute) {
	b := ruleBuilder{translator: t, route: r, gateway: g, protocol: clusterparts.TCP}
	switch spec := r.body.(type) {
	case *routespec.HTTPRoute:
		b.isHTTP, b.usesTLS = true, true
		for i := range spec.Rules {
			routes = append(routes, builtRule{spec.Rules[i].Name, b.buildHTTPRule(i, &spec.Rules[i])})
		}
	case *routespec.GRPCRoute:
		b.isHTTP, b.usesTLS = true, true
		for i := range spec.Rules {
			routes = append(routes, builtRule{spec.Rules[i].Name, b.buildGRPCRule(i, &spec.Rules[i])})
		}
	case *routespec.TLSRoute:
		b.usesTLS = terminatesTLS
		streams = append(streams, b.buildStream(spec.Rules))
	case *routespec.StreamRoute:
		if r.kind == kindUDPRoute {
			b.protocol = clusterparts.UDP
		}
		streams = append(streams, b.buildStream(spec.Rules))
	}

	return routes, streams
}

// routeName puts an index in brackets, because a rule's name may be a number too.
func (b *ruleBuilder) routeName(index int, name routespec.SectionName) string {
	if name == "" {
		return indexPath(b.route.key+"/", index)
	}
	return b.route.key + "/" + string(name)
}

func (b *ruleBuilder) buildStream(rules []routespec.StreamRule) gateway.StreamRoute {
	stream := gateway.StreamRoute{Name: b.routeName(0, rules[0].Name), Hosts: toStrings(b.route.hostnames)}
	for i := range rules[0].BackendRefs {
		if backend := b.buildWeightedBackend(&rules[0].BackendRefs[i]); backend.Weight > 0 {
			stream.Backends = append(stream.Backends, backend)
		}
	}

	for i := 1; i < len(rules); i++ {
		b.warn(b.route.object, indexPath("spec.rules", i),
			"is not honoured: the first rule takes all traffic")
	}

	return stream
}

func (b *ruleBuilder) buildHTTPRule(index int, rule *routespec.HTTPRule) gateway.Route {
	route := gateway.Route{Matches: make([]gateway.Match, len(rule.Matches))}
	for i, m := range rule.Matches {
		match := &route.Matches[i]
		*match = gateway.Match{Method: string(m.Method), Headers: b.buildHeaderMatches(index, i, m.Headers)}
		for _, parameter := range m.QueryParams {
			match.Query = append(match.Query, toValueMatch(parameter))
		}

		switch m.Path.Type {
		case routespec.MatchExact:
			match.Path = string(m.Path.Value)
		case routespec.MatchPrefix:
			match.Prefix = string(m.Path.Value)
			if strings.HasSuffix(match.Prefix, "*") {
				b.warn(b.route.object, indexPath(indexPath("spec.rules", index)+".matches", i)+
					".path",
					"is taken as a prefix, not as a pattern")
			}
		default:
			match.Regexp = string(m.Path.Value)
		}
	}

	if timeouts := rule.Timeouts; timeouts != nil {
		route.Timeouts = gateway.Timeouts{Request: timeouts.Request.OrZero(), Backend: timeouts.BackendRequest.OrZero()}
		// A backend may be silent for as long as the manifest gives it, even if the gateway's default is shorter.
		route.Timeouts.Idle = silenceAllowedBy(timeouts)
	}

	if retry := rule.Retry; retry != nil {
		attempts := cmp.Or(int(*retry.Attempts), -1) // the gateway takes 0 for its default
		route.Retry = &gateway.Retry{Attempts: attempts, Backoff: retry.Backoff.OrZero()}
		for _, code := range retry.Codes {
			route.Retry.Statuses = append(route.Retry.Statuses, int(code))
		}
	}

	return b.applyActions(route, index, &rule.RuleActions)
}

// silenceAllowedBy returns 0, for the gateway's default, unless a timeout is longer than a minute or is turned off by
// 0s.
func silenceAllowedBy(timeouts *routespec.Timeouts) time.Duration {
	switch longest := cmp.Or(timeouts.BackendRequest.OrZero(), timeouts.Request.OrZero()); {
	case longest > time.Minute:
		return longest
	case longest == 0 && cmp.Or(timeouts.BackendRequest, timeouts.Request) != nil:
		return gateway.NoTimeout
	}
	return 0
}

func (b *ruleBuilder) buildGRPCRule(index int, rule *routespec.GRPCRule) gateway.Route {
	var route gateway.Route
	for i, m := range rule.Matches {
		match := toMatch(m.Path)
		match.Headers = b.buildHeaderMatches(index, i, m.Headers)
		route.Matches = append(route.Matches, match)
	}
	return b.applyActions(route, index, &rule.RuleActions)
}

func toValueMatch(m routespec.ValueMatch) gateway.ValueMatch {
	if m.Type == routespec.MatchRegexp {
		return gateway.ValueMatch{Name: string(m.Name), Regexp: string(m.Value)}
	}
	return gateway.ValueMatch{Name: string(m.Name), Value: string(m.Value)}
}

func (b *ruleBuilder) buildHeaderMatches(
	rule, match int, headers []routespec.ValueMatch,
) (matches []gateway.ValueMatch) {
	for i, h := range headers {
		if slices.ContainsFunc(matches, func(m gateway.ValueMatch) bool {
			return strings.EqualFold(m.Name, string(h.Name))
		}) {
			path := indexPath(indexPath(indexPath("spec.rules", rule)+".matches", match)+
				".headers", i)
			b.warn(b.route.object, path, "is not honoured: only the first match of a header counts")
		} else {
			matches = append(matches, toValueMatch(h))
		}
	}

	return matches
}

// applyActions completes a route that has its matches.
func (b *ruleBuilder) applyActions(route gateway.Route, index int, rule *routespec.RuleActions) gateway.Route {
	route.Name, route.Hosts = b.routeName(index, rule.Name), toStrings(b.route.hostnames)
	path := indexPath("spec.rules", index)
	unsupported := b.applyRuleFilters(&route, path, rule.Filters)

	for i := range rule.BackendRefs {
		ref := &rule.BackendRefs[i]
		backend := b.buildWeightedBackend(&ref.BackendReference)
		if len(ref.Filters) > 0 {
			b.applyBackendFilters(&backend, indexPath(path+".backendRefs", i), ref.Filters)
		}
		if backend.Weight > 0 { // the gateway takes weights that are all 0 as equal
			route.Backends = append(route.Backends, backend)
		}
	}

	if len(rule.BackendRefs)+len(rule.Filters) == 0 { // as a dash too many before backendRefs leaves it
		b.warn(b.route.object, path, "has no backendRefs, and answers 500")
	}
	if rule.SessionPersistence != nil {
		route.Sticky = b.buildStickyCookie(route.Name, path+".sessionPersistence", rule.SessionPersistence)
	}

	if unsupported != "" {
		b.route.markFailing(index)
		return failingRoute(route, unsupported)
	}

	return route
}

func (b *ruleBuilder) buildStickyCookie(
	routeName, path string, spec *routespec.SessionPersistence,
) *gateway.StickyCookie {
	if spec.Type != "Cookie" {
		b.warn(b.route.object, path, "is not honoured: only type Cookie is supported")
		return nil
	}

	// Each rule has a session of its own, and the cookies may have the same path.
	hash := sha256.Sum256([]byte(routeName))
	lifetime := spec.AbsoluteTimeout.OrZero()
	return &gateway.StickyCookie{
		Name:       cmp.Or(spec.Cookie.Name, "session-"+hex.EncodeToString(hash[:6])),
		Lifetime:   lifetime,
		Persistent: spec.Cookie.IsPermanent(),
		Path:       spec.Cookie.Path,
	}
}
