package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// The test binary is the program, too.
func TestMain(m *testing.M) {
	if os.Getenv("CLUSTERPARTS_VIP") != "" {
		main()
		return
	}
	nstest.Main(m)
}

func runVIP(t *testing.T, stdin string, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	status = run(t.Context(), args, strings.NewReader(stdin), &out, &errs)
	return status, out.String(), errs.String()
}

// normalizedLines splits text into lines and removes alignment padding.
func normalizedLines(text string) (lines []string) {
	for l := range strings.Lines(text) {
		lines = append(lines, strings.Join(strings.Fields(l), " "))
	}
	return lines
}

// TestQuery asks about manifests that come in on standard input.
func TestQuery(t *testing.T) {
	const world = `{"apiVersion":"v1","kind":"List","items":[
{"apiVersion":"v1","kind":"Service","metadata":{"namespace":"shop","name":"web"},"spec":{"type":"NodePort","clusterIP":"10.96.0.1","externalTrafficPolicy":"Local","selector":{"app":"web"},"ports":[{"name":"http","port":80,"targetPort":8080,"nodePort":30080}]}},
{"apiVersion":"v1","kind":"Node","metadata":{"name":"n1"}},{"apiVersion":"v1","kind":"Node","metadata":{"name":"n2"}},
{"apiVersion":"v1","kind":"Pod","metadata":{"namespace":"shop","name":"a","labels":{"app":"web"}},"spec":{"nodeName":"n1","containers":[{"name":"c"}]},"status":{"phase":"Running","podIP":"10.0.1.1","podIPs":[{"ip":"10.0.1.1"}],"conditions":[{"type":"Ready","status":"True"}]}},
{"apiVersion":"v1","kind":"Pod","metadata":{"namespace":"shop","name":"b","labels":{"app":"web"}},"spec":{"nodeName":"n2","containers":[{"name":"c"}]},"status":{"phase":"Running","podIP":"10.0.2.1","podIPs":[{"ip":"10.0.2.1"}],"conditions":[{"type":"Ready","status":"True"}]}}]}`

	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"choose", "-node", "n1"}, `{"service":"shop/web","port":"http","cluster":{"endpoints":["10.0.1.1:8080","10.0.2.1:8080"]},"outside":{"endpoints":["10.0.1.1:8080"]},"inside":{"endpoints":["10.0.1.1:8080","10.0.2.1:8080"]}}`},
		{[]string{"choose", "-node", "n3"}, `"outside":{"endpoints":[],"none":"Drop"}`},
		{[]string{"slices"}, `"kind":"EndpointSlice"`},
		{[]string{"slices"}, `"addresses":["10.0.2.1"]`},
	} {
		var out, errs strings.Builder
		code := run(t.Context(), c.args, strings.NewReader(world), &out, &errs)
		if code != 0 || errs.Len() > 0 || !strings.Contains(out.String(), c.want) {
			t.Errorf("%v: %d, %s%s, want %s", c.args, code, &out, &errs, c.want)
		}
	}
}

