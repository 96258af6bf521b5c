package main

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/logtest"
)

// waitForMatch returns the last group of the pattern, once the text has it.
func waitForMatch(t *testing.T, text func() string, pattern string) string {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		last := text()
		if m := regexp.MustCompile(pattern).FindStringSubmatch(last); m != nil {
			return m[len(m)-1]
		}
		if time.Now().After(deadline) {
			t.Fatalf("no %q in:\n%s", pattern, last)
		}
	}
}

type runningGateway struct {
	dir            string
	stdout, stderr logtest.Buffer
	interrupt      func()
	wait           func() (code int)
}

func (g *runningGateway) writeFile(t *testing.T, name, text string) {
	t.Helper()
	hidden := filepath.Join(g.dir, ".new")
	if err := os.WriteFile(hidden, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(hidden, filepath.Join(g.dir, name)); err != nil {
		t.Fatal(err)
	}
}

// startGateway serves the files on free ports.
func startGateway(t *testing.T, files map[string]string, flags ...string) *runningGateway {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())

	g := &runningGateway{dir: t.TempDir(), interrupt: cancel}
	for name, text := range files {
		g.writeFile(t, name, text)
	}

	args := append([]string{g.dir, "-port", "8080=0", "-port", "80=0", "-port", "443=0", "-metrics", "127.0.0.1:0"},
		flags...)
	code := make(chan int, 1)
	go func() { code <- run(ctx, args, nil, &g.stdout, &g.stderr) }()

	g.wait = sync.OnceValue(func() int { return <-code })
	t.Cleanup(func() {
		if code := g.wait(); code != 0 {
			t.Errorf("status %d: %s", code, &g.stderr)
		}
	})

	return g
}

func startBackend(t *testing.T, handler http.HandlerFunc) (port string) {
	backend := httptest.NewServer(handler)
	t.Cleanup(backend.Close)
	_, port, _ = net.SplitHostPort(backend.Listener.Addr().String())
	return port
}

// readShop returns the sample's files, with backends that answer "web" and "next".
func readShop(t *testing.T) map[string]string {
	answer := func(text string) string {
		return startBackend(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, text) })
	}
	return map[string]string{
		"gateway.yaml":  readSample(t, "shop/gateway.yaml"),
		"services.yaml": readSample(t, "shop/services.yaml", "9001", answer("web"), "9002", answer("next")),
	}
}

// fetchWith returns the status and the body of a GET for the host localhost, or else the error.
func fetchWith(config *tls.Config, url string) string {
	r, _ := http.NewRequest(http.MethodGet, url, nil)
	r.Host = "localhost"
	response, err := (&http.Transport{DisableKeepAlives: true, TLSClientConfig: config}).RoundTrip(r)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return fmt.Sprint(response.StatusCode, " ", string(body))
}

func fetch(url string) string { return fetchWith(nil, url) }

func expectResponse(t *testing.T, url string, wants ...string) {
	t.Helper()
	got := fetch(url)
	for _, want := range wants {
		if !strings.Contains(got, want) {
			t.Errorf("%s: no %q in %s", url, want, got)
		}
	}
}

func (g *runningGateway) waitForURLs(t *testing.T) (front, page string) {
	t.Helper()
	return "http://" + waitForMatch(t, g.stderr.String, `/http listens on (127\.0\.0\.1:\d+)\n`),
		waitForMatch(t, g.stderr.String, `metrics are on (\S+)/\n`)
}

