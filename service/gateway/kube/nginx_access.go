package kube

import (
	"cmp"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// externalAuthNames are the annotations that belong to one auth-url, so that an Ingress's own are not mixed with the
// defaults.
var externalAuthNames = strings.Fields(`auth-url auth-method auth-signin auth-signin-redirect-param auth-response-headers
	auth-request-redirect auth-proxy-set-headers`)

// addDefaults gives an Ingress the operator's annotations that it lacks.
func (a *annotationSet) addDefaults() {
	isAuthOwn := a.text("auth-url") != "" || !a.flag("enable-global-auth", true)
	hasAllowlist := a.text("allowlist-source-range")+a.text("whitelist-source-range") != ""
	for name, value := range a.translator.options.DefaultAnnotations {
		isReplaced := isAuthOwn && slices.Contains(externalAuthNames, name) ||
			hasAllowlist && (name == "allowlist-source-range" || name == "whitelist-source-range")
		if a.text(name) == "" && !isReplaced {
			a.set(name, annotation{nginxPrefix + name, value})
		}
	}

	if a.text("enable-global-auth") != "" && !isAuthOwn && a.text("auth-url") == "" {
		a.reject("enable-global-auth",
			"asks for the controller's global-auth-url, and there is no default for auth-url")
	}
}

// globalGuards are the settings in the ConfigMap of ingress-nginx that guard all Ingresses, each with the default
// annotation that takes its place, if there is one.
var globalGuards = map[string]string{
	"global-auth-url":        "auth-url",
	"whitelist-source-range": "whitelist-source-range",
	"denylist-source-range":  "denylist-source-range",
	"block-cidrs":            "denylist-source-range",
	"force-ssl-redirect":     "force-ssl-redirect",
	"block-user-agents":      "",
	"block-referers":         "",
	"enable-modsecurity":     "",
	"http-snippet":           "",
	"server-snippet":         "",
	"location-snippet":       "",
	"plugins":                "",
}

func isNginxConfigMap(o *object) bool {
	return o.labels["app.kubernetes.io/name"] == "ingress-nginx" ||
		strings.HasSuffix(o.name, "ingress-nginx-controller")
}

// warnOfGlobalGuards does not refuse: anybody who may write a ConfigMap could then close all Ingresses.
func (t *translator) warnOfGlobalGuards() {
	for _, o := range t.byKind[kindConfigMap] {
		if o.err != nil || !isNginxConfigMap(o) {
			continue
		}

		data := o.body.(*keyMaterial).data
		for _, key := range slices.Sorted(maps.Keys(data)) {
			switch twin, isGuard := globalGuards[key]; {
			case !isGuard || len(data[key]) == 0 || string(data[key]) == "false" ||
				t.options.DefaultAnnotations[twin] != "":
			case twin != "":
				t.warn(o, "data."+key,
					"guards all Ingresses of ingress-nginx, and none here: give %s as a default annotation", twin)
			default:
				t.warn(o, "data."+key, "may guard all Ingresses of ingress-nginx, and is not enforced here")
			}
		}
	}
}

// readAccess returns the checks that are the same for all hosts of an Ingress.
func (a *annotationSet) readAccess() gateway.Access {
	access := gateway.Access{
		Allow: a.ranges("allowlist-source-range", "whitelist-source-range"), Deny: a.ranges("denylist-source-range"),
		InFlight: a.number("limit-connections", 0), Unlimited: a.ranges("limit-allowlist", "limit-whitelist"),
		SatisfyAny: a.exactChoice("satisfy", "all", "any") == "any",
	}
	if access.InFlight > 0 {
		access.InFlightName = a.object.key
	}

	if a.choice("auth-type", "", "basic") == "basic" {
		realm := a.text("auth-realm")
		if realm != "" && a.isServable("auth-realm", gateway.Route{Access: &gateway.Access{Realm: realm}}) {
			access.Realm = realm
		}
		access.Passwords = a.readPasswords()
	}

	return access
}

// readPasswords returns nil only after a refusal.
func (a *annotationSet) readPasswords() map[string]string {
	if a.text("auth-secret") == "" {
		// It asks for a password and does not say whose, so the application's consumers will do.
		r := a.refuseKey(a.values["auth-type"].key, "needs auth-secret")
		r.isMetBy = func(route *gateway.Route) bool { return route.Auth != nil && route.Auth.Basic }
		return nil
	}

	secret, err := a.material(kindSecret, a.text("auth-secret"))
	if err != nil {
		a.reject("auth-type", "auth-secret: %v", err)
		return nil
	}

	hashes := map[string]string{}
	if a.choice("auth-secret-type", "auth-file", "auth-map") == "auth-map" {
		for user, hash := range secret.data {
			hashes[user] = strings.TrimSpace(string(hash))
		}
	} else {
		for line := range strings.Lines(string(secret.data["auth"])) {
			user, rest, ok := strings.Cut(strings.TrimSpace(line), ":")
			if _, isRepeated := hashes[user]; ok && !isRepeated && !strings.HasPrefix(user, "#") {
				hashes[user], _, _ = strings.Cut(rest, ":") // a comment may follow
			}
		}
	}

	if checkServable(gateway.Route{Access: &gateway.Access{Passwords: hashes}}) != "" {
		for _, user := range slices.Sorted(maps.Keys(hashes)) {
			reason := checkServable(gateway.Route{
				Access: &gateway.Access{Passwords: map[string]string{user: hashes[user]}},
			})
			if reason != "" {
				a.translator.warn(a.object, "metadata.annotations."+a.values["auth-secret"].key,
					"user %q cannot log in: %s", user, reason)
				delete(hashes, user)
			}
		}
	}

	if len(hashes) == 0 {
		a.reject("auth-type", "auth-secret has no user who can log in")
		return nil
	}

	return hashes
}

// readExternalAuth returns nil if there is none, or after a refusal.
func (a *annotationSet) readExternalAuth(ruleHost string) *gateway.ExternalAuth {
	if a.text("auth-url") == "" {
		return nil
	}

	backend, err := a.backendOfURL(a.text("auth-url"), ruleHost)
	if err != nil {
		a.reject("auth-url", "%v", err)
		return nil
	}

	headers := gateway.TemplateHeaders{
		"X-Original-Url":          "$scheme://$http_host$request_uri",
		"X-Original-Uri":          "$request_uri",
		"X-Original-Method":       "$request_method",
		"X-Scheme":                "$scheme",
		"X-Forwarded-For":         "$remote_addr",
		"X-Sent-From":             "nginx-ingress-controller",
		"X-Auth-Request-Redirect": cmp.Or(a.template("auth-request-redirect"), "$request_uri"),
	}

	entries := a.entries("auth-proxy-set-headers")
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		maps.DeleteFunc(headers, func(other string, _ gateway.Template) bool { return strings.EqualFold(name, other) })
		headers[name] = gateway.Template(a.expand(entries[name], nil))
	}

	backend.Rewrite.Headers = &headers
	auth := &gateway.ExternalAuth{
		Backend: backend,
		Method:  strings.ToUpper(a.text("auth-method")),
		Headers: a.list("auth-response-headers"),
		SignIn:  a.readSignIn(),
	}
	if !a.isServable("auth-url", gateway.Route{Access: &gateway.Access{External: auth}}) {
		return nil
	}

	return auth
}

