package kube

import (
	"strings"
	"sync"
)

const nginxPrefix = "nginx.ingress.kubernetes.io/"

// treatment is what becomes of an annotation. The manual uses these words.
type treatment string

const (
	guard    treatment = "enforced" // it is honoured; if its value cannot be, the routes answer 500
	honoured treatment = "honoured" // a value that cannot be is ignored with a warning, as ingress-nginx does
	harmless treatment = "harmless" // it has no effect, and none is needed
	dropped  treatment = "dropped"  // it guards nothing, but will be missed; there is a warning
	refused  treatment = "refused"  // the routes answer 500, unless it is empty or "false"
)

type annotationRow struct {
	treatment treatment
	names     string // without nginxPrefix, separated by spaces
	remark    string // what differs from ingress-nginx
}

// nginxAnnotations has all annotations of ingress-nginx. A test keeps docs/parts/ingress-nginx.md equal to it.
var nginxAnnotations = []annotationRow{
	{guard, "ssl-redirect force-ssl-redirect", ""},
	{guard, "whitelist-source-range allowlist-source-range denylist-source-range satisfy", ""},
	{guard, "auth-type", "digest is refused; hashes must be bcrypt, $apr1$, $1$ or {SHA}"},
	{guard, "auth-secret auth-secret-type auth-realm", ""},
	{guard, "auth-url", "the certificate of a host outside the cluster is verified"},
	{
		guard,
		"auth-method auth-signin auth-signin-redirect-param auth-response-headers auth-request-redirect auth-proxy-set-headers " +
			"enable-global-auth",
		"",
	},
	{guard, "auth-tls-secret", "requests in plain text need a certificate too; a Secret with ca.crl is refused"},
	{guard, "auth-tls-verify-client auth-tls-verify-depth auth-tls-match-cn auth-tls-error-page auth-tls-pass-certificate-to-upstream", ""},
	{guard, "limit-rps limit-rpm limit-connections", "a request beyond the limit gets 429, not 503; IPv6 clients count by /64"},
	{guard, "limit-burst-multiplier limit-whitelist limit-allowlist", ""},
	{guard, "use-regex rewrite-target", "expressions are RE2, without lookaround and backreferences; a path with a dot segment gets 400"},
	{guard, "permanent-redirect temporal-redirect", ""},
	{guard, "backend-protocol", "AUTO_HTTP is refused"},
	{guard, "secure-backends proxy-ssl-secret proxy-ssl-verify proxy-ssl-name fastcgi-index fastcgi-params-configmap", ""},
	{guard, "ssl-passthrough", "it is refused for a wildcard, and for a host on which anything is guarded"},
	{guard, "canary", "the share of a canary without endpoints gets 503; its header and cookie go before a session"},
	{honoured, "canary-weight canary-weight-total canary-by-header canary-by-header-value canary-by-header-pattern canary-by-cookie", ""},
	{honoured, "permanent-redirect-code temporal-redirect-code app-root from-to-www-redirect server-alias", ""},
	{honoured, "upstream-vhost x-forwarded-prefix custom-headers", ""},
	{honoured, "proxy-read-timeout proxy-send-timeout", "the longer of the two holds for both directions"},
	{honoured, "proxy-body-size", ""},
	{honoured, "proxy-request-buffering", "only a body without a length is buffered"},
	{honoured, "proxy-next-upstream proxy-next-upstream-tries", ""},
	{honoured, "affinity", "the cookies of ingress-nginx are not read, so each session moves once"},
	{
		honoured,
		"session-cookie-name session-cookie-path session-cookie-domain session-cookie-samesite session-cookie-secure " +
			"session-cookie-max-age session-cookie-expires",
		"",
	},
	{honoured, "upstream-hash-by upstream-hash-by-subset upstream-hash-by-subset-size", ""},
	{honoured, "load-balance", "ewma means the endpoint with fewer requests"},
	{honoured, "enable-cors", "an OPTIONS request that is no preflight goes to the backend"},
	{honoured, "cors-allow-origin cors-allow-methods cors-allow-headers cors-expose-headers cors-allow-credentials cors-max-age", ""},
	{honoured, "mirror-target", "a request with a body of more than 64 KiB is not copied"},
	{honoured, "mirror-host mirror-request-body", ""},
	{honoured, "custom-http-errors", "the service of default-backend gets no body; without one that answers, the status stays and gets its standard text"},
	{honoured, "default-backend disable-proxy-intercept-errors", ""},
	{harmless, "affinity-mode affinity-canary-behavior session-cookie-change-on-failure",
		"a session stays with its endpoint for as long as that is usable"},
	{harmless, "session-cookie-conditional-samesite-none", "browsers that misread SameSite=None never get it"},
	{harmless, "auth-cache-key auth-cache-duration", "the service is asked about each request"},
	{harmless, "auth-keepalive auth-keepalive-requests auth-keepalive-timeout auth-keepalive-share-vars auth-always-set-cookie", ""},
	{
		harmless,
		"proxy-buffering proxy-buffer-size proxy-buffers-number proxy-busy-buffers-size proxy-max-temp-file-size " +
			"client-body-buffer-size",
		"",
	},
	{harmless, "proxy-connect-timeout proxy-next-upstream-timeout", "the gateway has one time for connecting to any endpoint"},
	{harmless, "proxy-http-version connection-proxy-header proxy-ssl-server-name http2-push-preload", ""},
	{harmless, "preserve-trailing-slash use-port-in-redirects relative-redirects", "a redirect keeps the final slash, and leads to port 443"},
	{harmless, "service-upstream", "requests go to the endpoints, not to the cluster IP"},
	{harmless, "ssl-prefer-server-ciphers enable-rewrite-log modsecurity-transaction-id", ""},
	{harmless, "enable-opentelemetry opentelemetry-trust-incoming-span opentelemetry-operation-name",
		"the gateway makes no spans, and passes traceparent on"},
	{dropped, "proxy-redirect-from proxy-redirect-to proxy-cookie-domain proxy-cookie-path", "Location and Set-Cookie stay as they are"},
	{dropped, "limit-rate limit-rate-after", "responses are not slowed down"},
	{dropped, "ssl-ciphers proxy-ssl-ciphers proxy-ssl-protocols proxy-ssl-verify-depth", "TLS is 1.2 or later, with Go's defaults"},
	{dropped, "enable-access-log", "the access log has all requests or none"},
	{refused, "configuration-snippet server-snippet auth-snippet stream-snippet", "code for nginx is never run, and may restrict access"},
	{refused, "enable-modsecurity enable-owasp-core-rules modsecurity-snippet", "there is no web application firewall"},
}

