package kube

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/fcgi"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestRedirectsToHTTPS(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	secure := func(name string, annotations ...string) string {
		return withTLS(ingressOf(name, name+".test Prefix / a", annotations...), "tls")
	}

	b.apply(secretDocument("default", "tls", "*.test") + secure("asked", "ssl-redirect=true") +
		secure("nginx", "proxy-buffering=on") +
		secure("lifted", "ssl-redirect=false") + secure("plain") +
		secure("harbor", "ingress.kubernetes.io/ssl-redirect=true") +
		ingressOf("sibling", "plain.test Prefix /b b", "ssl-redirect=true") +
		ingressOf("no-tls", "no-tls.test Prefix / a", "ssl-redirect=true") +
		ingressOf("solver", "asked.test Exact "+acmePath+"/token c", "whitelist-source-range=0.0.0.0/0,::/0"))

	b.expectAnswers("http://asked.test/ => 308", "https://asked.test/ => a", "http://nginx.test/ => 308",
		"http://lifted.test/ => a",
		"http://plain.test/ => a", "http://plain.test/b => 308", "http://harbor.test/ => 308",
		"http://no-tls.test/ => a",
		"http://asked.test"+acmePath+"/token => c")

	b.expectFacts("warning Ingress default/plain spec.tls", "!warning Ingress default/lifted",
		"!warning Ingress default/solver")
}

func TestDefaultAnnotations(t *testing.T) {
	b := newNginxTestbed(t, Options{
		DefaultAnnotations: map[string]string{"ssl-redirect": "true", "auth-url": "http://login.default.svc"},
	})
	b.apply(secretDocument("default", "tls", "*.test") + withTLS(ingressOf("plain", "plain.test Prefix / a"), "tls") +
		ingressOf("public", "public Prefix / a", "enable-global-auth=false") +
		ingressOf("solver", "plain.test Prefix "+acmePath+" c"))
	b.expectAnswers("http://plain.test/ => 308", "https://plain.test/ => 401", "https://plain.test/ Token:t => a",
		"http://public/ => a",
		"http://plain.test"+acmePath+"/token => c")
	b.expectFacts("!warning")

	for _, options := range []Options{
		{DefaultAnnotations: map[string]string{"server-snippet": "x"}},
		{Waive: []string{"auth-url"}},
		{ExternalHosts: []string{"http://a"}},
	} {
		if _, err := Translate(Snapshot{}, options); err == nil {
			t.Errorf("%+v was taken", options)
		}
	}
}

func TestGuardsInTheControllersConfigMapAreNamed(t *testing.T) {
	b := newNginxTestbed(t, Options{DefaultAnnotations: map[string]string{"denylist-source-range": "192.0.2.1"}})
	settings := map[string]string{
		"global-auth-url":    "http://a",
		"block-cidrs":        "192.0.2.1",
		"enable-modsecurity": "false",
		"use-gzip":           "true",
	}

	b.apply(dataDocument(kindConfigMap, "ingress-nginx-controller", settings) + ingressOf("i", "shop Prefix / a",
		"enable-global-auth=true"))
	b.expectAnswers("http://shop/ => 500")
	if w := b.Warnings(); len(w) != 2 || w[0].Path != "data.global-auth-url" {
		t.Errorf("warnings: %v", w)
	}
}

func TestExpressionsAndRewrites(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(ingressOf("groups", "shop ImplementationSpecific /app(/|$)(.*) a", "rewrite-target=/$2", "use-regex=true") +
		ingressOf("whole", "shop Prefix /private a", "rewrite-target=/public/") +
		ingressOf("exact", "shop Exact /doc b") +
		ingressOf("query", "shop ImplementationSpecific /p/(.+) a",
			"rewrite-target=/index.php?p=$1", "upstream-vhost=$service_name.$namespace") +
		ingressOf("cut", "shop Prefix /cut a", "rewrite-target=/?") + ingressOf("url", "shop Prefix /go/(.*) a",
		"rewrite-target=https://new/$1") +
		ingressOf("long", "shop ImplementationSpecific /doc/[a-z]{3} c", "use-regex=true") +
		ingressOf("short", "shop Prefix /doc/abc b") +
		ingressOf("prefix", "pre ImplementationSpecific /(x)/(.*) echo",
			"rewrite-target=/$2", "x-forwarded-prefix=/$1") +
		ingressOf("letters", "letters ImplementationSpecific /a a", "proxy-buffering=on") +
		ingressOf("bare", "pre Prefix /y c") + ingressOf("slash", "pre Prefix /y/ b") +
		ingressOf("same", "letters Prefix /b b", "rewrite-target=/b"))

	b.expectHeader("Request", "http://shop/app => GET shop/", "http://shop/APP/a/b?c=d => GET shop/a/b?c=d",
		"http://shop/apps => ",
		"http://shop/private/key => GET shop/public/", "http://shop/p/a&b?c => GET a.default/index.php?p=a%26b&c",
		"http://shop/cut?a => GET shop/")
	b.expectHeader("Location", "http://shop/go/a?b => https://new/a?b")
	b.expectAnswers("http://shop/DOCS => b", "http://shop/doc/abc => c", "http://shop/doc/abc/ => c",
		"http://pre/y/z => b", "http://pre/y => c", "http://pre/x/X-Forwarded-Prefix => /x",
		"http://letters/ab => a", "http://letters/A => 404", "http://letters/bc => 404")
	b.expectFacts("!warning")
}