// readSignIn adds the URL to come back to, unless it is there.
func (a *annotationSet) readSignIn() gateway.Template {
	page, parameter := a.template("auth-signin"), cmp.Or(a.text("auth-signin-redirect-param"), "rd")
	_, query, hasQuery := strings.Cut(string(page), "?")
	if values, _ := url.ParseQuery(query); page == "" || values.Get(parameter) != "" {
		return page
	}

	separator := "?"
	if hasQuery {
		separator = "&"
	}

	return page + gateway.Template(separator+url.QueryEscape(parameter)) + "=$scheme://$http_host$escaped_request_uri"
}

// clientAuth is how the clients of a host prove who they are.
type clientAuth struct {
	source      *annotationSet
	authorities []byte
	check       gateway.CertificateCheck
}

// readClientAuth returns nil if there is none, or after a refusal.
func (a *annotationSet) readClientAuth() *clientAuth {
	if a.text("auth-tls-secret") == "" {
		return nil
	}

	mode := a.exactChoice("auth-tls-verify-client", "on", "off", "optional", "optional_no_ca")
	c := &clientAuth{source: a, check: gateway.CertificateCheck{
		Optional:      mode != "on",
		Unverified:    mode == "optional_no_ca" || mode == "off",
		Subject:       a.text("auth-tls-match-cn"),
		Intermediates: max(1, a.number("auth-tls-verify-depth", 1)),
		ErrorPage:     a.template("auth-tls-error-page"),
		Headers: gateway.TemplateHeaders{
			"Ssl-Client-Verify":     "$ssl_client_verify",
			"Ssl-Client-Subject-Dn": "$ssl_client_s_dn",
			"Ssl-Client-Issuer-Dn":  "$ssl_client_i_dn",
			"Ssl-Client-Cert":       "",
		},
	}}
	if a.flag("auth-tls-pass-certificate-to-upstream", false) {
		c.check.Headers["Ssl-Client-Cert"] = "$ssl_client_escaped_cert"
	}

	secret, err := a.material(kindSecret, a.text("auth-tls-secret"))
	if err == nil && mode != "off" {
		c.authorities, err = secret.authorities()
	}

	switch {
	case err != nil:
		a.reject("auth-tls-secret", "%v", err)
	case len(secret.data["ca.crl"]) > 0:
		a.reject("auth-tls-secret", "has ca.crl, and revoked certificates are not recognized")
	case a.isServable("auth-tls-secret", gateway.Route{Access: &gateway.Access{Certificate: &c.check}}):
		return c
	}

	return nil
}

// readRateLimits counts all paths of the Ingress together. nginx admits one request more than its burst.
func (a *annotationSet) readRateLimits() (limits []gateway.RateLimit) {
	multiplier := int64(cmp.Or(a.number("limit-burst-multiplier", 0), 5))
	for i, name := range [...]string{"limit-rps", "limit-rpm"} {
		n := int64(a.number(name, 0))
		limit := gateway.RateLimit{
			Name: a.object.key + "/" + name, By: gateway.RequestKey{Address: true},
			Requests: n, Per: [...]time.Duration{time.Second, time.Minute}[i], Burst: n*multiplier + 1,
		}
		if n > 0 && a.isServable(name, gateway.Route{RateLimits: []gateway.RateLimit{limit}}) {
			limits = append(limits, limit)
		}
	}

	return slices.Clip(limits)
}