var annotationRows = sync.OnceValue(func() map[string]annotationRow {
	byName := map[string]annotationRow{}
	for _, row := range nginxAnnotations {
		for name := range strings.FieldsSeq(row.names) {
			byName[name] = row
		}
	}
	return byName
})

// harmlessElsewhere are annotations of further controllers that neither guard nor change a request. A final "*" stands
// for any end.
var harmlessElsewhere = strings.Fields(`
	kubernetes.io/ingress.global-static-ip-name kubernetes.io/ingress.regional-static-ip-name
	ingress.kubernetes.io/backends ingress.kubernetes.io/url-map ingress.kubernetes.io/forwarding-rule ingress.kubernetes.io/target-proxy
	ingress.kubernetes.io/https-forwarding-rule ingress.kubernetes.io/https-target-proxy ingress.kubernetes.io/ssl-cert
	ingress.kubernetes.io/static-ip
	alb.ingress.kubernetes.io/target-type alb.ingress.kubernetes.io/tags alb.ingress.kubernetes.io/healthcheck-*
	alb.ingress.kubernetes.io/success-codes alb.ingress.kubernetes.io/load-balancer-name alb.ingress.kubernetes.io/group.name
	nginx.org/websocket-services nginx.org/proxy-buffer* nginx.org/proxy-connect-timeout
	konghq.com/tags projectcontour.io/websocket-routes
	konghq.com/publish-service konghq.com/gateway-unmanaged gateway.istio.io/controller-version gateway.istio.io/name-override
	io.cilium/lb-ipam-ips lbipam.cilium.io/ips alb.networking.azure.io/alb-*
	networking.gke.io/addresses networking.gke.io/backend-services networking.gke.io/firewalls networking.gke.io/forwarding-rules
	networking.gke.io/health-checks networking.gke.io/last-reconcile-time
	networking.gke.io/ssl-certificates networking.gke.io/target-* networking.gke.io/url-maps`)