func TestRedirectAnnotations(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(ingressOf("moved", "moved Prefix / none",
		"permanent-redirect=https://new$request_uri", "permanent-redirect-code=308") +
		ingressOf("away", "away Prefix / none", "temporal-redirect=https://new/page") +
		ingressOf("root", "www.shop Prefix / a",
			"app-root=/app", "from-to-www-redirect=true", "server-alias=store, away"))

	b.expectAnswers("http://moved/ => 308", "http://away/ => 302", "http://www.shop/ => 302", "http://shop/ => 308",
		"http://store/app => a")
	b.expectHeader("Location", "http://moved/a?b => https://new/a?b", "http://away/a?b => https://new/page",
		"http://www.shop/ => http://www.shop/app", "http://shop/a?b => http://www.shop/a?b")
	b.expectFacts("!warning")
}

func TestAuthenticationAnnotations(t *testing.T) {
	b := newNginxTestbed(t, Options{ExternalHosts: []string{"login"}})
	b.apply(passwordDocument + dataDocument(kindSecret, "map", map[string]string{
		"ann": "{SHA}GpHWL3ymc5liWkNopqtdSjuqYHM=\n",
		"old": "abJnggxhB/yWI",
	}) +
		ingressOf("file", "file Prefix / a", "auth-type=basic", "auth-secret=users", "auth-realm=Staff only") +
		ingressOf("map", "map Prefix / a", "auth-type=basic", "auth-secret=default/map", "auth-secret-type=auth-map") +
		ingressOf("service", "service Prefix / echo",
			"auth-url=http://login.default.svc.cluster.local?a=$host", "auth-response-headers=User, Role",
			"auth-signin=https://$host/start") +
		ingressOf("own", "login Prefix / echo", "auth-url=http://$host:8080/auth", "auth-response-headers=User",
			"auth-signin=https://sso/?rd=$escaped_request_uri") +
		ingressOf("wild", "*.any Prefix / a", "auth-url=http://$host/auth") +
		ingressOf("office", "office Prefix / a",
			"whitelist-source-range="+b.net.Host("client").Addr().String(), loginURL, "satisfy=any") +
		ingressOf("rate", "rate Prefix / a", "limit-rpm=1", "limit-burst-multiplier=1"))

	b.expectAnswers("http://file/ "+annLogin+" => a", "http://map/ "+annLogin+" => a",
		"http://file/ Authorization:Basic+YW5uOng= => 401",
		"http://service/User?q Token:t => login.default.svc.cluster.local/?a=service GET http://service/User?q",
		"http://service/Role Token:t Role:admin => ", "http://login/User Token:t => login/auth GET http://login/User",
		"http://login.any/ Token:t => 500",
		"http://office/ => a", "http://rate/ => a", "http://rate/ => a", "http://rate/ => 429")

	b.expectHeader("Www-Authenticate", `http://file/ => Basic realm="Staff only"`)
	b.expectHeader("Location", "http://service/a?b => https://service/start?rd=http://service%2Fa%3Fb",
		"http://login/a => https://sso/?rd=%2Fa")
	b.expectFacts("warning Ingress default/map metadata.annotations."+nginxPrefix+"auth-secret",
		"!warning Ingress default/file")
}

