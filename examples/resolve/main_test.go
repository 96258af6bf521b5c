package main

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

func resolve(t *testing.T, stdin string, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	status = runResolve(t.Context(), args, strings.NewReader(stdin), &out, &errs)
	return status, out.String(), errs.String()
}

func TestQuery(t *testing.T) {
	leak.Check(t)
	zonefile := filepath.Join(t.TempDir(), "zone")
	if err := os.WriteFile(zonefile, []byte("www 60 IN A 10.0.0.1\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	manifest, err := os.ReadFile("testdata/shop.yaml")
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		stdin string
		args  []string
		want  string
	}{
		{"", []string{"-query", "web.shop.svc.cluster.local", "testdata"}, "10.96.0.10\n"},
		{"", []string{"-query", "db.shop.svc.cluster.local", "testdata/shop.yaml"}, "10.244.1.5\n10.244.2.7\n"},
		{string(manifest), []string{"-query", "db-1.db.shop.svc.corp.test", "-zone", "corp.test"}, "10.244.2.7\n"},
		{"", []string{"-query", "10.96.0.10", "-reverse", "10.96.0.0/16", "testdata"}, "web.shop.svc.cluster.local.\n"},
		{"", []string{"testdata", "-ttl", "0", "-o", "json", "-query", "web.shop.svc.cluster.local"}, `{"answers":["10.96.0.10"],"query":"web.shop.svc.cluster.local"}` + "\n"},
		{"", []string{"-query", "www.cluster.local", "-zonefile", zonefile}, "10.0.0.1\n"},
	} {
		if status, out, errs := resolve(t, c.stdin, c.args...); status != 0 || out != c.want || errs != "" {
			t.Errorf("%v: status %d, %q, %q", c.args, status, out, errs)
		}
	}
}

func TestFaults(t *testing.T) {
	leak.Check(t)
	const halfBad = "apiVersion: v1\nkind: Service\nmetadata: {name: bad, namespace: shop}\nspec: {prots: []}\n---\n" +
		"apiVersion: v1\nkind: Service\nmetadata: {name: good, namespace: shop}\nspec: {clusterIP: 10.0.0.5, ports: [{port: 80}]}\n"

	status, out, errs := resolve(t, halfBad, "-query", "good.shop.svc.cluster.local")
	if status != 0 || out != "10.0.0.5\n" || !strings.Contains(errs, "prots") {
		t.Errorf("a bad object beside a good one: status %d, %q, %q", status, out, errs)
	}

	for _, c := range []struct {
		args   []string
		status int
		says   string
	}{
		{[]string{"-query", "nothing.shop.svc.cluster.local", "testdata"}, 1, "on 127.0.0.1:"},
		{[]string{"/nonexistent"}, 1, "nonexistent"},
		{[]string{"-zonefile", "/nonexistent"}, 1, "nonexistent"},
		{[]string{"-ttl", "1ms", "testdata"}, 1, "TTL"},
		{[]string{"-pods", "offverified", "testdata"}, 1, "Pods"},
		{[]string{"-listen", "nonsense", "testdata"}, 1, "Listen"},
		{[]string{"-upstream", "x"}, 2, "upstream"},
		{[]string{"-stub", "corp.test"}, 2, "stub"},
		{[]string{"-recursion", "x"}, 2, "recursion"},
		{[]string{"-stub", "corp.test=127.0.0.1:0", "testdata"}, 1, "corp.test.: dns.ForwardConfig: Upstreams[0]"},
		{[]string{"-stub", "cluster.local=127.0.0.1", "testdata"}, 1, "served by the zone"},
		{[]string{"-reverse", "x"}, 2, "reverse"},
		{[]string{"-x"}, 2, "-x"},
		{[]string{"-fallthrough"}, 2, "needs -reverse"},
		{[]string{"-tls-servername", "a.test"}, 2, "tls://"},
		{[]string{"-upstream", "tls://127.0.0.1:0", "-upstream", "127.0.0.1:0"}, 2, "all use TLS"},
	} {
		if status, _, errs := resolve(t, "", c.args...); status != c.status || !strings.Contains(errs, c.says) {
			t.Errorf("%v: status %d, %q", c.args, status, errs)
		}
	}
}

// Each flag that affects the set of names works.
func TestFlags(t *testing.T) {
	leak.Check(t)
	const manifest = `{"apiVersion": "v1", "kind": "List", "items": [
{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "shop"}, "spec": {"clusterIP": "10.0.0.5", "ports": [{"port": 80}]}},
{"apiVersion": "v1", "kind": "Service", "metadata": {"name": "db", "namespace": "shop"}, "spec": {"clusterIP": "None", "trafficDistribution": "PreferSameZone"}},
{"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": {"name": "db-1", "namespace": "shop", "labels": {"kubernetes.io/service-name": "db"}},
 "addressType": "IPv4", "endpoints": [{"addresses": ["10.1.0.1"], "zone": "a", "targetRef": {"kind": "Pod", "name": "db-x7"}}, {"addresses": ["10.1.0.2"], "zone": "b"}]},
{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "shop"}, "spec": {"containers": [{"name": "c"}]}, "status": {"podIP": "10.1.0.9", "podIPs": [{"ip": "10.1.0.9"}]}}]}`

	const none, unknown = "no such host", "server misbehaving"
	for _, c := range []struct{ flags, name, want string }{
		{"", "web.shop.svc", "10.0.0.5"},
		{"-ignore-empty", "web.shop.svc", none},
		{"-namespaces lab,shop", "web.shop.svc", "10.0.0.5"},
		{"-namespaces lab", "web.shop.svc", none},
		{"", "db.shop.svc", "10.1.0.1 10.1.0.2"},
		{"-node-zone b", "db.shop.svc", "10.1.0.2"},
		{"", "db-x7.db.shop.svc", none},
		{"-endpoint-pod-names", "db-x7.db.shop.svc", "10.1.0.1"},
		{"-pods off", "10-1-0-9.shop.pod", none},
		{"-pods verified", "10-1-0-9.shop.pod", "10.1.0.9"},
		{"-pods verified", "10-1-0-8.shop.pod", none},
		{"-pods insecure", "10-1-0-8.shop.pod", "10.1.0.8"},
		{"", "other.shop.svc", none},
		{"-unsynced", "other.shop.svc", unknown},
		{"-unsynced", "web.shop.svc", "10.0.0.5"},
	} {
		status, out, errs := resolve(t, manifest, append(strings.Fields(c.flags), "-query", c.name+".cluster.local")...)
		got := strings.Join(strings.Fields(out), " ")
		if got != c.want && (status != 1 || !strings.Contains(errs, c.want)) {
			t.Errorf("%s, %s: status %d, %q, %q", c.flags, c.name, status, out, errs)
		}
	}
}

// Names and metrics follow changes to the files.
func TestLive(t *testing.T) {
	leak.Check(t)
	file := filepath.Join(t.TempDir(), "web.yaml")
	write := func(ip string) {
		t.Helper()
		text := "apiVersion: v1\nkind: Service\nmetadata: {name: web, namespace: shop}\nspec: {clusterIP: " + ip +
			", ports: [{port: 80}]}\n" +
			"---\napiVersion: v1\nkind: Namespace\nmetadata: {name: empty}\n" +
			"---\napiVersion: v1\nkind: Pod\nmetadata: {name: a, namespace: shop}\nstatus: {podIP: 10.244.0.1, podIPs: [{ip: 10.244.0.1}], phase: Running}\n"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	write("10.0.0.5")
	up := upstream(t, "test.", "www", "192.0.2.1")
	ctx, cancel := context.WithCancel(t.Context())

	r, w := io.Pipe()
	status := make(chan int)
	go func() {
		status <- runResolve(ctx,
			[]string{"-pods", "verified", "-metrics", "127.0.0.1:0", "-upstream", up.String(), file}, nil, w, w)
	}()

	buf := make([]byte, 400)
	n, err := r.Read(buf)
	if err != nil {
		t.Fatal(err)
	}

	found := regexp.MustCompile(`on \[(.*)\], metrics on (.*)\n`).FindSubmatch(buf[:n])
	if found == nil {
		t.Fatalf("%q", buf[:n])
	}

	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, string(found[1]))
	}}

	if got, err := resolver.LookupHost(ctx, "10-244-0-1.shop.pod.cluster.local."); err != nil || len(got) != 1 {
		t.Errorf("a pod: %v %v", got, err)
	}

	write("10.0.0.66")
	for got := []string(nil); len(got) != 1 || got[0] != "10.0.0.66"; time.Sleep(10 * time.Millisecond) {
		got, err = resolver.LookupHost(ctx, "web.shop.svc.cluster.local.")
		if err != nil {
			t.Fatal(err)
		}
	}

	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	rebound, _ := http.NewRequest(http.MethodGet, "http://"+string(found[2])+"/metrics", nil)
	rebound.Host = "other.example"
	response, err := client.Do(rebound)
	if err != nil {
		t.Fatal(err)
	}

	response.Body.Close()
	if response.StatusCode != http.StatusForbidden {
		t.Errorf("another site's host gets status %d", response.StatusCode)
	}

	for path, want := range map[string]string{
		"metrics": "dns_zone_services 1\ndns_zone_refused_total 0\ndns_forward_hits_total{domain=\".\"} 0\n",
		"ready":   "",
	} {
		resp, err := client.Get("http://" + string(found[2]) + "/" + path)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || resp.StatusCode != http.StatusOK || !strings.Contains(string(text), want) {
			t.Errorf("%s: %d %s", path, resp.StatusCode, text)
		}
	}

	cancel()
	if s := <-status; s != 0 {
		t.Errorf("status %d", s)
	}
}

