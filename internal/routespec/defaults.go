package routespec

import (
	"encoding/json"
	"slices"
	"strings"
)

// BundleVersion and Channel name the release of the Gateway API whose fields and defaults this package has.
const (
	BundleVersion = "v1.7.1"
	Channel       = "experimental"
)

// publishedDefault is a default in the definitions that the Gateway API publishes. The specs of this package have
// further defaults, which no object shows.
type publishedDefault struct {
	path  []string // "[]" stands for each element of a list
	value string   // JSON
}

// defaultsAt takes the paths below a common one and their values, in turn. An object must come before its members.
func defaultsAt(common string, pathsAndValues ...string) (all []publishedDefault) {
	for pair := range slices.Chunk(pathsAndValues, 2) {
		path := strings.Split(strings.ReplaceAll(common+"."+pair[0], "[]", ".[]"), ".")
		all = append(all, publishedDefault{path, pair[1]})
	}
	return all
}

func referenceDefaults(at, group, kind string) []publishedDefault {
	return defaultsAt(at, "group", `"`+group+`"`, "kind", `"`+kind+`"`)
}

func listenerDefaults() []publishedDefault {
	return slices.Concat(
		defaultsAt("spec.listeners[]",
			"allowedRoutes", `{}`,
			"allowedRoutes.namespaces", `{}`,
			"allowedRoutes.namespaces.from", `"Same"`,
			"allowedRoutes.kinds[].group", `"`+GatewayGroup+`"`,
			"tls.mode", `"Terminate"`),
		referenceDefaults("spec.listeners[].filters.requests[].externalAuth.backendRef", "", "Service"),
		referenceDefaults("spec.listeners[].tls.certificateRefs[]", "", "Secret"),
		pendingDefaults("Accepted", "Programmed"),
		defaultsAt("status.listeners[].supportedKinds[]", "group", `"`+GatewayGroup+`"`),
	)
}

// pendingDefaults are the conditions of an object that no controller has seen.
func pendingDefaults(types ...string) []publishedDefault {
	var conditions []string
	for _, name := range types {
		conditions = append(conditions, `{"type":"`+name+`","status":"Unknown","reason":"Pending",`+
			`"message":"Waiting for controller","lastTransitionTime":"1970-01-01T00:00:00Z"}`)
	}

	return []publishedDefault{
		{[]string{"status"}, `{}`},
		{[]string{"status", "conditions"}, "[" + strings.Join(conditions, ",") + "]"},
	}
}

func routeDefaults() []publishedDefault {
	return slices.Concat(
		referenceDefaults("spec.parentRefs[]", GatewayGroup, "Gateway"),
		referenceDefaults("spec.rules[].backendRefs[]", "", "Service"),
		defaultsAt("spec.rules[].backendRefs[]", "weight", `1`),
		referenceDefaults("status.parents[].parentRef", GatewayGroup, "Gateway"),
	)
}

// requestDefaults are those that HTTPRoute and GRPCRoute share, with more defaults for each filter.
func requestDefaults(ofFilter ...string) []publishedDefault {
	all := defaultsAt("spec.rules[]",
		"matches[].headers[].type", `"Exact"`,
		"sessionPersistence.type", `"Cookie"`,
		"sessionPersistence.cookie.path", `"/"`,
		"sessionPersistence.cookie.lifetimeType", `"Session"`)

	for _, at := range [...]string{"spec.rules[].filters[]", "spec.rules[].backendRefs[].filters[]"} {
		all = slices.Concat(all,
			referenceDefaults(at+".requestMirror.backendRef", "", "Service"),
			defaultsAt(at, "requestMirror.fraction.denominator", `100`),
			defaultsAt(at, ofFilter...))
	}

	return append(all, routeDefaults()...)
}

func listPublishedDefaults(kind string) []publishedDefault {
	switch kind {
	case "GatewayClass":
		return pendingDefaults("Accepted")
	case "Gateway":
		return slices.Concat(
			listenerDefaults(),
			defaultsAt("spec",
				"addresses[].type", `"IPAddress"`,
				"allowedListeners.namespaces", `{}`,
				"allowedListeners.namespaces.from", `"None"`,
				"tls.frontend.default.validation.mode", `"AllowValidOnly"`,
				"tls.frontend.perPort[].tls.validation.mode", `"AllowValidOnly"`),
			referenceDefaults("spec.tls.backend.clientCertificateRef", "", "Secret"),
			defaultsAt("status", "addresses[].type", `"IPAddress"`))
	case "ListenerSet":
		return append(listenerDefaults(), referenceDefaults("spec.parentRef", GatewayGroup, "Gateway")...)
	case "HTTPRoute":
		return slices.Concat(
			defaultsAt("spec",
				"rules", `[{}]`,
				"rules[].matches", `[{}]`,
				"rules[].matches[].path", `{}`,
				"rules[].matches[].path.type", `"PathPrefix"`,
				"rules[].matches[].path.value", `"/"`,
				"rules[].matches[].queryParams[].type", `"Exact"`),
			requestDefaults(
				"cors.maxAge", `5`,
				"externalAuth.backendRef.group", `""`,
				"externalAuth.backendRef.kind", `"Service"`,
				"requestRedirect.statusCode", `302`))
	case "GRPCRoute":
		return append(requestDefaults(), defaultsAt("spec.rules[].matches[]", "method.type", `"Exact"`)...)
	case "TLSRoute", "TCPRoute", "UDPRoute":
		return routeDefaults()
	case "BackendTLSPolicy":
		return referenceDefaults("status.ancestors[].ancestorRef", GatewayGroup, "Gateway")
	}

	return nil
}

// PublishedDefaults returns a function that fills in what the published definition of a kind gives to one member of a
// decoded object: "spec" or "status". Numbers are int64. The function is safe for concurrent use.
func PublishedDefaults(kind, member string) func(object map[string]any) {
	all := slices.DeleteFunc(listPublishedDefaults(kind), func(d publishedDefault) bool { return d.path[0] != member })
	return func(object map[string]any) {
		for _, d := range all {
			setDefault(object, d.path, d.value)
		}
	}
}

// setDefault leaves alone what has another shape than the path expects.
func setDefault(parent any, path []string, value string) {
	switch parent := parent.(type) {
	case []any:
		if path[0] == "[]" {
			for _, element := range parent {
				setDefault(element, path[1:], value)
			}
		}
	case map[string]any:
		if len(path) > 1 {
			setDefault(parent[path[0]], path[1:], value)
		} else if parent[path[0]] == nil {
			parent[path[0]] = decodeDefault(value)
		}
	}
}

func decodeDefault(text string) (value any) {
	_ = json.Unmarshal([]byte(text), &value) // it is one of the literals above
	if number, isNumber := value.(float64); isNumber {
		return int64(number)
	}
	return value
}