func TestCanaries(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	pair := func(host string, annotations ...string) string {
		return ingressOf(host+"-canary", host+" Prefix / b", append(annotations, "canary=true")...) +
			ingressOf(host+"-main", host+" Prefix / a")
	}

	b.apply(pair("none", "canary-weight=0") +
		pair("all", "canary-weight=1000", "canary-weight-total=1000", "canary-by-header=H", "canary-by-cookie=c") +
		pair("value", "canary-by-header=H", "canary-by-header-value=v", "canary-by-cookie=c") +
		pair("half", "canary-weight=50") +
		pair("pattern", "canary-by-header=H", "canary-by-header-pattern=^v[0-9]") +
		pair("kong", "canary-weight=100", "konghq.com/plugins=acl") +
		ingressOf("alone", "alone Prefix / b", "canary=true", "canary-weight=100") +
		ingressOf("a-typo", "typo Prefix / b", "canary=yes") + ingressOf("typo", "typo Prefix / a") +
		ingressOf("guarded", "guarded Prefix / a", loginURL) + ingressOf("trial", "guarded Prefix / b",
		"canary=true", "canary-by-header=H"))

	b.expectAnswers("http://none/ => a", "http://all/ => b", "http://all/ H:never => a",
		"http://all/ Cookie:c=never => a",
		"http://all/ H:always Cookie:c=never => b", "http://all/ H:never Cookie:c=always => a",
		"http://value/ H:always => a", "http://value/ H:v => b",
		"http://value/ H:never Cookie:c=always => b", "http://pattern/ H:v1x => b", "http://pattern/ H:xv1 => a",
		"http://kong/ => 500",
		"http://alone/ => 404", "http://typo/ => a", "http://guarded/ H:always => 401",
		"http://guarded/ H:always Token:t => b")

	seen := map[string]bool{}
	for range 40 {
		answer, _ := b.send("http://half/")
		seen[answer] = true
	}

	if !maps.Equal(seen, map[string]bool{"a": true, "b": true}) {
		t.Errorf("half of the requests: %v", seen)
	}

	b.expectFacts("warning Ingress default/alone spec.rules[0].http.paths[0].path", "!warning Ingress default/none")
}

func TestAffinityAndHashing(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.startService("default/many", 8, nil)
	b.apply(ingressOf("cookie", "cookie Prefix /app many",
		"affinity=cookie", "session-cookie-name=route", "session-cookie-max-age=60",
		"session-cookie-samesite=None", "session-cookie-secure=true") + ingressOf("hash", "hash Prefix / many",
		"upstream-hash-by=$arg_id$host"))
	_, first := b.send("http://cookie/app")

	cookie, attributes, _ := strings.Cut(first.Header.Get("Set-Cookie"), "; ")
	if !strings.HasPrefix(cookie, "route=") || attributes != "Path=/app; Max-Age=60; HttpOnly; Secure; SameSite=None" {
		t.Errorf("the cookie is %s; %s", cookie, attributes)
	}

	_, hashed := b.send("http://hash/?id=1")
	for i := range 6 {
		b.expectHeader("Endpoint", "http://cookie/app Cookie:"+cookie+" => "+first.Header.Get("Endpoint"),
			fmt.Sprintf("http://hash/%d?id=1 => %s", i, hashed.Header.Get("Endpoint")))
	}
}

func TestCORSAndCustomHeaders(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(dataDocument(kindConfigMap, "headers", map[string]string{"X-Frame-Options": "DENY"}) +
		ingressOf("any", "any Prefix / a", "enable-cors=true", "custom-headers=default/headers") +
		ingressOf("some", "some Prefix / a", "enable-cors=true", "cors-allow-origin=https://*.shop, https://b",
			"cors-allow-methods=PUT", loginURL))
	b.expectHeader("Access-Control-Allow-Origin", "http://any/ Origin:https://x => https://x",
		"http://some/ Origin:https://a.shop => https://a.shop",
		"http://some/ Origin:https://a.b.shop => ")
	b.expectHeader("Access-Control-Allow-Credentials", "http://any/ Origin:https://x => ",
		"http://some/ Origin:https://b => true")
	b.expectHeader("Access-Control-Allow-Methods",
		"OPTIONS http://some/ Origin:https://b Access-Control-Request-Method:PUT => PUT")
	b.expectHeader("X-Frame-Options", "http://any/ => DENY")
}

