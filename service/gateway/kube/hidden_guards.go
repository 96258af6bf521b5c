package kube

import (
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// reportHiddenGuards follows the hooks. The Gateway API gives a tie to the older route, even if only the younger one is
// guarded, and no author may fail the reload of all. So the gateway is told to accept that, and the status says it.
func (t *translator) reportHiddenGuards() {
	routes := t.result.Spec.Routes
	for i := range routes {
		routes[i].MayBeHidden = routes[i].Auth != nil || routes[i].Access != nil
	}

	rivals := selectRivals(routes)
	if len(rivals) == 0 {
		return
	}

	compiled, err := compileTranslation(&Translation{Spec: newProbe(rivals)})
	if err != nil {
		return // ExtendSpec has spoiled the Spec, which compiling the whole reports
	}

	isClosed := map[string]bool{}
	for _, r := range rivals {
		isClosed[r.Name] = len(r.Backends) > 0 &&
			!slices.ContainsFunc(r.Backends, func(b gateway.Backend) bool { return b.Invalid == "" })
	}

	for _, w := range compiled.Warnings() {
		if w.Winner != "" && !isClosed[w.Winner] {
			t.reportHiddenGuard(w)
		}
	}
}

// reportHiddenGuard tells the winner's author if the hidden route is the application's own.
func (t *translator) reportHiddenGuard(w gateway.Warning) {
	o := t.sourceOf(w.Route)
	if o == nil {
		o = t.sourceOf(w.Winner)
	}

	if o == nil {
		warning := clusterparts.FieldError{Object: "gateway.Spec", Reason: w.String()}
		t.result.Warnings = append(t.result.Warnings, warning)
		return
	}

	t.warn(o, "", "%v", w)
	parents := t.result.Statuses[o.key].Parents
	for i := range parents {
		conditions := parents[i].Conditions
		if conditions.Find(conditionAccepted).Status != "True" {
			continue
		}

		j := slices.IndexFunc(conditions, func(c Condition) bool { return c.Type == conditionPartiallyInvalid })
		if j >= 0 {
			conditions[j].Message = problemf("", "%s; %v", conditions[j].Message, w).message
		} else {
			hidden := problemf("GuardHidden", "Dropped Rule or match: %v", w)
			parents[i].Conditions = append(conditions, t.newTrueCondition(o, conditionPartiallyInvalid, hidden))
		}
	}
}

// sourceOf returns the object that a route's name begins with, or nil.
func (t *translator) sourceOf(route string) *object {
	parts := strings.SplitN(route, "/", 4)
	if len(parts) < 4 {
		return nil
	}
	return t.objects[objectID{parts[0], parts[1], parts[2]}]
}

// matchKey is equal for matches of which one may hide the other.
type matchKey struct{ host, path, expression string }

func visitMatchKeys(r *gateway.Route, visit func(matchKey)) {
	hosts, matches := r.Hosts, r.Matches
	if len(hosts) == 0 {
		hosts = []string{""}
	}
	if len(matches) == 0 {
		matches = []gateway.Match{{}}
	}

	for _, m := range matches {
		path := pathKey(m.Prefix + m.Path + m.Start)
		for _, host := range hosts {
			visit(matchKey{strings.ToLower(host), path, m.Regexp + m.Pattern})
		}
	}
}

// selectRivals returns the few routes that have a host and path in common with a guarded one, and those.
func selectRivals(routes []gateway.Route) (rivals []gateway.Route) {
	uses := map[matchKey]int{}
	for i := range routes {
		if routes[i].MayBeHidden {
			visitMatchKeys(&routes[i], func(key matchKey) { uses[key]++ })
		}
	}

	if len(uses) == 0 {
		return nil
	}

	for i := range routes {
		if !routes[i].MayBeHidden {
			visitMatchKeys(&routes[i], func(key matchKey) {
				if uses[key] > 0 {
					uses[key]++
				}
			})
		}
	}

	for i := range routes {
		isRival := false
		visitMatchKeys(&routes[i], func(key matchKey) { isRival = isRival || uses[key] > 1 })
		if isRival {
			rivals = append(rivals, routes[i])
		}
	}

	return rivals
}

// newProbe returns a Spec with only the matches and guards of some routes, on listeners without sockets.
func newProbe(routes []gateway.Route) gateway.Spec {
	var spec gateway.Spec
	isListener := map[string]bool{}
	for _, r := range routes {
		spec.Routes = append(spec.Routes, gateway.Route{
			Name: r.Name, Listeners: r.Listeners, Hosts: r.Hosts, OneLabelWildcards: r.OneLabelWildcards,
			Matches: r.Matches, Auth: r.Auth, Access: r.Access, MayBeHidden: true,
		})

		for _, name := range r.Listeners {
			if !isListener[name] {
				isListener[name] = true
				host := "l" + strconv.Itoa(len(spec.Listeners)) // the listeners of a socket must differ in it
				spec.Listeners = append(spec.Listeners, gateway.Listener{Name: name, Host: host})
			}
		}
	}

	return spec
}
