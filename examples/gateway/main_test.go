package main

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

func TestMain(m *testing.M) { leak.Main(m) }

func runCommand(t *testing.T, stdin string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs strings.Builder
	code = run(t.Context(), args, strings.NewReader(stdin), &out, &errs)
	return code, out.String(), errs.String()
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// readSample returns a file of testdata with each old text replaced by the new one that follows it.
func readSample(t *testing.T, name string, oldNew ...string) string {
	t.Helper()
	text := readFile(t, "testdata/"+name)
	for i := 0; i < len(oldNew); i += 2 {
		if !strings.Contains(text, oldNew[i]) {
			t.Fatalf("no %q in %s", oldNew[i], name)
		}
	}
	return strings.NewReplacer(oldNew...).Replace(text)
}

// TestReadme runs the commands of the README's console block, and compares what they print.
func TestReadme(t *testing.T) {
	_, block, _ := strings.Cut(readFile(t, "README.md"), "```console\n")
	block, _, _ = strings.Cut(block, "```")

	steps := strings.Split(block, "$ go run ./examples/gateway ")[1:]
	if len(steps) < 4 {
		t.Fatalf("%d commands were found", len(steps))
	}

	for _, step := range steps {
		command, want, _ := strings.Cut(step, "\n")
		code, stdout, stderr := runCommand(t,
			"", strings.Fields(strings.ReplaceAll(command, "examples/gateway/", ""))...)
		if code != 0 || stdout != want || stderr != "" {
			t.Errorf("%s: status %d, printed\n%s%s\nwant\n%s", command, code, stdout, stderr, want)
		}
	}
}

func TestCheckNamesWhatIsWrong(t *testing.T) {
	edit := func(oldNew ...string) string { return readSample(t, "shop/gateway.yaml", oldNew...) }
	for _, c := range []struct{ name, manifests, flags, stdout, stderr string }{
		{"unknown field", edit("hostnames:", "hostname:"), "", "HTTPRoute shop/web", "stdin:9: HTTPRoute shop/web: spec.hostname"},
		{"unknown kind", edit("kind: HTTPRoute", "kind: HttpRoute"), "", "Gateway shop/public", `no "HttpRoute"`},
		{"missing service", edit("name: web-next", "name: gone"), "", "ResolvedRefs=False (BackendNotFound)", "shop/gone"},
		{"missing parent", edit("[{name: public}]", "[{name: private}]"), "", "not served", "no parent of it"},
		{"missing listener", edit("[{name: public}]", "[{name: public, sectionName: x}]"), "", "Accepted=False", "NoMatchingParent"},
		{"another class", edit(), "-class other", "not served", "see -class"},
		{"Ingress without the flag", readSample(t, "ingress.yaml"), "", "not served", "needs the flag -ingress"},
		{"Ingress without its service", readSample(t, "ingress.yaml", "{name: web, port", "{name: gone, port"), "-ingress", "not served", "gone"},
		{
			"foreign annotation",
			readSample(t, "ingress.yaml", "shop}",
				"shop, annotations: {nginx.ingress.kubernetes.io/auth-type: basic}}"),
			"-ingress",
			"not served as written",
			"auth-type",
		},
		{"foreign policy", edit() + foreignPolicy, "", "not enforced", "SecurityPolicy.gateway.envoyproxy.io shop/login: spec: is not enforced"},
		{
			"guard behind an open twin",
			readSample(t, "ingress.yaml", "shop}", "shop, creationTimestamp: '2020-01-01T00:00:00Z'}") + "---\n" +
				readSample(t, "ingress.yaml", "web, namespace: shop}",
					"private, namespace: shop, creationTimestamp: '2021-01-01T00:00:00Z', "+
						"annotations: {nginx.ingress.kubernetes.io/whitelist-source-range: 192.0.2.0/24}}"),
			"-ingress",
			"not served as written",
			"Ingress shop/private: spec.rules[0].http.paths[0].path: gets no requests: Ingress shop/web",
		},
		{"only services", "", "", "OBJECT", "nothing to serve"},
	} {
		args := append([]string{"check", "-", "testdata/shop/services.yaml"}, strings.Fields(c.flags)...)
		code, stdout, stderr := runCommand(t, c.manifests, args...)
		if code != 1 || !strings.Contains(stdout, c.stdout) || !strings.Contains(stderr, c.stderr) {
			t.Errorf("%s: status %d, want 1 with %q and %q:\n%s%s", c.name, code, c.stdout, c.stderr, stdout, stderr)
		}
	}
}

const foreignPolicy = `
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {name: login, namespace: shop},
 spec: {targetRefs: [{kind: HTTPRoute, name: web}], basicAuth: {}}}
`

func TestCheckAndExplainTellWhatAnnotationsDo(t *testing.T) {
	const prefix = "nginx.ingress.kubernetes.io/"
	ingress := readSample(t, "ingress.yaml",
		"shop}", "shop, annotations: {"+prefix+"rewrite-target: /v2, "+prefix+"limit-rps: '1', "+
			prefix+"auth-url: 'https://sso.example.com', "+prefix+"server-alias: x}}")
	for _, c := range []struct{ manifests, args, want string }{
		{ingress, "check -ingress -external-host *.example.com", prefix + "limit-rps: a request beyond"},
		{
			ingress,
			"explain http://x/?a -ingress -external-host * -annotation force-ssl-redirect=true -annotation backend-protocol=HTTPS",
			"to shop/web:80 by unverified TLS as /v2?a, but asks for HTTPS (308), the consent of sso.example.com:443",
		},
		{readSample(t, "shop/gateway.yaml") + foreignPolicy, "check -waive SecurityPolicy.gateway.envoyproxy.io", "Accepted"},
	} {
		code, stdout, stderr := runCommand(t, c.manifests,
			append(strings.Fields(c.args), "-", "testdata/shop/services.yaml")...)
		if code != 0 || !strings.Contains(stdout, c.want) {
			t.Errorf("%s: status %d, want 0 with %q:\n%s%s", c.args, code, c.want, stdout, stderr)
		}
	}
}

func TestCheckAsJSON(t *testing.T) {
	manifests := readSample(t, "shop/gateway.yaml", "name: web-next", "name: gone")
	code, stdout, _ := runCommand(t, manifests, "check", "-", "testdata/shop/services.yaml", "-o", "json")

	var r report
	if err := json.Unmarshal([]byte(stdout), &r); err != nil || code != 1 || len(r.Objects) != 2 {
		t.Fatalf("status %d, %v: %s", code, err, stdout)
	}

	route := r.Objects[1]
	if len(route.Problems) != 1 || route.Status.Parents[0].Conditions.Find("ResolvedRefs").Reason != "BackendNotFound" {
		t.Errorf("the route is not as expected in %s", stdout)
	}
}

func TestExplain(t *testing.T) {
	twoListeners := readSample(t, "shop/gateway.yaml", "  - {name: http, protocol: HTTP, port: 8080}",
		"  - {name: a, protocol: HTTP, port: 80}\n  - {name: b, protocol: HTTP, port: 81}")
	for _, c := range []struct {
		args            string
		code            int
		listener, route string
	}{
		{"http://localhost", 0, "a", "HTTPRoute/shop/web/pages"},
		{"http://localhost:81/old", 0, "b", "HTTPRoute/shop/web/moved"},
		{"http://localhost:8081/ -port 81=8081", 0, "b", "HTTPRoute/shop/web/pages"},
		{"http://127.0.0.1/ -H Host:shop.example.com -H x-canary:yes", 0, "a", "HTTPRoute/shop/web/canary"},
		{"http://127.0.0.1/", 1, "a", ""},
	} {
		code, stdout, stderr := runCommand(t, twoListeners,
			strings.Fields("explain -json "+c.args+" - testdata/shop/services.yaml")...)
		var e explanationJSON
		err := json.Unmarshal([]byte(stdout), &e)
		if err != nil || code != c.code || e.Listener != "Gateway/shop/public/"+c.listener || e.Route != c.route {
			t.Errorf("%s: status %d: %s%s", c.args, code, stdout, stderr)
		}
	}
}

func TestCommandLine(t *testing.T) {
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"help", 0, "-access-log"},
		{"help explain", 0, "-X method"},
		{"version -o json", 0, `"name":"gateway"`},
		{"completion bash", 0, "explain"},
		{"explain", 2, "needs a URL"},
		{"explain testdata/shop", 2, "is not a URL"},
		{"explain http://localhost -H nothing", 2, "Name: value"},
		{"-port 80", 2, "80=8080"},
		{"-port 80=70000", 2, "80=8080"},
		{"-address localhost", 2, "-address"},
		{"-class A_B", 2, "ClassName"},
		{"-idle-timeout 5", 2, "such as 5m"},
		{"-annotation nonsense=1", 2, "DefaultAnnotations[nonsense]"},
		{"-cookie-key-file testdata/none", 2, "testdata/none"},
		{"-grace -1s", 2, "negative"},
		{"check -metrics :0", 2, "not defined"},
		{"check testdata/none", 1, "testdata/none"},
		{"testdata/shop/services.yaml", 1, "nothing to serve"},
		{"testdata/shop -metrics nonsense", 1, "-metrics"},
		{"testdata/shop -access-log testdata/none/log", 1, "-access-log"},
	} {
		code, stdout, stderr := runCommand(t, "", strings.Fields(c.args)...)
		if code != c.code || !strings.Contains(stdout+stderr, c.want) {
			t.Errorf("%s: status %d, want %d and %q:\n%s%s", c.args, code, c.code, c.want, stdout, stderr)
		}
	}
}
