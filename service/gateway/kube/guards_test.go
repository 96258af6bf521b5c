package kube

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

const loginURL = "auth-url=http://login.default.svc/check"

// TestNoRequestPassesAGuardUnchecked puts each kind of guard on each kind of path, beside open Ingresses for the same
// host, the same wildcard and any host. No request without credentials that the other controller gives to the guarded
// path may be served.
func TestNoRequestPassesAGuardUnchecked(t *testing.T) {
	scale.Gate(t)

	guards := [][]string{
		{loginURL},
		{"auth-url=http://elsewhere.example/"},
		{"auth-url=http://$http_x_judge/"},
		{"auth-type=basic", "auth-secret=users"},
		{"auth-type=basic", "auth-secret=gone"},
		{"auth-type=basic", "auth-secret=other/users"},
		{"auth-type=digest", "auth-secret=users"},
		{"whitelist-source-range=192.0.2.0/24"},
		{"allowlist-source-range=nonsense"},
		{"allowlist-source-range=,"},
		{"denylist-source-range=0.0.0.0/0"},
		{"whitelist-source-range=192.0.2.1", loginURL, "satisfy=any"},
		{"force-ssl-redirect=true"},
		{"auth-tls-secret=default/ca"},
		{"auth-tls-secret=default/gone"},
		{"configuration-snippet=deny all;"},
		{"enable-modsecurity=true"},
		{"new-in-the-next-version=1"},
		{"permanent-redirect=https://example.com/"},
		{"konghq.com/plugins=key-auth"},
		{"traefik.ingress.kubernetes.io/router.middlewares=login@file"},
		{"alb.ingress.kubernetes.io/inbound-cidrs=192.0.2.0/24"},
		{"ingress.kubernetes.io/whitelist-source-range=192.0.2.0/24"},
		{"kubernetes.io/ingress.allow-http=false"},
	}

	paths := []struct{ path, annotation, requests string }{
		{"Prefix /admin", "", "/admin /admin/ /admin/x //admin/x /%61dmin /admin%2Fx /admin;a/x /x/../admin"},
		{"Exact /admin", "", "/admin //admin /%61dmin"},
		{"ImplementationSpecific /admin", "", "/admin /admin.php /administrator/x //admin.php"},
		{"ImplementationSpecific /admin/*", "", "/admin/*"},
		{"ImplementationSpecific /admin(/|$)(.*)", "use-regex=true", "/admin /ADMIN/x //admin/x /admin%2Fx /admin%0A"},
		{"ImplementationSpecific /admin/?(.*)", "use-regex=true", "/admin /adminx /Admin/users"},
		{"Prefix /admin/?(.*)", "rewrite-target=/$1", "/admin /admin/users"},
		{"ImplementationSpecific /admin/(?!public)", "use-regex=true", "/admin/users /ADMIN/"},
		{"ImplementationSpecific /x|/admin(?=/)", "use-regex=true", "/admin/users /y/admin/"},
		{"ImplementationSpecific /.*/über", "use-regex=true", "/a/%C3%BCber"},
		{"Exact /admin", "use-regex=true", "/admin /ADMINS"},
	}

	b := newNginxTestbed(t, Options{})
	manifests := passwordDocument + authorityDocument() + secretDocument("default", "tls", "*.test") +
		withTLS(ingressOf("wild", "*.test Prefix / a"), "tls") + document("Ingress any",
		"defaultBackend: "+serviceBackend("a"))
	for i, guard := range guards {
		for j, p := range paths {
			name, annotations := fmt.Sprintf("h%d-%d", i, j), guard
			if p.annotation != "" {
				annotations = append([]string{p.annotation}, guard...)
			}
			manifests += ingressOf(name+"-guarded", name+".test "+p.path+" b", annotations...)
			if j%2 == 0 {
				manifests += ingressOf(name+"-a-open", name+".test Prefix / a") +
					ingressOf(name+"-canary", name+".test Prefix / c", "canary=true", "canary-by-header=Canary")
			}
		}
	}

	b.apply(manifests)
	b.client.DisableKeepAlives = false

	// One connection for all hosts.
	b.client.Proxy = func(*http.Request) (*url.URL, error) { return url.Parse("http://gateway:80") }
	defer b.client.CloseIdleConnections()

	for i, guard := range guards {
		for j, p := range paths {
			isForHTTPS := strings.Contains(guard[0], "ssl-redirect") || strings.Contains(guard[0], "allow-http")
			for path := range strings.FieldsSeq(p.requests) {
				request := fmt.Sprintf(
					"http://h%d-%d.test%s Canary:always X-Judge:a X-Forwarded-For:192.0.2.1 X-Forwarded-Proto:https",
					i, j, path,
				)
				if answer, _ := b.send(request); len(answer) != 3 {
					t.Errorf("%v on %s %s: %s got %s", guard, p.path, p.annotation, path, answer)
				}
			}

			if !isForHTTPS && !strings.Contains(guard[0], "auth-tls") && j%2 == 0 && j != 8 {
				b.expectAnswers(fmt.Sprintf("http://h%d-%d.test/shop => a", i, j))
			}
		}
	}
}