func TestPlan(t *testing.T) {
	leak.Check(t)
	file, err := os.ReadFile("testdata/shop.yaml")
	if err != nil {
		t.Fatal(err)
	}

	rest := []string{
		"shop/peers has no address: it is headless",
		"shop/queue 10.96.0.11:5672 TCP reject: it has no endpoints: there is no running pod with app=queue, an address and a known node",
		"shop/queue not served: node port 30672 without a -node-addr",
		"shop/web 10.96.0.10:80 TCP 10.244.1.5:8080 50.0 % pod web-0 on n1",
		"shop/web 10.96.0.10:80 TCP 10.244.2.7:8081 50.0 % pod web-1 on n2",
	}

	for _, c := range []struct {
		stdin string
		args  []string
		want  []string
	}{
		{"", []string{"testdata"}, append([]string{"shop/db has no address: -pool gives it one"}, rest...)},
		{
			string(file),
			[]string{"-pool", "10.96.0.10/31", "-pool", "fd00::/120", "-pool", "10.96.7.0/30"},
			append([]string{
				"shop/db 10.96.7.1:5432 TCP 192.0.2.7:5432 25.0 %", "shop/db 10.96.7.1:5432 TCP 192.0.2.8:5432 75.0 %",
			}, rest...),
		},
	} {
		status, out, errs := runVIP(t, c.stdin, append([]string{"-plan"}, c.args...)...)
		got := normalizedLines(out)
		if len(got) > 1 { // the pool may choose any address
			for i := range got {
				got[i] = strings.ReplaceAll(got[i], "10.96.7.2:", "10.96.7.1:")
			}
		}
		if status != 0 || errs != "" || !slices.Equal(got, c.want) {
			t.Errorf("%v: status %d, %s%s", c.args, status, out, errs)
		}

		if _, again, _ := runVIP(t, c.stdin, append([]string{"-plan"}, c.args...)...); again != out {
			t.Errorf("%v: then\n%s, now\n%s", c.args, out, again)
		}
	}
}

const local = `
kind: Service
apiVersion: v1
metadata: {name: near, namespace: shop}
spec: {clusterIP: 10.0.0.1, clusterIPs: [10.0.0.1], internalTrafficPolicy: Local, ports: [{port: 80}]}
---
kind: Service
apiVersion: v1
metadata: {name: twin, namespace: shop}
spec: {clusterIP: 10.0.0.1, clusterIPs: [10.0.0.1], ports: [{port: 80}]}
---
kind: EndpointSlice
apiVersion: discovery.k8s.io/v1
metadata: {name: near-1, namespace: shop, labels: {kubernetes.io/service-name: near}}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints: [{addresses: [10.1.0.1], nodeName: n1}, {addresses: [10.1.0.2], nodeName: n2}]
`

const elsewhere = "its traffic policy is Local, and no endpoint that may serve is on this node"

func TestPlanOfANode(t *testing.T) {
	leak.Check(t)
	for node, want := range map[string]string{
		"n2": "10.1.0.2:8080 100.0 % on n2",
		"n3": "drop: " + elsewhere,
	} {
		status, out, errs := runVIP(t, local, "-plan", "-node", node)
		got := normalizedLines(out)
		if status != 0 || errs != "" || len(got) != 2 || got[0] != "shop/near 10.0.0.1:80 TCP "+want ||
			got[1] != "shop/twin 10.0.0.1:80 TCP waiting: in use by service shop/near" {
			t.Errorf("%s: status %d, %s%s", node, status, out, errs)
		}
	}
}

// Rules can be printed without access to the kernel.
func TestRules(t *testing.T) {
	status, out, errs := runVIP(t, "", "-rules", "-pool", "10.96.0.0/24", "testdata")
	lines := normalizedLines(out)
	if status != 0 || errs != "" || !slices.Contains(lines, "table inet clusterparts-proxy") ||
		!slices.Contains(lines, "10.96.0.10 . tcp . 80 . 1 : 10.244.2.7 . 8081") {
		// Its port differs from the first endpoint's.
		t.Errorf("status %d, %q:\n%s", status, errs, out)
	}

	if status, out, errs := runVIP(t, "", "-rules", "-table", "a b", "testdata"); status != 1 || out != "" ||
		!strings.Contains(errs, "Table") {
		t.Errorf("status %d, %q, %q", status, out, errs)
	}
}