// post sends a body without a length.
func (b *testbed) post(url, body string, headers ...string) string {
	request := must(http.NewRequest(http.MethodPost, url, io.MultiReader(strings.NewReader(body))))
	for pair := range slices.Chunk(headers, 2) {
		request.Header.Set(pair[0], pair[1])
	}
	response := must(b.client.RoundTrip(request))
	defer response.Body.Close()
	return fmt.Sprint(response.StatusCode, " ", strings.TrimSpace(string(must(io.ReadAll(response.Body)))))
}

func TestBodiesAreGatheredAndBounded(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(ingressOf("a", "on Prefix / echo", "proxy-body-size=1k") + ingressOf("b", "off Prefix / echo",
		"proxy-request-buffering=off"))

	for _, c := range [][3]string{
		{"on", "hello", "200 5 hello"},
		{"off", "hello", "200 -1 hello"},
		{"on", strings.Repeat("x", 1025), "413 Request Entity Too Large"},
	} {
		if got := b.post("http://"+c[0]+"/", c[1]); got != c[2] {
			t.Errorf("%s: got %q, want %q", c[0], got, c[2])
		}
	}
}

func TestTimeoutsOfManifests(t *testing.T) {
	rule := func(timeouts string) string {
		return plainGateway + routeDocument("HTTPRoute r",
			"rules: [{timeouts: {"+timeouts+"}, backendRefs: [{name: a, port: 80}]}]")
	}

	for manifests, want := range map[string]time.Duration{
		ingressOf("i", "x Prefix / a", "proxy-read-timeout=600"):                        10 * time.Minute,
		ingressOf("i", "x Prefix / a", "proxy-read-timeout=5", "proxy-send-timeout=10"): 10 * time.Second,
		ingressOf("i", "x Prefix / a", "proxy-send-timeout=10"):                         time.Minute,
		ingressOf("i", "x Prefix / a", "proxy-read-timeout=600s"):                       0,

		rule("request: 0s"):                     gateway.NoTimeout,
		rule("backendRequest: 0s"):              gateway.NoTimeout,
		rule("request: 0s, backendRequest: 5s"): 0,
		rule(""):                                0,
	} {
		snapshot := Snapshot{Objects: decodeAll(manifests), Services: testServices}
		route := translateChecked(t, snapshot, Options{
			ClassName:        "ours",
			IngressListeners: ingressListeners,
		}).Spec.Routes[0]
		if route.Timeouts.Idle != want || route.Backends[0].Invalid != "" {
			t.Errorf("%s: %+v", manifests, route)
		}
	}
}

func TestProtocolsOfBackends(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.startService("default/secure", 1, &tls.Config{
		Certificates: []tls.Certificate{issueKeyPair("inner.test", "through.test")},
	})

	b.startHandler("grpc", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Proto, " ", r.Header.Get("Content-Type"))
	})

	verified := []string{"backend-protocol=HTTPS", "proxy-ssl-secret=default/ca", "proxy-ssl-verify=on"}
	b.apply(authorityDocument() + ingressOf("https", "https Prefix / secure", "backend-protocol=https") +
		ingressOf("plain", "plain Prefix / a", "backend-protocol=HTTPS") + ingressOf("auto", "auto Prefix / a",
		"backend-protocol=AUTO_HTTP") +
		ingressOf("right", "right Prefix / secure", append(verified, "proxy-ssl-name=inner.test")...) +
		ingressOf("wrong", "wrong Prefix / secure", verified...) +
		ingressOf("older", "older Prefix / secure", "secure-backends=true") + ingressOf("clear", "clear Prefix / a",
		"secure-backends=true") +
		ingressOf("grpc", "grpc Prefix / grpc", "backend-protocol=GRPC", AnnotationGRPCWeb+"=true") +
		gatewayDocument("gw", "listeners: [{name: http, port: 81, protocol: HTTP}]") +
		annotated(routeDocument("GRPCRoute web", backendRules("grpc")), AnnotationGRPCWeb+"=true") +
		ingressOf("through", "through.test Prefix / secure", "ssl-passthrough=true") +
		ingressOf("bypass", "bypass.test Prefix / secure", "ssl-passthrough=true") +
		ingressOf("admin", "bypass.test Prefix /admin a", loginURL))

	b.expectAnswers("http://https/ => secure", "http://plain/ => 503", "http://auto/ => 500", "http://right/ => secure",
		"http://wrong/ => 503",
		"http://grpc/ => HTTP/2.0 ", "https://through.test/ => secure", "http://through.test/ => secure",
		"https://bypass.test/admin => error",
		"http://bypass.test/ => 500", "http://older/ => secure", "http://clear/ => 503")

	for _, url := range []string{"http://grpc/s/m", "http://x:81/s/m"} {
		got := b.post(url, "x", "Content-Type", "application/grpc-web")
		if !strings.HasPrefix(got, "200 HTTP/2.0 application/grpc") ||
			strings.Contains(got, "grpc-web") {
			t.Errorf("gRPC-Web at %s: %q", url, got)
		}
	}
}

