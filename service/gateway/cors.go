package gateway

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// CORS lets pages of other origins call a route. The gateway answers preflight requests itself, before Auth, and
// replaces the Access-Control headers of the backend. A preflight is an OPTIONS request without the page's headers, so
// a route whose Matches ask for a method or a header needs a further Match for preflights.
type CORS struct {
	// Origins are "https://shop.example.com", "https://*.example.com" for one or more labels, or "*" for any. Default:
	// none.
	Origins           []string
	OneLabelWildcards bool // "*." stands for exactly one label

	Methods       []string // beyond GET, HEAD and POST, which browsers always allow; "*": any
	Headers       []string // that requests may have; "*": any
	ExposeHeaders []string // of responses that scripts may read; "*": any, which browsers ignore with Credentials
	// Credentials allows browsers to send cookies and Authorization. With the origin "*", any site can then act as the
	// user.
	Credentials bool
	MaxAge      time.Duration // how long browsers keep a preflight's answer; default 5 s
}

// cors is a compiled CORS. The lists are header values.
type cors struct {
	anyOrigin, oneLabel              bool
	origins                          []origin
	methods, headers, expose, maxAge string
	credentials                      bool
}

type origin struct{ scheme, host, port string }

// parseOrigin also takes the patterns of CORS.Origins.
func parseOrigin(s string) (origin, bool) {
	u, err := url.Parse(strings.ToLower(s))
	if err != nil || u.Scheme == "" || u.Host == "" || u.Scheme+"://"+u.Host != strings.ToLower(s) {
		return origin{}, false
	}
	return origin{u.Scheme, u.Hostname(), cmp.Or(u.Port(), strconv.Itoa(int(defaultPort(u.Scheme))))}, true
}

func (c *compiler) compileCORS(spec *CORS) *cors {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "CORS", noIndex)

	checkQuantity(c, "MaxAge", spec.MaxAge)
	all := &cors{
		methods: c.joinTokens("Methods", spec.Methods), headers: c.joinTokens("Headers", spec.Headers),
		expose: c.joinTokens("ExposeHeaders", spec.ExposeHeaders), credentials: spec.Credentials,
		maxAge: formatSeconds(cmp.Or(spec.MaxAge, 5*time.Second)), oneLabel: spec.OneLabelWildcards,
	}

	for i, pattern := range spec.Origins {
		switch o, ok := parseOrigin(pattern); {
		case pattern == "*":
			all.anyOrigin = true
		case ok && (o.host == "*" || isHostName(strings.TrimPrefix(o.host, "*."))):
			all.origins = append(all.origins, o)
		default:
			c.Addf(element("Origins", i),
				`%q must be "*" or "scheme://host[:port]", where the host may begin with "*."`, pattern)
		}
	}

	return all
}

func (c *compiler) joinTokens(field string, tokens []string) string {
	for i, token := range tokens {
		if !isToken(token) {
			c.Addf(element(field, i), "%q is not a name", token)
		}
	}
	if slices.Contains(tokens, "*") {
		return "*"
	}
	return strings.Join(tokens, ", ")
}

// formatSeconds rounds up.
func formatSeconds(d time.Duration) string {
	return strconv.FormatInt(int64((d-1)/time.Second+1), 10)
}

func (c *cors) allowsOrigin(text string) bool {
	if text == "" || c.anyOrigin {
		return text != ""
	}

	o, ok := parseOrigin(text)
	return ok && slices.ContainsFunc(c.origins, func(pattern origin) bool {
		suffix, isWildcard := strings.CutPrefix(pattern.host, "*")
		labels, hasSuffix := strings.CutSuffix(o.host, suffix)
		isCovered := isWildcard && hasSuffix && (!c.oneLabel || !strings.Contains(labels, "."))
		return pattern.scheme == o.scheme && pattern.port == o.port && (pattern.host == o.host || isCovered)
	})
}

func isPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.Header["Origin"] != nil &&
		r.Header["Access-Control-Request-Method"] != nil
}

// setHeaders completes the response to a request from an origin. preflight is the request's header if it is one, and
// else nil.
func (c *cors) setHeaders(h http.Header, origin string, preflight http.Header) {
	for name := range h {
		if strings.HasPrefix(name, "Access-Control-") {
			delete(h, name)
		}
	}

	addVary(h, "Origin")
	if !c.allowsOrigin(origin) {
		return
	}

	set := func(name, value string) {
		if value != "" {
			h["Access-Control-"+name] = []string{value}
		}
	}

	set("Allow-Origin", origin)
	set("Expose-Headers", c.expose)
	if c.credentials {
		set("Allow-Credentials", "true")
	}
	if preflight == nil {
		return
	}

	// A literal asterisk would not cover requests with credentials, nor the header Authorization.
	allowedOrAsked := func(allowed, askedIn string) string {
		if allowed != "*" {
			return allowed
		}
		addVary(h, askedIn)
		return strings.Join(preflight[askedIn], ", ")
	}

	set("Allow-Methods", allowedOrAsked(c.methods, "Access-Control-Request-Method"))
	set("Allow-Headers", allowedOrAsked(c.headers, "Access-Control-Request-Headers"))
	set("Max-Age", c.maxAge)
}