func TestPatternsOfOtherControllersFailClosed(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(ingressOf("kong", "kong ImplementationSpecific /~/api/.*/admin b", "konghq.com/plugins=acl") +
		ingressOf("kong-api", "kong Prefix /api/v1 a") + ingressOf("kong-root", "kong Prefix / a") +
		ingressOf("alb", "alb ImplementationSpecific /admin/* b", "alb.ingress.kubernetes.io/auth-type=oidc") +
		ingressOf("alb-root", "alb Prefix / a") + ingressOf("alb-login", "alb Prefix /admin/login a") +
		ingressOf("traefik", "traefik Prefix /admin b", "traefik.ingress.kubernetes.io/router.middlewares=login") +
		ingressOf("traefik-root", "traefik Prefix / a") +
		ingressOf("harmless", "harmless Prefix / a",
			"alb.ingress.kubernetes.io/target-type=ip", "cert-manager.io/issuer=x",
			"ingress.kubernetes.io/proxy-buffer-size=8k", "proxy-buffer-size=8k", "enable-modsecurity=false",
			"enable-global-auth=false"))

	b.expectAnswers("http://kong/api/v1/admin => 500", "http://kong/shop => a", "http://alb/admin/users => 500",
		"http://alb/admin/login => a",
		"http://traefik/admin.php => 500", "http://harmless/ => a")
	b.expectFacts("!warning Ingress default/harmless")
}

func TestGuardedPathWinsWhereTheManifestsLeaveItOpen(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(ingressOf("a", "tie Prefix /x a") + ingressOf("b", "tie Prefix /x b", loginURL) +
		ingressOf("old @2020", "aged Prefix /x a") + ingressOf("young @2021", "aged Prefix /x b", loginURL) +
		ingressOf("slash", "slash Prefix /x/ a") + ingressOf("bare", "slash Prefix /x b", loginURL) +
		ingressOf("open", "exact Prefix /x/ a") + ingressOf("exact", "exact Exact /x b", loginURL) +
		ingressOf("limited", "both Prefix /x a", "limit-rps=9") + ingressOf("private", "both Prefix /x b", loginURL) +
		ingressOf("root", "typo Prefix / a") +
		annotated(document("Ingress default", "defaultBackend: "+serviceBackend("b")+", rules: [{host: own}]"),
			"auth-tls-secret=default/ca"))

	for _, o := range decodeAll(strings.Replace(ingressOf("typo", "typo Prefix /x b", loginURL), "spec: {",
		"spec: {tsl: [], ", 1)) {
		if b.SetObject(o) == nil || b.Sync(0) != nil {
			t.Fatal("want an invalid object and valid routes")
		}
	}

	b.expectAnswers("http://tie/x => 401", "http://aged/x => a", "http://slash/x => 401", "http://slash/x/ => a",
		"http://exact/x/ => 400", "http://exact/x/1 => a", "http://typo/x => 500",
		"http://both/x => 500", "http://typo/ => a", "http://other/ => 404")
	b.expectFacts("warning Ingress default/a spec.rules[0].http.paths[0].path",
		"warning Ingress default/young spec.rules[0].http.paths[0].path")
}

func TestServerSnippetClosesItsHost(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(ingressOf("snippet", "shop Prefix /a a", "server-snippet=location /metrics { deny all; }",
		"server-alias=store") +
		ingressOf("sibling", "shop Prefix /metrics b") + document("Ingress any",
		"defaultBackend: "+serviceBackend("c")))
	b.expectAnswers("http://shop/a => 500", "http://shop/metrics => 500", "http://store/metrics => 500",
		"http://shop/else => 500", "http://x/ => c")
}

