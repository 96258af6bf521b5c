package kube

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/routespec"
)

// routeRemains is what an invalid route says of its requests, in whatever shape. The decoder drops a field with a wrong
// name or type, and the default in its place would close other requests than were meant. It is empty for a valid route.
type routeRemains struct {
	faults faultCounts

	hasLostPlace   bool                 // there is a fault outside the rules, so its hosts or parents may be others
	hosts          []routespec.Hostname // that it may mean besides its hostnames
	parentWords    []string             // names and namespaces, if its parentRefs may be damaged
	rulePaths      [][]string           // by rule
	strayPaths     []string             // outside the list of rules
	hasStrayFilter bool                 // outside the list of rules

	ruleFilters  [][]string // by rule, those of guardingFilters that it names anywhere
	strayFilters []string   // outside the list of rules
}

// guardingFilters are the types of filter that can keep a request, or a part of it, from a backend.
var guardingFilters = []string{"ExtensionRef", "ExternalAuth", routespec.FilterRedirect, routespec.FilterRequestHeaders}

// appendNamedFilters goes by a filter's type and by the field with its settings, since either may be the damaged one.
func appendNamedFilters(types []string, keys, text string) []string {
	for _, typ := range guardingFilters {
		if (strings.EqualFold(text, typ) || strings.Contains(keys, strings.ToLower(typ))) &&
			!slices.Contains(types, typ) {
			types = append(types, typ)
		}
	}
	return types
}

// readRemains also replaces the route's hostnames by those that it means. If there are none, it stands for any host.
func readRemains(body any, data []byte, faults []manifest.Fault) (r routeRemains) {
	hostnames := new([]routespec.Hostname)
	switch spec := body.(type) {
	case *routespec.HTTPRoute:
		hostnames = &spec.Hostnames
	case *routespec.GRPCRoute:
		hostnames = &spec.Hostnames
	case *routespec.TLSRoute:
		hostnames = &spec.Hostnames
	case *routespec.StreamRoute:
	default:
		return r
	}

	var document map[string]any
	_ = json.Unmarshal(data, &document) // it has been parsed before
	for _, key := range []string{"apiVersion", "kind", "metadata", "status"} {
		delete(document, key)
	}

	spec, _ := document["spec"].(map[string]any)
	if rules, isList := spec["rules"].([]any); isList {
		delete(spec, "rules")
		r.rulePaths, r.ruleFilters = make([][]string, len(rules)), make([][]string, len(rules))
		for i, rule := range rules {
			walkTexts(rule, "", func(keys, text string) {
				r.rulePaths[i] = appendIfPath(r.rulePaths[i], keys, text)
				r.ruleFilters[i] = appendNamedFilters(r.ruleFilters[i], keys, text)
				if strings.HasPrefix(keys, ".host") && recoverHostname(text) != "" { // indented too far
					r.hosts = append(r.hosts, recoverHostname(text))
				}
			})
		}
	}

	r.faults, *hostnames = countFaults(faults), nil
	root := place{faults: r.faults}

	r.hasLostPlace = root.hasFault("apiVersion", "metadata", "spec.rules")
	hasLostParent := root.child("spec.parentRefs").hasFault() || spec["parentRefs"] == nil && r.hasLostPlace
	walkTexts(document, "", func(keys, text string) {
		r.strayPaths = appendIfPath(r.strayPaths, keys, text)
		r.strayFilters = appendNamedFilters(r.strayFilters, keys, text)

		r.hasStrayFilter = r.hasStrayFilter || strings.Contains(keys, "filter")
		if hasLostParent && !containsOneOf(keys, "filter", "backend", "match") {
			r.parentWords = append(r.parentWords, strings.Split(text, "/")...)
		}

		switch host := recoverHostname(text); {
		case host == "" || containsOneOf(keys, "filter", "parent"):
		case keys == ".spec.hostnames[]" || keys == ".spec.hostnames" || keys == ".spec.hostname":
			*hostnames = append(*hostnames, host)
		case strings.Contains(keys, "host") || strings.HasSuffix(keys, "[]"): // no other list of a route has bare names
			r.hosts = append(r.hosts, host)
		}
	})

	if _, hasNoHosts := body.(*routespec.StreamRoute); hasNoHosts {
		r.hosts = nil
	}

	return r
}