func TestServeFollowsEdits(t *testing.T) {
	t.Parallel()
	files := readShop(t)
	g := startGateway(t, files)
	front, page := g.waitForURLs(t)
	expectResponse(t, front+"/cart", "200 web")
	waitForMatch(t, g.stdout.String, `^127\.0\.0\.1 - - \[.*\] "GET /cart HTTP/1.1" 200 3 `)

	toNext := strings.Replace(files["gateway.yaml"], "{name: web, port: 80}", "{name: web-next, port: 80}", 1)
	for i, step := range []struct{ name, file, text, says, response, metric string }{
		{"a good edit", "gateway.yaml", toNext, "", "200 next", "faults 0"},
		{
			"an invalid field",
			"gateway.yaml",
			strings.Replace(files["gateway.yaml"], "statusCode: 301", "statusCode: 200", 1),
			"gateway.yaml:9: HTTPRoute shop/web keeps its last valid version",
			"200 next",
			"invalid 1",
		},
		{"broken YAML", "gateway.yaml", "kind: [", "missing objects are kept", "200 next", "faults 2"},
		{"the repair", "gateway.yaml", files["gateway.yaml"], "", "200 web", "faults 0"},
		{"no services", "services.yaml", "# none\n", "Service shop/web does not exist", "500 ", "services 0"},
		{"no route", "gateway.yaml", strings.Split(toNext, "---")[0], "", "404 ", "objects 1"},
	} {
		before := len(g.stderr.String())
		g.writeFile(t, step.file, step.text)
		said := waitForMatch(t, func() string {
			return g.stderr.String()[before:]
		}, `(?s).*(?:reloaded;|keeping the previous).*\n`)

		if got := fetch(front); !strings.HasPrefix(got, step.response) || !strings.Contains(said, step.says) {
			t.Fatalf("step %d, %s: got %q, want %q; it said, where %q is wanted:\n%s",
				i, step.name, got, step.response, step.says, said)
		}

		expectResponse(t, page+"/metrics", "\ngateway_manifests_"+step.metric+"\n")
	}
}

func TestEditsOfAnIngressAndItsEndpoints(t *testing.T) {
	t.Parallel()
	annotated := func(annotations string) string {
		return readSample(t, "ingress.yaml", "metadata: {", "metadata: {annotations: {"+annotations+"}, ")
	}

	g := startGateway(t, map[string]string{
		"services.yaml": readShop(t)["services.yaml"],
		"ingress.yaml":  annotated(""),
	}, "-ingress")
	front, page := g.waitForURLs(t)
	edit := func(name, text, response string, metrics ...string) {
		t.Helper()
		before := len(g.stderr.String())
		g.writeFile(t, name, text)
		waitForMatch(t, func() string { return g.stderr.String()[before:] }, "reloaded;")
		expectResponse(t, front, response)
		expectResponse(t, page+"/metrics", metrics...)
	}

	const prefix, reloads = "nginx.ingress.kubernetes.io/", "\ngateway_manifests_reloads_total 2\n"
	edit("ingress.yaml", annotated(prefix+"auth-type: basic, "+prefix+"auth-secret: users, "+prefix+
		"ssl-redirect: false"), "500 ", reloads)

	// other endpoints compile no routes, even beside an invalid object.
	edit("services.yaml", readShop(t)["services.yaml"], "500 ", reloads)
	edit("ingress.yaml", annotated("nginx.ingres.kubernetes.io/auth-type: basic"), "500 ",
		"\ngateway_manifests_faults 0\n", "\ngateway_manifests_problems 1\n")
	edit("ingress.yaml", annotated(""), "200 web", "\ngateway_manifests_problems 0\n")
}

func TestMetricsPageAndJSONLog(t *testing.T) {
	t.Parallel()
	log := filepath.Join(t.TempDir(), "access.log")
	g := startGateway(t, readShop(t), "-o", "json", "-access-log", log)

	var addresses struct {
		Listeners map[string]string
		Metrics   string
	}
	if err := json.Unmarshal([]byte(waitForMatch(t, g.stdout.String, `.*\n`)), &addresses); err != nil {
		t.Fatal(err)
	}

	expectResponse(t, "http://"+addresses.Listeners["Gateway/shop/public/http"], "200 web")
	waitForMatch(t, func() string { return readFile(t, log) }, `"status":200,.*"route":"HTTPRoute/shop/web/pages"`)

	page := "http://" + addresses.Metrics
	for _, want := range []string{
		`gateway_routes_requests_total\{route="HTTPRoute/shop/web/pages"\} 1\n`,
		`gateway_backend_endpoint_up\{backend="shop/web:80",endpoint="127.0.0.1:\d+"\} 1\n`,
	} {
		waitForMatch(t, func() string { return fetch(page + "/metrics") }, want)
	}

	expectResponse(t, page+"/endpoints", `"backend": "shop/web:80"`, `"requests": 1`)
	expectResponse(t, page+"/status", `"object": "HTTPRoute shop/web"`, `"attachedRoutes": 1`)
	expectResponse(t, page+"/healthz", "200 ok")
	expectResponse(t, page+"/readyz", "200 ok")
	expectResponse(t, page+"/", `href="metrics"`)

	rebound, _ := http.NewRequest(http.MethodGet, page+"/status", nil)
	rebound.Host = "other.example"
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(rebound)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusForbidden {
		t.Errorf("another site's host gets status %d", response.StatusCode)
	}
}