// Objects from standard input survive a reload, a rejected object keeps its last valid value, and unrelated files
// trigger no reload.
func TestReload(t *testing.T) {
	leak.Check(t)
	t.Chdir(t.TempDir())
	service := func(name, ip string) string {
		return "---\napiVersion: v1\nkind: Service\nmetadata: {name: " + name +
			", namespace: shop}\nspec: {clusterIP: " + ip + ", ports: [{port: 80}]}\n"
	}

	write := func(file, text string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	write("zone", "www 60 IN A 10.0.0.1\n")
	write("web.yaml", service("web", "10.0.0.5")+service("db", "10.0.0.6"))
	ctx, cancel := context.WithCancel(t.Context())

	r, w := io.Pipe()
	errs, status := make(chan string, 100), make(chan int)
	go func() {
		status <- runResolve(ctx, []string{"-zonefile", "zone", "-", "web.yaml"},
			strings.NewReader(service("said", "10.0.0.7")), w, lines(errs))
	}()

	buf := make([]byte, 400)
	n, err := r.Read(buf)
	if err != nil {
		t.Fatal(err)
	}

	server := regexp.MustCompile(`on \[(.*)\]\n`).FindSubmatch(buf[:n])
	if server == nil {
		t.Fatalf("%q", buf[:n])
	}

	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, string(server[1]))
	}}

	write("zone", "www 60 IN A 10.0.0.2\n")
	write("web.yaml", service("web", "nonsense")+service("db", "10.0.0.66"))
	is := func(name, want string) {
		t.Helper()
		for got := []string(nil); len(got) != 1 || got[0] != want; time.Sleep(10 * time.Millisecond) {
			got, err = resolver.LookupHost(ctx, name+".cluster.local.")
			if err != nil {
				t.Fatal(err)
			}
		}
	}

	is("www", "10.0.0.2")
	is("db.shop.svc", "10.0.0.66")
	for _, want := range []string{
		"web.yaml:2: Service shop/web: spec.clusterIPs[0]", "web.yaml:2: Service shop/web keeps its last valid version",
	} {
		if got := <-errs; !strings.HasPrefix(got, "resolve: "+want) {
			t.Errorf("%q, want %q", got, want)
		}
	}

	for i := range 3 { // long enough for two polls of the files
		write("other", strings.Repeat("x", i))
		select {
		case got := <-errs:
			t.Errorf("read again: %q", got)
		case <-time.After(500 * time.Millisecond):
		}
	}

	is("web.shop.svc", "10.0.0.5")
	is("said.shop.svc", "10.0.0.7")
	cancel()
	if s := <-status; s != 0 {
		t.Errorf("status %d", s)
	}
}