// maxPathLength is far beyond that of any field of a route, and keeps the work linear.
const maxPathLength = 256

// walkTexts visits the strings of a JSON value. keys is the way to each in lower case, such as ".spec.hostnames[]".
func walkTexts(value any, keys string, visit func(keys, text string)) {
	if len(keys) > maxPathLength {
		return
	}

	switch value := value.(type) {
	case string:
		visit(keys, value)
	case []any:
		for _, element := range value {
			walkTexts(element, keys+"[]", visit)
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			walkTexts(value[key], keys+"."+strings.ToLower(key), visit)
		}
	}
}

// appendIfPath leaves out what a filter redirects or rewrites to, and the values of headers and parameters.
func appendIfPath(paths []string, keys, text string) []string {
	if strings.HasPrefix(strings.TrimPrefix(text, "^"), "/") &&
		!containsOneOf(keys, "filter", "replace", "header", "query") &&
		len(paths) < routespec.MaxMatchesPerRoute {
		return append(paths, text)
	}
	return paths
}

// recoverHostname reads a host that has capitals, a port or a final dot, or is part of a URL. It returns "" if there is
// none.
func recoverHostname(text string) routespec.Hostname {
	if _, rest, isURL := strings.Cut(text, "://"); isURL {
		text = rest
	}
	if end := strings.IndexAny(text, ":/"); end >= 0 {
		text = text[:end]
	}

	text = strings.TrimSuffix(strings.ToLower(strings.TrimSpace(text)), ".")
	if routespec.CheckHostname(text) != "" {
		return ""
	}

	return routespec.Hostname(text)
}

func (r *routeRemains) pathsOf(rule int) []string {
	if rule < len(r.rulePaths) {
		return slices.Concat(r.rulePaths[rule], r.strayPaths)
	}
	return r.strayPaths
}

// mayHideMatches reports whether a rule's matches may have been written, and replaced by the default.
func (r *routeRemains) mayHideMatches(rule int) bool {
	if r.rulePaths == nil {
		return r.hasLostPlace || place{r.faults, "spec.rules"}.hasFault()
	}
	return len(r.strayPaths) > 0 ||
		place{
			r.faults,
			indexPath("spec.rules", rule),
		}.hasFault("name", "filters", "backendRefs", "timeouts", "retry", "sessionPersistence")
}

func (r *routeRemains) matchAt(rule, match int) place {
	return place{r.faults, "spec.rules"}.element(rule).child("matches").element(match)
}

// place is a field of an invalid manifest. The empty path is the whole.
type place struct {
	faults faultCounts
	path   string
}

func (p place) child(name string) place {
	return place{p.faults, strings.TrimPrefix(p.path+"."+name, ".")}
}

func (p place) element(i int) place { return place{p.faults, indexPath(p.path, i)} }

// hasFault reports whether there is one in the field or below it, other than in the children that are named.
func (p place) hasFault(except ...string) bool {
	count := p.faults[p.path]
	for _, name := range except {
		count -= p.faults[p.child(name).path]
	}
	return count > 0
}

// faultCounts holds by path how many faults are in a field or below it.
type faultCounts map[string]int

func countFaults(faults []manifest.Fault) faultCounts {
	counts := faultCounts{}
	for _, f := range faults {
		counts[""]++
		for i, c := range f.Path[:min(len(f.Path), maxPathLength)] + "." {
			if i > 0 && (c == '.' || c == '[') {
				counts[f.Path[:i]]++
			}
		}
	}

	return counts
}