func TestClientCertificatesHoldForTheWholeHost(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	const secret = "auth-tls-secret=default/ca"
	b.apply(authorityDocument() + secretDocument("default", "tls", "*.test", "*.wild.test") +
		withTLS(ingressOf("site", "on.test Prefix /site a", secret, "server-alias=alias.test"), "tls") +
		ingressOf("api", "on.test Prefix /api b") +
		ingressOf("solver", "on.test Exact "+acmePath+"/token c", "whitelist-source-range=0.0.0.0/0,::/0") +
		ingressOf("open", "open.test Prefix / a") + ingressOf("wild", "*.wild.test Prefix / a", secret) +
		ingressOf("exact", "open.wild.test Prefix / b") + document("Ingress any",
		"defaultBackend: "+serviceBackend("c")) +
		ingressOf("optional", "optional.test Prefix / echo", secret, "auth-tls-verify-client=optional") +
		ingressOf("name", "name.test Prefix / echo", secret, "auth-tls-match-cn=CN=(ann|bob)$") +
		ingressOf("page", "page.test Prefix / echo",
			secret, "auth-tls-error-page=https://help.test/", "auth-tls-pass-certificate-to-upstream=true"))

	b.expectAnswers("https://on.test/site => 400", "https://on.test/api => 400", "https://alias.test/api => 400",
		"http://on.test/api => 400",
		"https://on.test/else => 404", "https://open.test/api Host:on.test => 421", "https://open.test/ => a",
		"https://x.wild.test/ => 400",
		"https://open.wild.test/ => b", "http://on.test"+acmePath+"/token => c",
		"https://optional.test/Ssl-Client-Verify Ssl-Client-Verify:SUCCESS => NONE",
		"https://optional.test/Ssl-Client-Subject-Dn Ssl-Client-Subject-Dn:CN=ann => ")

	b.expectHeader("Location", "https://page.test/ => https://help.test/")

	present := func(issuer *certs.Authority, name string) {
		certificate, key, err := issuer.Issue(name, time.Hour)
		pair := must(tls.X509KeyPair(must(certificate, err), key))
		b.client.TLSClientConfig.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &pair, nil
		}
	}

	present(must(certs.NewAuthority("test", time.Hour)), "ann")
	b.expectAnswers("https://on.test/api => 400", "https://optional.test/ => 400", "https://name.test/ => 400")
	present(authority(), "eve")
	b.expectAnswers("https://on.test/api => b", "https://alias.test/site => a", "https://x.wild.test/ => a",
		"https://name.test/ => 403")
	present(authority(), "ann")
	b.expectAnswers("https://name.test/Ssl-Client-Subject-Dn => CN=ann",
		"https://name.test/Ssl-Client-Cert Ssl-Client-Cert:forged => ")

	got, _ := b.send("https://page.test/Ssl-Client-Cert")
	if !strings.HasPrefix(got, "-----BEGIN%20CERTIFICATE-----%0A") {
		t.Errorf("the backend got %q", got)
	}
}

func TestOperatorWaivesAndApplicationHandles(t *testing.T) {
	const plugins = "konghq.com/plugins"
	b := newNginxTestbed(t, Options{
		Waive: []string{"traefik.*", nginxPrefix + "configuration-snippet@default/waived"},
		ExtendRoute: func(source Object, _ string, route *gateway.Route) error {
			switch source.Annotation(plugins) {
			case "key-auth":
				route.Auth = &gateway.Auth{APIKeyHeader: "Key"}
				return Handled{plugins}
			case "broken":
				return errors.Join(Handled{plugins}, errors.New("broken"))
			}

			if source.Annotation(nginxPrefix+"auth-type") == "basic" {
				route.Auth = &gateway.Auth{Basic: true}
			}

			return nil
		},
		ExtendSpec: func(spec *gateway.Spec) error {
			spec.Consumers = []gateway.Consumer{{Name: "c", APIKeys: []string{"k"}}}
			return nil
		},
	})

	ingress := func(name string, annotations ...string) string {
		return ingressOf(name, name+" Prefix / a", annotations...)
	}

	b.apply(ingress("waived", "configuration-snippet=x", "traefik.ingress.kubernetes.io/router.priority=1") +
		ingress("other", "configuration-snippet=x") + ingress("handled", plugins+"=key-auth") +
		ingress("unknown", plugins+"=acl") +
		ingress("broken", plugins+"=broken") + ingress("partly", plugins+"=key-auth", "configuration-snippet=x") +
		ingress("basic", "auth-type=basic") + ingress("gone", "auth-type=basic", "auth-secret=gone") +
		ingress("both", plugins+"=key-auth", loginURL))

	b.expectAnswers("http://waived/ => a", "http://other/ => 500", "http://handled/ => 401",
		"http://handled/ Key:k => a", "http://unknown/ => 500",
		"http://broken/ => 500", "http://partly/ Key:k => 500", "http://basic/ => 401", "http://gone/ => 500",
		"http://both/ Key:k => 401", "http://both/ Token:t => 401", "http://both/ Key:k Token:t => a")
	b.expectFacts("!warning Ingress default/waived", "!warning Ingress default/handled",
		"!warning Ingress default/basic")
}