// A plan lists every address that would be programmed, by client origin.
func TestPlanOfAllAddresses(t *testing.T) {
	leak.Check(t)
	const published = `
kind: Service
apiVersion: v1
metadata: {name: web, namespace: shop}
spec: {type: LoadBalancer, clusterIP: 10.0.0.1, externalIPs: [198.51.100.1, 203.0.113.1], externalTrafficPolicy: Local, loadBalancerSourceRanges: [192.0.2.0/24], ports: [{port: 80, nodePort: 30080}]}
status: {loadBalancer: {ingress: [{ip: 198.51.100.9}]}}
---
kind: EndpointSlice
apiVersion: discovery.k8s.io/v1
metadata: {name: web-1, namespace: shop, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints: [{addresses: [10.1.0.1], nodeName: n1}]
`

	args := []string{"-plan", "-node", "n2", "-external", "198.51.100.0/24", "-node-addr", "192.0.2.10"}
	want := []string{
		"shop/web 10.0.0.1:80 TCP 10.1.0.1:8080 100.0 % on n1",
		"shop/web 198.51.100.9:80 TCP from inside for [192.0.2.0/24] 10.1.0.1:8080 100.0 % on n1",
		"shop/web 198.51.100.9:80 TCP from outside for [192.0.2.0/24] drop: " + elsewhere,
		"shop/web 198.51.100.1:80 TCP from inside 10.1.0.1:8080 100.0 % on n1",
		"shop/web 198.51.100.1:80 TCP from outside drop: " + elsewhere,
		"shop/web 192.0.2.10:30080 TCP from inside 10.1.0.1:8080 100.0 % on n1",
		"shop/web 192.0.2.10:30080 TCP from outside drop: " + elsewhere,
		"shop/web not served: address 203.0.113.1 is outside -external",
	}
	if status, out, errs := runVIP(t, published, args...); status != 0 || errs != "" ||
		!slices.Equal(normalizedLines(out), want) {
		t.Errorf("status %d, %s%s", status, out, errs)
	}

	status, out, errs := runVIP(t, published, append(args, "-json")...)
	const first = `{"service":"shop/web","address":"10.0.0.1:80","protocol":"TCP","endpoints":[{"address":"10.1.0.1:8080","percent":100,"node":"n1"}]}` + "\n"
	if status != 0 || errs != "" || !strings.HasPrefix(out, first) || strings.Count(out, "\n") != len(want) {
		t.Errorf("as JSON: status %d, %s%s", status, out, errs)
	}
}

// A query is answered even if another manifest is invalid; the exit status reports the error.
func TestQueryWithInvalidManifest(t *testing.T) {
	leak.Check(t)
	const good = "\nkind: Service\napiVersion: v1\nmetadata: {name: good}\nspec: {clusterIP: 10.0.0.1, selector: {app: a}, ports: [{port: 80}]}"
	for _, what := range []string{"slices", "choose"} {
		status, out, errs := runVIP(t, "kind: Service\n---"+good, what)
		if status != 1 || !strings.Contains(out, "good") || !strings.Contains(errs, "stdin:1: ") {
			t.Errorf("%s: status %d, %q, %q", what, status, out, errs)
		}
	}
}

// A pool gives a service one address of each family that it wants.
func TestPoolOfBothFamilies(t *testing.T) {
	leak.Check(t)
	const pools = "-plan -pool 10.96.0.0/24 -pool fd00::/120"
	for _, c := range []struct {
		policy, args string
		ipv4, ipv6   bool
		status       int
	}{
		{"RequireDualStack", pools, true, true, 0},
		{"PreferDualStack", pools, true, true, 0},
		{"SingleStack", pools, true, false, 0},
		{"PreferDualStack", "-plan -pool fd00::/120", false, true, 0},
		{"PreferDualStack", "-plan -pool 10.96.0.5-10.96.0.9", true, false, 0},
		{"RequireDualStack", "-plan -pool fd00::/120", false, false, 1},
	} {
		manifest := "kind: Service\napiVersion: v1\nmetadata: {name: web}\nspec: {ipFamilyPolicy: " + c.policy +
			", ports: [{port: 80}]}"
		status, out, errs := runVIP(t, manifest, strings.Fields(c.args)...)
		if status != c.status || strings.Contains(out, " 10.96.0.") != c.ipv4 ||
			strings.Contains(out, " [fd00::") != c.ipv6 {
			t.Errorf("%s of %s: status %d, %s%s", c.policy, c.args, status, out, errs)
		}
	}
}

