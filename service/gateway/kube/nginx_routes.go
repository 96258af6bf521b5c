package kube

import (
	"cmp"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// readRouteSettings returns what is the same in all routes of an Ingress, apart from Access.
func (a *annotationSet) readRouteSettings(isNginx bool) gateway.Route {
	route := gateway.Route{
		GRPCWeb:        a.wantsGRPCWeb(),
		RateLimits:     a.readRateLimits(),
		CORS:           a.readCORS(),
		Retry:          a.readRetry(),
		Sticky:         a.readAffinity(),
		Mirrors:        a.readMirrors(),
		MaxRequestBody: a.size("proxy-body-size"),
	}
	if read, send := a.seconds("proxy-read-timeout"), a.seconds("proxy-send-timeout"); read+send > 0 {
		route.Timeouts.Idle = max(cmp.Or(read, time.Minute), send)
	}

	buffering := a.choice("proxy-request-buffering", "", "on", "off")
	if buffering == "on" || buffering == "" && isNginx {
		route.BufferRequestBody = math.MaxInt64
	}

	if headers := a.entries("custom-headers"); headers != nil {
		changes := (&gateway.HeaderChanges{Set: headers})
		if a.isServable("custom-headers", gateway.Route{ResponseHeaders: changes}) {
			route.ResponseHeaders = changes
		}
	}

	return route
}

func (a *annotationSet) readCORS() *gateway.CORS {
	if !a.flag("enable-cors", false) {
		return nil
	}

	listOr := func(name, byDefault string) []string {
		if list := a.list(name); len(list) > 0 {
			return list
		}
		return strings.Fields(byDefault)
	}

	cors := &gateway.CORS{
		OneLabelWildcards: true,
		Methods:           listOr("cors-allow-methods", "GET PUT POST DELETE PATCH OPTIONS"),
		Headers: listOr("cors-allow-headers",
			"DNT Keep-Alive User-Agent X-Requested-With If-Modified-Since Cache-Control Content-Type Range Authorization"),
		ExposeHeaders: a.list("cors-expose-headers"),
		MaxAge:        time.Duration(a.number("cors-max-age", 1728000)) * time.Second,
	}
	for _, origin := range listOr("cors-allow-origin", "*") {
		if a.isServable("cors-allow-origin", gateway.Route{CORS: &gateway.CORS{Origins: []string{origin}}}) {
			cors.Origins = append(cors.Origins, origin)
		}
	}

	// nginx answers with a literal "*", for which browsers send no credentials. The gateway names the origin, for which
	// they would.
	cors.Credentials = a.flag("cors-allow-credentials", true) && !slices.Contains(cors.Origins, "*")
	if !a.isServable("enable-cors", gateway.Route{CORS: cors}) {
		return nil
	}

	return cors
}

func (a *annotationSet) readRetry() *gateway.Retry {
	conditions, tries := a.list("proxy-next-upstream"), a.number("proxy-next-upstream-tries", 3)
	if len(conditions) == 0 && tries == 3 {
		return nil
	}
	if tries == 1 || slices.Contains(conditions, "off") {
		return &gateway.Retry{Attempts: -1}
	}

	retry := &gateway.Retry{Attempts: max(0, tries-1), NonIdempotent: slices.Contains(conditions, "non_idempotent")}
	for _, condition := range conditions {
		if status, _ := strconv.Atoi(strings.TrimPrefix(condition, "http_")); status >= 400 && status <= 599 {
			retry.Statuses = append(retry.Statuses, status)
		}
	}

	return retry
}

func (a *annotationSet) readAffinity() *gateway.StickyCookie {
	if a.choice("affinity", "", "cookie") == "" {
		return nil
	}

	lifetime := cmp.Or(a.seconds("session-cookie-max-age"), a.seconds("session-cookie-expires"))
	cookie := &gateway.StickyCookie{
		Name:       cmp.Or(a.text("session-cookie-name"), "INGRESSCOOKIE"),
		Lifetime:   lifetime,
		Persistent: lifetime > 0,
		Path:       a.text("session-cookie-path"),
		Domain:     a.text("session-cookie-domain"),
		Secure:     a.flag("session-cookie-secure", false),
		SameSite: map[string]http.SameSite{
			"":       http.SameSiteDefaultMode,
			"None":   http.SameSiteNoneMode,
			"Lax":    http.SameSiteLaxMode,
			"Strict": http.SameSiteStrictMode,
		}[a.choice("session-cookie-samesite", "", "None", "Lax", "Strict")],
	}
	if !a.isServable("affinity", gateway.Route{Sticky: cookie}) {
		return nil
	}

	return cookie
}

func (a *annotationSet) readMirrors() []gateway.Mirror {
	if a.text("mirror-target") == "" {
		return nil
	}

	backend, err := a.backendOfURL(a.text("mirror-target"), "")
	if err != nil {
		a.reject("mirror-target", "%v", err)
		return nil
	}

	if a.choice("mirror-request-body", "on", "off") == "off" {
		a.reject("mirror-request-body", "a copy would have the body, so none is sent")
		return nil
	}

	backend.Rewrite.Host = cmp.Or(a.text("mirror-host"), backend.Rewrite.Host)
	if mirrors := []gateway.Mirror{{Backend: backend}}; a.isServable("mirror-target", gateway.Route{Mirrors: mirrors}) {
		return mirrors
	}

	return nil
}

// readRedirect returns what answers in the place of the backends, or nil.
func (a *annotationSet) readRedirect() *gateway.Redirect {
	name, status := "temporal-redirect", http.StatusFound
	if a.text(name) == "" {
		name, status = "permanent-redirect", http.StatusMovedPermanently
	}
	if a.text(name) == "" {
		return nil
	}

	if code := a.number(name+"-code", status); slices.Contains([]int{301, 302, 303, 307, 308}, code) {
		status = code
	} else {
		a.reject(name+"-code", "must be 301, 302, 303, 307 or 308")
	}

	redirect := (&gateway.Redirect{Status: status, URL: a.template(name)})
	if a.isServable(name, gateway.Route{Redirect: redirect}) {
		return redirect
	}

	return nil
}

// readRewrite returns what nginx's directive rewrite makes of rewrite-target: another target with the request's query
// after its own, unless it ends in "?"; or, for a URL, a redirect.
func (a *annotationSet) readRewrite() (*gateway.Rewrite, *gateway.Redirect) {
	target := string(a.template("rewrite-target"))
	switch {
	case target == "":
		return nil, nil
	case strings.HasSuffix(target, "?"):
		target = cmp.Or(strings.TrimSuffix(target, "?"), "/")
	case strings.Contains(target, "?"):
		target += "$more_args"
	default:
		target += "$is_args$args"
	}

	route := gateway.Route{Rewrite: &gateway.Rewrite{Target: gateway.Template(target)}}
	scheme, _, isURL := strings.Cut(target, "://")
	if isURL && slices.Contains([]string{"http", "https", "${scheme}"}, scheme) {
		route = gateway.Route{Redirect: &gateway.Redirect{URL: gateway.Template(target)}}
	} else if prefix := a.template("x-forwarded-prefix"); prefix != "" {
		headers := &gateway.TemplateHeaders{"X-Forwarded-Prefix": prefix}
		if a.isServable("x-forwarded-prefix", gateway.Route{Rewrite: &gateway.Rewrite{Headers: headers}}) {
			route.Rewrite.Headers = headers
		}
	}

	if !a.isServable("rewrite-target", route) {
		return nil, nil
	}

	return route.Rewrite, route.Redirect
}

// readAppRoot returns the answer to a request for "/", or nil.
func (a *annotationSet) readAppRoot() *gateway.Redirect {
	root := a.template("app-root")
	if root == "" {
		return nil
	}

	if root[0] != '/' {
		a.reject("app-root", `must begin with "/"`)
		return nil
	}

	redirect := (&gateway.Redirect{URL: "$scheme://$http_host" + root})
	if a.isServable("app-root", gateway.Route{Redirect: redirect}) {
		return redirect
	}

	return nil
}

// readUpstreamHost returns the Host header for a backend, or "" for the request's own.
func (a *annotationSet) readUpstreamHost(s *routespec.IngressService) string {
	if a.text("upstream-vhost") == "" || s == nil {
		return ""
	}

	port := cmp.Or(s.Port.Name, strconv.Itoa(int(s.Port.Number)))
	host := a.expand(a.text("upstream-vhost"), map[string]string{"service_name": s.Name, "service_port": port})
	if host == "${host}" || host == "${http_host}" ||
		!a.isServable("upstream-vhost", gateway.Route{Rewrite: &gateway.Rewrite{Host: host}}) {
		return ""
	}

	return host
}

// readBackendSettings returns a backend without a target.
func (a *annotationSet) readBackendSettings() (backend gateway.Backend) {
	protocol := a.choice("backend-protocol", "HTTP", "HTTPS", "GRPC", "GRPCS", "FCGI")
	if strings.HasPrefix(protocol, "GRPC") {
		backend.Protocol = gateway.HTTP2
	}

	if protocol == "FCGI" {
		backend.FastCGI = &gateway.FastCGI{
			Index:  a.text("fastcgi-index"),
			Params: a.entries("fastcgi-params-configmap"),
		}
	} else if strings.HasSuffix(protocol, "S") || a.flag("secure-backends", false) || a.flag("ssl-passthrough", false) {
		backend.TLS = a.readBackendTLS()
	}

	if key := a.template("upstream-hash-by"); key != "" {
		balance := &gateway.Balance{HashBy: gateway.RequestKey{Template: key}}
		if a.flag("upstream-hash-by-subset", false) {
			balance.HashSubset = cmp.Or(a.number("upstream-hash-by-subset-size", 0), 3)
		}
		if a.isServable("upstream-hash-by", gateway.Route{
			Backends: []gateway.Backend{{Service: "a/b", Balance: balance}},
		}) {
			backend.Balance = balance
		}
	} else if a.choice("load-balance", "ewma", "round_robin") == "round_robin" {
		backend.Balance = &gateway.Balance{Algorithm: gateway.RoundRobin}
	}

	return backend
}

func (a *annotationSet) readBackendTLS() *gateway.BackendTLS {
	settings := &gateway.BackendTLS{
		ServerName: a.text("proxy-ssl-name"), InsecureSkipVerify: a.choice("proxy-ssl-verify", "off", "on") == "off",
	}
	if reference := a.text("proxy-ssl-secret"); reference != "" {
		secret, err := a.material(kindSecret, reference)
		if err == nil && !settings.InsecureSkipVerify {
			settings.RootCAs, err = secret.authorities()
		}

		if err == nil && len(secret.data["tls.crt"]) > 0 {
			pair, pairErr := secret.keyPair()
			settings.Certificate, err = &pair, pairErr
		}

		if err != nil {
			a.reject("proxy-ssl-secret", "%v", err)
			return &gateway.BackendTLS{}
		}
	}

	if settings.ServerName != "" &&
		!a.isServable("proxy-ssl-name", gateway.Route{Backends: []gateway.Backend{{Service: "a/b", TLS: settings}}}) {
		settings.ServerName = ""
	}

	return settings
}

// canaryRule says which requests of a path go to a canary.
type canaryRule struct {
	choices       []canaryChoice // in the order of precedence
	weight, total int
}

type canaryChoice struct {
	name     string
	match    gateway.Match
	isCanary bool
}

// readCanary returns nil for an Ingress that is none. One whose mark cannot be read is a canary that gets nothing: as
// an ordinary Ingress it could take all requests.
func (a *annotationSet) readCanary() *canaryRule {
	refusals := len(a.refusals)
	if !a.flag("canary", false) {
		if len(a.refusals) == refusals {
			return nil
		}
		a.translator.warn(a.object, a.refusals[refusals].path, "%s; the Ingress gets no requests",
			a.refusals[refusals].reason)
		return &canaryRule{total: 1}
	}

	c := &canaryRule{weight: a.number("canary-weight", 0), total: max(100, a.number("canary-weight-total", 100))}
	c.weight = min(c.weight, c.total)
	if c.total > 1_000_000 {
		c.weight, c.total = int(int64(c.weight)*1_000_000/int64(c.total)), 1_000_000
	}

	choose := func(annotation, name string, isCanary bool, match gateway.Match) {
		if a.isServable(annotation, gateway.Route{Matches: []gateway.Match{match}}) {
			c.choices = append(c.choices, canaryChoice{name, match, isCanary})
		}
	}

	header := func(m gateway.ValueMatch) gateway.Match {
		m.Name = a.text("canary-by-header")
		return gateway.Match{Headers: []gateway.ValueMatch{m}}
	}

	switch value, pattern := a.text("canary-by-header-value"), a.text("canary-by-header-pattern"); {
	case a.text("canary-by-header") == "":
	case value != "":
		choose("canary-by-header", "header", true, header(gateway.ValueMatch{Value: value}))
	case pattern != "":
		choose("canary-by-header-pattern", "header", true,
			header(gateway.ValueMatch{Regexp: ".*(?:" + pattern + ").*"}))
	default:
		choose("canary-by-header", "header", true, header(gateway.ValueMatch{Value: "always"}))
		choose("canary-by-header", "header-never", false, header(gateway.ValueMatch{Value: "never"}))
	}

	if name := a.text("canary-by-cookie"); name != "" {
		choose("canary-by-cookie", "cookie", true, gateway.Match{
			Cookies: []gateway.ValueMatch{{Name: name, Value: "always"}},
		})
		choose("canary-by-cookie", "cookie-never", false, gateway.Match{
			Cookies: []gateway.ValueMatch{{Name: name, Value: "never"}},
		})
	}

	return c
}