func TestFastCGIFromAManifest(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	host := b.net.Host("php")
	listener := must(host.Listen(t.Context(), "tcp", ":9000"))
	defer listener.Close()

	go fcgi.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, fcgi.ProcessEnv(r)["SCRIPT_FILENAME"], " ", r.ContentLength)
	}))

	service := newService("default/php")
	service.Slices = []*clusterparts.EndpointSlice{{
		Namespace: "default",
		Name:      "php",
		Service:   "php",
		Ports:     []clusterparts.EndpointPort{{Name: "http", Port: 9000}},
		Endpoints: []clusterparts.Endpoint{{Addr: host.Addr(), Ready: true, Serving: true}},
	}}
	if err := b.SetService(service); err != nil {
		t.Fatal(err)
	}

	b.apply(dataDocument(kindConfigMap, "params", map[string]string{"SCRIPT_FILENAME": "/www$fastcgi_script_name"}) +
		ingressOf("php", "php Prefix / php",
			"backend-protocol=FCGI", "fastcgi-index=index.php", "fastcgi-params-configmap=params"))
	if got := b.post("http://php/blog/", "hello"); got != "200 /www/blog/index.php 5" {
		t.Errorf("got %q", got)
	}
}

func TestExternalNameIsTheOperatorsChoice(t *testing.T) {
	b := newNginxTestbed(t, Options{ExternalHosts: []string{"echo"}})
	for name, target := range map[string]string{"allowed": "echo.", "other": "login"} {
		err := b.SetService(clusterparts.Service{
			Namespace:    "default",
			Name:         name,
			Type:         "ExternalName",
			ExternalName: target,
		})
		if err != nil {
			t.Fatal(err)
		}

		b.apply(strings.Replace(ingressOf(name, name+" Prefix / "+name), "number: 80", "number: 8080", 1))
	}

	b.expectAnswers("http://allowed/A A:outside => outside", "http://other/ => 500")
}

func TestHostGetsTheSecretThatItsIngressNames(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(secretDocument("default", "first", "*.test") + secretDocument("default", "second", "*.test") +
		withTLS(ingressOf("a", "a.test Prefix / a"), "first") + withTLS(ingressOf("b", "b.test Prefix / a"), "second"))
	for host, want := range map[string]string{"a.test": "first", "b.test": "second"} {
		_, response := b.send("https://" + host + "/")
		if response.TLS == nil || response.TLS.PeerCertificates[0].Subject.CommonName != want {
			t.Errorf("%s did not get %s", host, want)
		}
	}
}

func TestMirrorTarget(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	copies := make(chan string, 1)
	b.startHandler("shadow", func(_ http.ResponseWriter, r *http.Request) { copies <- r.Host + r.RequestURI })
	b.apply(ingressOf("i", "shop Prefix / a",
		"mirror-target=http://shadow.default.svc$request_uri", "mirror-host=copy"))
	b.expectAnswers("http://shop/a?b => a")
	b.expectFacts("!warning")
	if !t.Failed() && <-copies != "copy/a?b" {
		t.Error("the copy has another target")
	}
}

func TestManualListsTheAnnotations(t *testing.T) {
	var table strings.Builder
	table.WriteString("| annotation | it is | what differs |\n|---|---|---|\n")

	count := 0
	for _, row := range nginxAnnotations {
		names := strings.Fields(row.names)
		count += len(names)
		fmt.Fprintf(&table, "| `%s` | %s | %s |\n",
			strings.Join(names, "`, `"), row.treatment, strings.ReplaceAll(row.remark, "$", `\$`))
	}

	if count != len(annotationRows()) {
		t.Error("an annotation is in two rows")
	}
	doc := string(must(os.ReadFile("../../../docs/parts/ingress-nginx.md")))
	if !strings.Contains(doc, "\n\n"+table.String()+"\n") {
		t.Errorf("docs/parts/ingress-nginx.md must have this table:\n%s", &table)
	}
}