// Changed manifests are applied, unless they are unreadable or invalid.
func TestManifestsChange(t *testing.T) {
	leak.Check(t)
	file := filepath.Join(t.TempDir(), "shop.yaml")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	at := free.Addr().String()
	free.Close()
	world := func(name, endpoint string) string {
		_, port, _ := net.SplitHostPort(at)
		return strings.NewReplacer("near", name, "10.0.0.1", "127.0.0.1", "port: 80}",
			"port: "+port+"}", "10.1.0.1", endpoint).Replace(
			local[:strings.Index(local, "---")] + local[strings.LastIndex(local, "---"):])
	}

	line := func(name, endpoint string) string {
		return `{"service":"shop/` + name + `","address":"` + at + `","protocol":"TCP","endpoints":[{"address":"` +
			endpoint +
			`:8080","percent":100,"node":"n1"}],"connections":0}`
	}

	write(world("web", "10.1.0.1"))
	r := start(t, "", "-mode", "userspace", "-node", "n1", "-json", file)
	r.expectLines(line("web", "10.1.0.1"))
	write(world("web", "10.1.0.33"))
	r.expectLines(line("web", "10.1.0.33"))
	write(strings.Replace(world("web", "10.1.0.34"), "port: ", "port: 7", 1))
	r.expectLines(line("web", "10.1.0.34"))

	// A service keeps its address even if a new one sorts before it.
	write(world("web", "10.1.0.34") + "---" + world("early", "10.1.0.34"))
	r.expectLines(`{"service":"shop/early","address":"` + at +
		`","protocol":"TCP","note":"waiting: in use by service shop/web"}`)
	write(world("early", "10.1.0.34"))
	r.expectLines(line("early", "10.1.0.34"),
		`{"service":"shop/web","address":"`+at+`","protocol":"TCP","note":"gone"}`)

	rest, errs := r.end(0), r.errs.String()
	if len(rest) > 0 || !strings.Contains(errs, "shop.yaml:2: Service shop/web keeps its last valid version\n") {
		t.Errorf("%q, %s", rest, errs)
	}
}

// A plan explains which service owns an address, and why it has no endpoints.
func TestPlanSaysWhy(t *testing.T) {
	leak.Check(t)
	slice := func(endpoint string) string {
		return local[strings.LastIndex(local, "---"):strings.LastIndex(local, "endpoints:")] + "endpoints: [" +
			endpoint + "]\n"
	}

	near := strings.Replace(local[:strings.Index(local, "---")], "internalTrafficPolicy: Local, ", "", 1)
	const unready, ending = "{addresses: [10.1.0.1], conditions: {ready: false}}",
		"{addresses: [10.1.0.2], conditions: {ready: false, serving: false, terminating: true}}"
	for _, c := range []struct{ manifest, want string }{
		{near, "reject: it has no endpoints"},
		{near + slice(unready), "reject: its endpoints are not ready"},
		{near + slice(ending), "reject: its endpoints are terminating"},
		{near + slice(unready+", "+ending), "reject: its endpoints are terminating or not ready"},
		{near + strings.Replace(slice(unready), `""`, "http", 1), `reject: its endpoints have no TCP port named ""`},
		{near + strings.NewReplacer("IPv4", "IPv6", "10.1.0.1", "fd00::1").Replace(slice(unready)), "reject: its endpoints are of the other address family"},
		// A traffic policy has no effect if the node name is unknown.
		{strings.Replace(near, "ports", "internalTrafficPolicy: Local, ports", 1) + slice("{addresses: [10.1.0.1], nodeName: n1}"), "10.1.0.1:8080 100.0 % on n1"},
	} {
		status, out, errs := runVIP(t, c.manifest, "-plan")
		got := normalizedLines(out)
		if status != 0 || errs != "" || len(got) != 1 || got[0] != "shop/near 10.0.0.1:80 TCP "+c.want {
			t.Errorf("status %d, %s%s, want %s", status, out, errs, c.want)
		}
	}

	// A virtual IP takes precedence over another service's external IP, regardless of their names.
	thief := strings.NewReplacer("near", "a", "10.0.0.1", "10.0.0.2", "ports:",
		"externalIPs: [10.0.0.1], ports:").Replace(near)
	want := []string{
		"shop/a 10.0.0.2:80 TCP reject: it has no endpoints",
		"shop/a 10.0.0.1:80 TCP waiting: in use by service shop/near",
		"shop/near 10.0.0.1:80 TCP reject: it has no endpoints",
	}

	status, out, errs := runVIP(t, thief+"---"+near, "-plan", "-external", "10.0.0.0/24")
	if status != 0 || errs != "" || !slices.Equal(normalizedLines(out), want) {
		t.Errorf("status %d, %s%s", status, out, errs)
	}
}