func TestFiltersOfAListenerFailClosed(t *testing.T) {
	gatewayWith := func(filters string) string {
		return gatewayDocument("gw", "listeners: [{name: open, port: 80, protocol: HTTP}, "+
			"{name: inner, port: 81, protocol: HTTP, filters: {requests: ["+filters+"]}}]")
	}

	b := newTestbed(t, Options{})
	b.startServices("a")
	b.apply(gatewayWith("") +
		document("HTTPRoute open", "parentRefs: [{name: gw, sectionName: open}], "+backendRules("a")) +
		document("HTTPRoute inner", "parentRefs: [{name: gw, sectionName: inner}], "+backendRules("a")))
	b.expectAnswers("http://x/ => a", "http://x:81/ => a")

	b.apply(gatewayWith("{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: a, port: 80}}}"))
	b.expectAnswers("http://x/ => a", "http://x:81/ => 500")
	b.expectFacts("inner>gw Accepted=False UnsupportedValue")
}

func TestForeignPoliciesAndAnnotationsOfRoutesFailClosed(t *testing.T) {
	policy := func(kind, name, spec string) string {
		kind, group, _ := strings.Cut(kind, ".")
		return fmt.Sprintf("\n---\n{apiVersion: %s/v1, kind: %s, metadata: {name: %s}, spec: {%s}}",
			group, kind, name, spec)
	}

	route := func(name, rest string) string {
		return routeDocument("HTTPRoute "+name, "hostnames: ["+name+"], "+rest)
	}

	const security = "SecurityPolicy.gateway.envoyproxy.io"
	b := newTestbed(t, Options{Waive: []string{security + "@default/waived"}})
	b.startServices("a", "b")
	guarded := b.startService("default/c", 1, nil)
	b.apply(plainGateway + gatewayDocument("second",
		"listeners: [{name: x, port: 81, protocol: HTTP}, {name: z, port: 82, protocol: TCP}]") +
		route("whole", backendRules("a")) +
		policy(security, "whole", "targetRefs: [{kind: HTTPRoute, name: whole}], basicAuth: {}") +
		route("rule",
			"rules: [{name: admin, matches: [{path: {value: /admin}}], backendRefs: [{name: a, port: 80}]}, {backendRefs: [{name: a, port: 80}]}]") +
		policy("AuthPolicy.kuadrant.io", "rule", "targetRef: {kind: HTTPRoute, name: rule, sectionName: admin}") +
		strings.Replace(route("labelled", backendRules("a")), "metadata: {", "metadata: {labels: {login: x}, ", 1) +
		policy(security, "labels", "targetSelectors: [{kind: HTTPRoute, matchLabels: {login: x}}]") +
		document("HTTPRoute below", "parentRefs: [{name: second}], "+backendRules("a")) +
		document("TCPRoute stream", "parentRefs: [{name: second}], "+backendRules("a")) +
		policy(security, "gateway", "targetRefs: [{kind: Gateway, name: second}]") +
		route("service", backendRules("b")) +
		policy("GCPBackendPolicy.networking.gke.io", "iap", "targetRef: {kind: Service, name: b}") +
		route("waived", backendRules("a")) +
		policy(security, "waived", "targetRefs: [{kind: HTTPRoute, name: waived}]") +
		policy("ObservabilityPolicy.gateway.nginx.org", "traces", "targetRefs: [{kind: HTTPRoute, name: waived}]") +
		annotated(route("kong", backendRules("a")), "konghq.com/plugins=key-auth") +
		annotated(route("nginx", backendRules("a")), loginURL) +
		annotated(route("size", backendRules("a")), "proxy-body-size=1m") + route("plugin", backendRules("c")))

	b.expectAnswers("http://whole/ => 500", "http://rule/admin => 500", "http://rule/ => a", "http://labelled/ => 500",
		"http://x:81/ => 500",
		"http://x:82/ => error", "http://service/ => 500", "http://waived/ => a", "http://kong/ => 500",
		"http://nginx/ => 500", "http://size/ => a",
		"http://plugin/ => c")

	b.expectFacts("whole>gw Accepted=False UnsupportedValue", "rule>gw PartiallyInvalid=True UnsupportedValue",
		"warning "+security+" default/whole spec", "warning ObservabilityPolicy.gateway.nginx.org default/traces spec",
		"!warning "+security+" default/waived")

	guarded.Annotations = map[string]string{"konghq.com/plugins": "key-auth"}
	err := errors.Join(b.SetService(guarded), b.DeleteObject(Key(security, "default", "whole")), b.Sync(0))
	if err != nil {
		t.Fatal(err)
	}

	b.expectAnswers("http://plugin/ => 500", "http://whole/ => a")
	if _, err := Decode(
		splitDocuments(policy("VerticalPodAutoscaler.autoscaling.k8s.io", "v",
			"targetRef: {kind: Deployment, name: a}"))[0],
	); err == nil {
		t.Error("an object that attaches to nothing of ours was decoded")
	}
}