func TestInterruptLetsRequestsFinish(t *testing.T) {
	t.Parallel()
	arrived, release := make(chan struct{}), make(chan struct{})
	port := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		close(arrived)
		select {
		case <-release:
			fmt.Fprint(w, "late")
		case <-r.Context().Done():
		}
	})

	g := startGateway(t, map[string]string{
		"gateway.yaml":  readSample(t, "shop/gateway.yaml"),
		"services.yaml": readSample(t, "shop/services.yaml", "9001", port, "9002", port),
	}, "-grace", "2m")
	front, page := g.waitForURLs(t)
	response := make(chan string, 1)
	go func() { response <- fetch(front) }()

	select {
	case <-arrived:
	case got := <-response:
		t.Fatal(got)
	}

	g.interrupt()
	waitForMatch(t, func() string { return fetch(page + "/readyz") }, "^503 ")
	close(release)
	if got := <-response; got != "200 late" {
		t.Error(got)
	}
}

func TestServeIngressWithTLS(t *testing.T) {
	t.Parallel()
	authority, err := certs.NewAuthority("test", time.Hour)
	if err != nil {
		t.Fatal(err)
	}

	cert, key, err := authority.Issue("localhost", time.Hour, "localhost")
	if err != nil {
		t.Fatal(err)
	}

	g := startGateway(t, map[string]string{
		"services.yaml": readShop(t)["services.yaml"],
		"ingress.yaml":  readSample(t, "ingress.yaml", "spec:\n", "spec:\n  tls: [{hosts: [localhost], secretName: web}]\n"),
		"secret.json": fmt.Sprintf(`{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "web", "namespace": "shop"},
			"type": "kubernetes.io/tls", "data": {"tls.crt": %q, "tls.key": %q}}`,
			base64.StdEncoding.EncodeToString(cert), base64.StdEncoding.EncodeToString(key)),
	}, "-ingress")

	front, _ := g.waitForURLs(t)
	expectResponse(t, front, "200 web")

	secure := "https://" + waitForMatch(t, g.stderr.String, `/https listens on (\S+)\n`)
	if got := fetchWith(&tls.Config{RootCAs: authority.Pool(), ServerName: "localhost"}, secure); got != "200 web" {
		t.Error(got)
	}
}

// A policy that never was valid must not leave its backend to plain text.
func TestInvalidPolicyFailsClosed(t *testing.T) {
	t.Parallel()
	files := readShop(t)
	files["policy.yaml"] = `{apiVersion: gateway.networking.k8s.io/v1, kind: BackendTLSPolicy, metadata: {name: web, namespace: shop},
  spec: {targetRefs: [{group: "", kind: Service, name: web}], validation: {wellKnownCACertificates: System}}}`
	g := startGateway(t, files)
	front, _ := g.waitForURLs(t)

	got := fetch(front)
	if !strings.HasPrefix(got, "50") || !strings.Contains(g.stderr.String(), "spec.validation.hostname") {
		t.Errorf("got %q; it said %s", got, &g.stderr)
	}
}

func TestTakenPortIsNamed(t *testing.T) {
	port := startBackend(t, http.NotFound)
	code, _, stderr := runCommand(t, "", "testdata/shop", "-port", "8080="+port)
	if code != 1 || !strings.Contains(stderr, "listener http: Accepted=False (PortUnavailable)") ||
		!strings.Contains(stderr, "-port") {
		t.Errorf("status %d: %s", code, stderr)
	}
}