// Messages are printed above the table, which is then redrawn.
func TestScreen(t *testing.T) {
	var out strings.Builder
	s := &screen{out: &out, errs: &out}
	s.redrawTable([]string{"a", "b"})
	fmt.Fprintln(s, "said")
	s.redrawTable([]string{"c"})
	const table = "\x1b[?7l%s\n\x1b[?7h"
	if want := fmt.Sprintf(table+"\x1b[2A\r\x1b[Jsaid\n"+table, "a\nb", "c"); out.String() != want {
		t.Errorf("%q, want %q", &out, want)
	}
}

// JSON output reports each change once.
func TestPrintChanges(t *testing.T) {
	var out strings.Builder
	v := statusView{out: &out}
	notes := []frontend{{Service: "a", Note: "has no address"}, {Service: "a", Note: "not served"}}
	for _, c := range []struct {
		all  []frontend
		want string
	}{
		{append(notes, frontend{Service: "b", Port: "http"}), `{"service":"a","note":"has no address"} {"service":"a","note":"not served"} {"service":"b","port":"http"}`},
		{append(notes, frontend{Service: "b", Port: "http"}), ""},
		{append(notes, frontend{Service: "b", Port: "http", None: "drop"}), `{"service":"b","port":"http","none":"drop"}`},
		{nil, `{"service":"b","port":"http","note":"gone"}`},
	} {
		out.Reset()
		err := v.printChanges(c.all)
		if err != nil || strings.ReplaceAll(strings.TrimSpace(out.String()), "\n", " ") != c.want {
			t.Errorf("%v: %v, %s; want %s", c.all, err, &out, c.want)
		}
	}
}

func TestCommandLine(t *testing.T) {
	for args, want := range map[string]string{
		"-h":                               "usage: vip",
		"help choose":                      "-zone",
		"version":                          "vip ",
		"completion bash":                  "-node-addr",
		"testdata -plan":                   "shop/web",
		"testdata -plan -o json":           `{"service":"shop/web"`,
		"-rules testdata -o json":          `{"rules":"table inet`,
		"slices testdata -o json":          `"kind":"EndpointSlice"`,
		"choose testdata -node n1 -o json": `"cluster":`,
	} {
		status, out, errs := runVIP(t, "", strings.Fields(args)...)
		if status != 0 || errs != "" || !strings.Contains(out, want) {
			t.Errorf("vip %s: status %d, %s%s; want %s", args, status, out, errs, want)
		}
	}

	if _, _, errs := runVIP(t, "", "-bogus"); strings.Count(errs, "bogus") != 1 {
		t.Errorf("want the message once: %s", errs)
	}
}