// mixAnnotations gives a few Ingresses of few hosts any annotations with odd values. The gateway must take the
// translation.
func mixAnnotations(t *testing.T, secrets []Object, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 0))
	pick := func(from ...string) string { return from[random.IntN(len(from))] }
	names, objects := slices.Sorted(maps.Keys(annotationRows())), slices.Clone(secrets)
	leading := [][2]string{
		{"auth-url", "https://a.default.svc/"},
		{"auth-tls-secret", "ca"},
		{"ssl-passthrough", "true"},
		{"canary", "true"},
		{"use-regex", "true"},
		{"affinity", "cookie"},
		{"enable-cors", "true"},
		{"backend-protocol", "HTTPS"},
		{"server-alias", "b,*.c"},
		{"rewrite-target", "/$1"},
		{"from-to-www-redirect", "true"},
		{"auth-type", "basic"},
		{"app-root", "/a"},
		{"mirror-target", "http://a"},
		{"canary-by-header", "H"},
		{"default-backend", "a"},
		{"custom-http-errors", "404"},
	}

	var shown []string
	for i := range 3 {
		annotations := map[string]string{}
		for range random.IntN(25) {
			annotations[nginxPrefix+pick(names...)] = pick("", "true", "false", "on", "0", "7", "2147483647", "8m", "k",
				"a b", "a\nb", "é", "$", "${",
				"$x", "/$1", "/a?", "(", "*", "ca", "users", "tls", "http://a", "https://$host:1", "http://[::1]",
				"http://a%", "::/0", "Host", "FCGI", "a;")
		}

		for range random.IntN(4) {
			pair := leading[random.IntN(len(leading))]
			annotations[nginxPrefix+pair[0]] = pair[1]
		}

		backend := `{"service": {"name": "a", "port": {"number": 80}}}`
		rule := func() string {
			return fmt.Sprintf(`{"host": %q, "http": {"paths": [{"pathType": %q, "path": %q, "backend": %s}]}}`,
				pick("", "a", "b", "www.a", "*.c"),
				pick("Exact", "Prefix", "ImplementationSpecific", "ImplementationSpecific"),
				pick("/", "/", "/a", "/a/", "/a(", "/a?*", "/..", "/%00*", "//*", "/é*", "/~", "/a;b", `/\`, acmePath),
				backend)
		}

		text := fmt.Sprintf(`{"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "i%d", "annotations": %s},
			"spec": {%s"rules": [%s, %s]}}`, i, must(json.Marshal(annotations)),
			pick("", `"defaultBackend": `+backend+",", `"tls": [{"secretName": "tls"}],`), rule(), rule())
		o, _ := Decode([]byte(text))
		objects, shown = append(objects, o), append(shown, text)
	}

	defer func() {
		if t.Failed() {
			t.Log(strings.Join(shown, "\n"))
		}
	}()

	options := Options{
		ClassName:        "ours",
		IngressListeners: ingressListeners[random.IntN(2):],
		ExternalHosts:    []string{"*"},
	}
	for _, route := range translateChecked(t, Snapshot{Objects: objects, Services: testServices}, options).Spec.Routes {
		if len(route.Listeners) == 0 {
			t.Fatalf("route %s would be served by all listeners", route.Name)
		}
	}
}

func TestNoAnnotationBreaksTheRoutes(t *testing.T) {
	scale.Gate(t)

	secrets := decodeAll(keyDocuments() + authorityDocument() + passwordDocument)
	for seed := range scale.Seeds(t, scale.ForRace(4000, 500)) {
		mixAnnotations(t, secrets, seed)
	}
}

func FuzzAnnotations(f *testing.F) {
	secrets := decodeAll(keyDocuments() + authorityDocument() + passwordDocument)
	f.Add(uint64(1))
	f.Fuzz(func(t *testing.T, seed uint64) { mixAnnotations(t, secrets, seed) })
}

func TestPrefixKeepsItsOwnPathBesideOneWithAFinalSlash(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(ingressOf("bare", "x Prefix /shop a", "ssl-redirect=false") + ingressOf("slash", "x Prefix /shop/ b",
		"ssl-redirect=false"))
	b.expectAnswers("http://x/shop => a", "http://x/shop/ => b")
}