func TestInstancesWithOneKeyShareSessions(t *testing.T) {
	files, key := readShop(t), filepath.Join(t.TempDir(), "key")
	files["gateway.yaml"] = strings.Replace(files["gateway.yaml"], "- name: pages",
		"- name: pages\n    sessionPersistence: {}", 1)
	if err := os.WriteFile(key, []byte("sixteen bytes or more\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	cookieOf := func(flags ...string) (cookie string, hasWarned bool) {
		g := startGateway(t, files, flags...)
		r, _ := http.NewRequest(http.MethodGet, "http://"+waitForMatch(t, g.stderr.String, `listens on (\S+)`), nil)
		r.Host = "localhost"
		response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		return response.Header.Get("Set-Cookie"), strings.Contains(g.stderr.String(), "-cookie-key-file")
	}

	first, hasWarned := cookieOf("-cookie-key-file", key)
	second, _ := cookieOf("-cookie-key-file", key, "-idle-timeout", "0")
	if first == "" || first != second || hasWarned {
		t.Errorf("with one key: %q and %q; a warning: %t", first, second, hasWarned)
	}

	if other, hasWarned := cookieOf(); other == first || !hasWarned {
		t.Errorf("without a key: %q; a warning: %t", other, hasWarned)
	}
}

func TestIdleTimeoutEndsARequestThatIsNeverAnswered(t *testing.T) {
	t.Parallel()
	// Before the default timeout ends, the backend answers after all.
	port := startBackend(t, func(_ http.ResponseWriter, r *http.Request) {
		select {
		case <-r.Context().Done():
		case <-time.After(50 * time.Second):
		}
	})

	files := readShop(t)
	files["services.yaml"] = readSample(t, "shop/services.yaml", "9001", port)
	g := startGateway(t, files, "-idle-timeout", "100ms")
	expectResponse(t, "http://"+waitForMatch(t, g.stderr.String, `listens on (\S+)`), "504 ")
}

func TestServeDoesNotStartWithAFileThatCannotBeParsed(t *testing.T) {
	t.Parallel()
	g := &runningGateway{dir: t.TempDir()}
	for name, text := range readShop(t) {
		g.writeFile(t, name, text)
	}

	g.writeFile(t, "policy.yaml", "kind: [SecurityPolicy")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	code := run(ctx, []string{g.dir, "-port", "8080=0"}, nil, &g.stdout, &g.stderr)
	said := g.stderr.String()
	if code != 1 || !strings.Contains(said, "policy.yaml") || strings.Contains(said, "listens on") {
		t.Errorf("status %d: %s", code, said)
	}
}

func TestNothingOpensWhileAFileCannotBeParsed(t *testing.T) {
	t.Parallel()
	route := func(name, rest string) string {
		return "\n---\n{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: " + name +
			", namespace: shop}, " +
			"spec: {parentRefs: [{name: public}], hostnames: [localhost], rules: [{matches: [{path: {value: /" + name +
			"}}], " + rest + "}]}}"
	}

	const toNext, login = "backendRefs: [{name: web-next, port: 80}]",
		"filters: [{type: ExtensionRef, extensionRef: {group: a.b, kind: Login, name: c}}]"
	files := readShop(t)
	files["more.yaml"] = strings.Replace(route("moved", login), "name: moved", "name: more", 1)

	g := startGateway(t, files)
	front, _ := g.waitForURLs(t)
	edit := func(name, text, says string, responses ...string) {
		t.Helper()
		before := len(g.stderr.String())
		g.writeFile(t, name, text)
		waitForMatch(t, func() string { return g.stderr.String()[before:] }, says)
		for i, path := range []string{"/cart", "/moved", "/new", "/admin"} {
			expectResponse(t, front+path, responses[i])
		}
	}

	// The guard of /moved goes into the broken file, which also has that of /new.
	edit("added.yaml", "kind: [SecurityPolicy", "keeping the previous", "200 web", "500 ", "200 web", "200 web")
	edit("more.yaml", route("new", toNext)+route("admin", login), "keeping the previous", "200 web", "500 ", "200 web",
		"500 ")
	edit("added.yaml", route("moved", login), "reloaded", "200 web", "500 ", "200 next", "500 ")
}