func TestPlanNamesWhatItLeavesOut(t *testing.T) {
	status, out, errs := runVIP(t, `
kind: Service
apiVersion: v1
metadata: {name: a, labels: {service.kubernetes.io/service-proxy-name: other}}
spec: {clusterIP: 10.0.0.1, ports: [{port: 80}]}
---
kind: Service
apiVersion: v1
metadata: {name: b}
spec: {type: LoadBalancer, clusterIP: "fd96::1", selector: {app: b}, loadBalancerSourceRanges: [10.9.0.0/24], ports: [{port: 80}]}
status: {loadBalancer: {ingress: [{ip: "2001:db8::9"}]}}
---
kind: Pod
apiVersion: v1
metadata: {name: p, labels: {app: b}}
status: {podIP: "fd10::1", later: 1, conditions: [{type: Ready, status: "True"}]}
`, "-plan")

	want := []string{
		`default/a is left to the proxy "other"`, "default/b [fd96::1]:80 TCP [fd10::1]:80 100.0 % pod p",
		"default/b [2001:db8::9]:80 TCP for [10.9.0.0/24] [fd10::1]:80 100.0 % pod p",
	}
	if status != 0 || !slices.Equal(normalizedLines(out), want) || strings.Count(errs, "status.later") != 1 {
		t.Errorf("status %d, %s%s", status, out, errs)
	}
}

func TestFaults(t *testing.T) {
	leak.Check(t)
	const halfBad = "apiVersion: v1\nkind: Service\nmetadata: {name: bad, namespace: shop}\nspec: {prots: []}\n---\n" +
		"apiVersion: v1\nkind: Service\nmetadata: {name: good, namespace: shop}\nspec: {clusterIP: 10.0.0.5, clusterIPs: [10.0.0.5], ports: [{port: 80}]}\n"

	status, out, errs := runVIP(t, halfBad, "-plan")
	if status != 1 || !strings.Contains(out, "shop/good") || !strings.Contains(errs, "stdin:1: ") ||
		!strings.Contains(errs, "prots") {
		t.Errorf("a bad object beside a good one: status %d, %q, %q", status, out, errs)
	}

	for _, c := range []struct {
		args   string
		status int
		says   string
	}{
		{"slices -x", 2, "-x"},
		{"slices -o text", 2, "only JSON"},
		{"-plan -keep=perhaps", 2, "keep"},
		{"-x", 2, "-x"},
		{"-mode slow", 2, "must be auto, nftables or userspace"},
		{"-pool x", 2, "pool"},
		{"-plan /nonexistent", 1, "nonexistent"},
		{"testdata /nonexistent", 1, "nonexistent"},
		{"-plan", 0, "there is no Service in the manifests"},
		{"-plan -pool 10.0.0.0/30 -pool 10.0.0.0/24 testdata", 1, "overlap"},
		{"-plan -pool 10.96.0.10/32 testdata", 1, "shop/db: service: pool exhausted"},
		{"-mode userspace -netns /run/netns/x testdata", 1, "NetNS"},
		{"-mode nftables -netns /run/netns/nonexistent testdata", 1, "/run/netns/nonexistent"},
		{"-table a/b testdata", 1, "Table"},
	} {
		status, _, errs := runVIP(t, "", strings.Fields(c.args)...)
		if status != c.status || !strings.Contains(errs, c.says) {
			t.Errorf("vip %s: status %d, %q; want %d, %q", c.args, status, errs, c.status, c.says)
		}
	}
}

// running is a running vip command.
type running struct {
	t      *testing.T
	stop   context.CancelFunc
	lines  chan string
	status chan int
	errs   bytes.Buffer
}

func start(t *testing.T, manifest string, args ...string) *running {
	t.Helper()
	r := &running{t: t, lines: make(chan string, 100), status: make(chan int, 1)}
	ctx, cancel := context.WithCancel(t.Context())

	r.stop = cancel
	read, write := io.Pipe()
	go func() {
		r.status <- run(ctx, args, strings.NewReader(manifest), write, &r.errs)
		write.Close()
	}()

	go func() {
		defer close(r.lines)
		for s := bufio.NewScanner(read); s.Scan(); {
			r.lines <- strings.Join(strings.Fields(s.Text()), " ")
		}
	}()

	return r
}