// lines is a writer that delivers its input line by line.
type lines chan string

func (l lines) Write(text []byte) (int, error) {
	l <- string(text)
	return len(text), nil
}

// An interrupt also stops the program while it waits for manifests.
func TestInterruptedReading(t *testing.T) {
	leak.Check(t)
	ctx, cancel := context.WithCancel(t.Context())
	stdin, write := io.Pipe()
	status := make(chan int)
	go func() { status <- runResolve(ctx, nil, stdin, io.Discard, io.Discard) }()
	io.WriteString(write, "kind: ")
	cancel()
	if got := <-status; got != 0 {
		t.Errorf("status %d", got)
	}

	write.Close()
}

func TestServe(t *testing.T) {
	leak.Check(t)
	server := start(t, "testdata")
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, server)
	}}
	_, srv, err := resolver.LookupSRV(t.Context(), "sql", "tcp", "db.shop.svc.cluster.local.")
	if err != nil || len(srv) != 2 {
		t.Errorf("%v %v", srv, err)
	}
}

func TestCommandLine(t *testing.T) {
	for args, want := range map[string]string{
		"version":         "resolve ",
		"help":            "usage:",
		"-h":              "usage:",
		"completion bash": "-zonefile",
	} {
		status, out, errs := resolve(t, "", strings.Fields(args)...)
		if status != 0 || !strings.Contains(out, want) || errs != "" {
			t.Errorf("%s: status %d, %q, %q", args, status, out, errs)
		}
	}

	if _, _, errs := resolve(t, "", "-bogus"); strings.Count(errs, "bogus") != 1 {
		t.Errorf("not said once: %q", errs)
	}

	ctx, cancel := context.WithCancel(t.Context())
	out, status := make(lines, 1), make(chan int)
	go func() { status <- runResolve(ctx, []string{"testdata", "-o", "json"}, nil, out, out) }()
	got := <-out
	cancel()
	if <-status != 0 || !strings.HasPrefix(got, `{"listen":["127.0.0.1:`) ||
		!strings.Contains(got, `"zone":"cluster.local."`) {
		t.Errorf("serving: %q", got)
	}
}

func writeTempFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestRefusedQueryIsExplained(t *testing.T) {
	for name, want := range map[string]bool{
		"web.shop":                    true,
		"10.96.0.10":                  true,
		"none.shop.svc.cluster.local": false,
	} {
		status, _, errs := resolve(t, "", "-query", name, "testdata")
		if status != 1 || strings.Contains(errs, "not in cluster.local.") != want {
			t.Errorf("%s: status %d, %s", name, status, errs)
		}
	}
}