// expectLines waits for these lines.
func (r *running) expectLines(lines ...string) {
	r.t.Helper()
	for _, want := range lines {
		if got := <-r.lines; got != want {
			r.t.Errorf("said %q, want %q", got, want)
		}
	}
}

// end interrupts the command and returns its remaining output.
func (r *running) end(want int) (rest []string) {
	r.t.Helper()
	r.stop()
	for l := range r.lines {
		rest = append(rest, l)
	}
	if got := <-r.status; got != want {
		r.t.Errorf("status %d, want %d: %s", got, want, &r.errs)
	}
	return rest
}

// An interrupt ends it while it waits for manifests, too.
func TestInterruptedReading(t *testing.T) {
	leak.Check(t)
	ctx, cancel := context.WithCancel(t.Context())
	stdin, write := io.Pipe()
	status := make(chan int)
	go func() { status <- run(ctx, nil, stdin, io.Discard, io.Discard) }()
	io.WriteString(write, "kind: ")
	cancel()
	if got := <-status; got != 0 {
		t.Errorf("status %d", got)
	}

	write.Close()
}

func TestUserspace(t *testing.T) {
	leak.Check(t)
	defer func() { // the pipes that the runtime keeps for copying between sockets
		runtime.GC()
		runtime.GC()
	}()

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			c.Write([]byte("served"))
			c.Close()
		}
	}()

	_, port, _ := net.SplitHostPort(l.Addr().String())
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	_, front, _ := net.SplitHostPort(free.Addr().String())
	free.Close()
	manifest := strings.NewReplacer("PORT", port, "FRONT", front).Replace(`
kind: Service
apiVersion: v1
metadata: {name: web, namespace: shop}
spec: {clusterIP: 127.0.0.1, clusterIPs: [127.0.0.1], ports: [{name: http, port: FRONT}, {name: sctp, protocol: SCTP, port: FRONT}]}
---
kind: EndpointSlice
apiVersion: discovery.k8s.io/v1
metadata: {name: web-1, namespace: shop, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: http, port: PORT}]
endpoints: [{addresses: [127.0.0.1]}]
---
kind: Service
apiVersion: v1
metadata: {name: elsewhere, namespace: shop}
spec: {clusterIP: 192.0.2.1, clusterIPs: [192.0.2.1], ports: [{port: 80}]}
`)

	r := start(t, manifest, "-mode", "userspace", "-counters", "1h")
	r.expectLines("2 services, 3 addresses with port, 1 endpoints, in userspace mode",
		"2 cannot be listened on: userspace mode needs local addresses and free ports")

	c, err := net.Dial("tcp", "127.0.0.1:"+front)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	if b, err := io.ReadAll(c); string(b) != "served" {
		t.Errorf("%q, %v", b, err)
	}

	want := []string{
		"CONNECTIONS ADDRESS PROTOCOL SERVICE PORT ENDPOINTS",
		"192.0.2.1:80 TCP shop/elsewhere cannot be listened on",
		"1 127.0.0.1:" + front + " TCP shop/web http 127.0.0.1:" + port,
		"127.0.0.1:" + front + " SCTP shop/web sctp cannot be listened on",
	}
	if got := r.end(0); len(got) < len(want) || !slices.Equal(got[len(got)-len(want):], want) {
		t.Errorf("at the end %q, want %q", got, want)
	}

	if c, err := net.Dial("tcp", "127.0.0.1:"+front); err == nil {
		c.Close()
		t.Error("still served after the end")
	}
}

func TestUnknownNodeIsNamed(t *testing.T) {
	for node, want := range map[string]bool{"n1": false, "N1": true} {
		status, _, errs := runVIP(t, "", "-plan", "-node", node, "testdata")
		if status != 0 || strings.Contains(errs, "no Node") != want {
			t.Errorf("%s: status %d, %s", node, status, errs)
		}
	}
}
