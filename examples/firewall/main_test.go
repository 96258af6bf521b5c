package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// The test binary is the program, too.
func TestMain(m *testing.M) {
	if os.Getenv("CLUSTERPARTS_FIREWALL") != "" {
		main()
		return
	}
	nstest.Main(m)
}

func firewall(t *testing.T, stdin string, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	status = run(t.Context(), args, strings.NewReader(stdin), &out, &errs)
	return status, out.String(), errs.String()
}

func TestCheck(t *testing.T) {
	leak.Check(t)
	for _, c := range []struct {
		args   string
		status int
		says   []string
	}{
		{"-from shop/web-0 -to shop/db-0:sql", 0, []string{"(198.18.0.1:5432): allowed", "ingress: allowed by NetworkPolicy shop/db ingress[0]"}},
		{"-from ops/probe-0 -to shop/db-0:5432", 0, []string{"allowed by NetworkPolicy shop/db ingress[0]"}},
		{"-from ops/probe-0 -to shop/db-0:5433", 3, []string{"isolated by NetworkPolicy shop/db, and no rule fits"}},
		{"-from shop/cron-0 -to shop/db-0:sql", 3, []string{"denied", "egress: allowed: no policy", "ingress: denied"}},
		{"-from shop/db-0 -to shop/web-0:http", 3, []string{"egress: denied: the source is isolated by NetworkPolicy shop/db", "ingress: allowed by"}},
		{"-from 192.0.2.1 -to shop/web-0:http", 3, []string{"from 192.0.2.1 to pod shop/web-0"}},
		{"-from 192.0.3.1 -to shop/web-0:http", 0, []string{"allowed by NetworkPolicy shop/web ingress[0]"}},
		{"-from 192.0.3.1 -to shop/web-0:http -proto udp", 2, nil}, // it names no such port
		{"-from 192.0.3.1 -to shop/web-0:8080 -proto udp", 3, []string{"UDP from"}},
		{"-from shop/web-0 -to 192.0.3.1:443", 0, []string{"to 192.0.3.1:443: allowed"}},
		{"-from shop/web-0 -to ops/probe-0 -proto icmp", 0, []string{"ICMP from pod shop/web-0"}},
		{"-from shop/web-0 -to [fd00::1]:443", 1, nil},
		{"-from shop/web-0 -to [2001:db8::1]:443 -with x", 2, nil},
	} {
		status, out, errs := firewall(t,
			"", append(append([]string{"check"}, strings.Fields(c.args)...), "testdata")...)
		if status != c.status || (errs == "") != (c.says != nil) {
			t.Errorf("check %s: status %d, %s%s", c.args, status, out, errs)
		}

		for _, s := range c.says {
			if !strings.Contains(out, s) {
				t.Errorf("check %s: does not say %q: %s", c.args, s, out)
			}
		}
	}
}

const dual = `
{"apiVersion": "v1", "kind": "List", "items": [
	{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "namespace": "n"}, "status": {"podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]}},
	{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "b", "namespace": "n"}, "status": {"podIPs": [{"ip": "10.0.0.2"}, {"ip": "fd00::2"}]}},
	{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "over", "namespace": "n"}, "status": {"phase": "Succeeded"}},
	{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "four", "namespace": "n"},
		"spec": {"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}]}}
]}`

// Each address family is evaluated separately, and a denial in either is reported.
func TestFamilies(t *testing.T) {
	leak.Check(t)
	status, out, errs := firewall(t, dual, "check", "-from", "n/a", "-to", "n/b:80", "-json")
	var got []answer
	for l := range strings.Lines(out) {
		var a answer
		if err := json.Unmarshal([]byte(l), &a); err != nil {
			t.Fatal(err)
		}
		got = append(got, a)
	}

	if status != exitFound || len(got) != 2 || !got[0].Allow || got[1].Allow || got[1].Target.String() != "fd00::2" ||
		fmt.Sprint(got[0].Ingress,
			got[1].Ingress) != "{rule [NetworkPolicy n/four ingress[0]]  0} {isolated [NetworkPolicy n/four]  0}" {
		t.Errorf("status %d, %s", status, out)
	}
	if !strings.Contains(errs, "Namespace n is not among the manifests") {
		t.Errorf("said %q", errs)
	}

	_, out, _ = firewall(t, dual, "matrix")
	if !strings.Contains(out, "1 a + +  n/*\n") || !strings.Contains(out, "\na every port (IPv4)\n") {
		t.Errorf("matrix\n%s", out)
	}
}

// The README's self-contained commands print what it shows.
func TestReadme(t *testing.T) {
	leak.Check(t)
	text, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}

	t.Chdir("../..")
	ran := 0
	for i, block := range strings.Split(string(text), "\n```") {
		if i%2 == 0 { // between blocks
			continue
		}

		for _, step := range strings.Split(strings.TrimPrefix(block, "\n"), "$ go run ./examples/firewall ")[1:] {
			command, want, _ := strings.Cut(step, "\n")
			command, here := strings.CutSuffix(command, " <<END")

			stdin := ""
			if here {
				stdin, want, _ = strings.Cut(want, "\nEND\n")
			}

			_, out, errs := firewall(t, stdin, strings.Fields(command)...)
			if strings.TrimSpace(out+errs) != strings.TrimSpace(want) {
				t.Errorf("%s says\n%s%s\nand the README\n%s", command, out, errs, want)
			}

			ran++
		}
	}

	if ran < 7 {
		t.Errorf("only %d commands were found", ran)
	}
}

func TestPicture(t *testing.T) {
	leak.Check(t)
	var table struct {
		Groups []struct{ Pods []string }
		Flows  []struct{ From, To []int }
	}
	status, out, _ := firewall(t, "", "matrix", "-json", "testdata/shop.yaml")

	err := json.Unmarshal([]byte(out), &table)
	if status != exitOK || err != nil || len(table.Groups) != 6 || len(table.Flows) == 0 {
		t.Errorf("status %d, %v: %s", status, err, out)
	}

	if status, out, _ := firewall(t, "", "matrix", "-svg", "testdata/shop.yaml"); status != exitOK ||
		!strings.HasPrefix(out, "<svg ") || !strings.Contains(out, "<title>5432/TCP</title>") {
		t.Errorf("status %d, %s", status, out)
	}
}

const deny = `{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "closed", "namespace": "shop"}, "spec": {"podSelector": {"matchLabels": {"app": "cron"}}}}`

func TestDiff(t *testing.T) {
	leak.Check(t)
	for _, c := range []struct {
		args   string
		status int
		says   string
	}{
		{"testdata/shop.yaml testdata/shop.yaml", exitOK, ""},
		{"-json testdata/shop.yaml testdata/shop.yaml", exitOK, `{"closed":[],"opened":[]}` + "\n"},
		{"-with testdata/shop.yaml " + os.DevNull + " -", exitFound,
			"- all pods but shop/db-0, all addresses > shop/cron-0: every port\n"},
		{"-with testdata/shop.yaml - " + os.DevNull, exitFound,
			"+ all pods but shop/db-0, all addresses > shop/cron-0: every port\n"},
		{"testdata/shop.yaml", exitUsage, ""},
		{"-with - testdata/shop.yaml testdata/shop.yaml", exitOK, ""},
	} {
		status, out, errs := firewall(t, deny, append([]string{"diff"}, strings.Fields(c.args)...)...)
		if status != c.status || out != c.says || (status == exitUsage) != (errs != "") {
			t.Errorf("diff %s: status %d, %s%s; want %d, %s", c.args, status, out, errs, c.status, c.says)
		}
	}
}

func TestLines(t *testing.T) {
	leak.Check(t)
	const cluster = `{"apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy", "metadata": {"name": "out"},
		"spec": {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}, "egress": [
			{"action": "Accept", "to": [{"domainNames": ["*.example.org"]}]}, {"action": "Deny", "to": [{"networks": ["192.0.0.0/8"]}]}]}}`

	cron := `{"from":"shop/cron-0","to":"shop/db-0","port":"sql"}`
	one := func(s string) string { return strings.ReplaceAll(s, "\n", "") }
	for _, c := range []struct {
		what   string
		lines  []string
		want   []string // parts of the answers
		status int
		says   string
	}{
		{"flows", []string{`{"from":"shop/web-0","to":"shop/db-0","proto":"TCP","port":5432}`, "", cron}, []string{
			`{"allow":true,"egress":{"why":"not isolated"},"ingress":{"why":"rule","by":["NetworkPolicy shop/db ingress[0]"]}}`,
			`{"allow":false,"egress":{"why":"not isolated"},"ingress":{"why":"isolated","by":["NetworkPolicy shop/db"]}}`,
		}, exitFound, ""},
		{
			"what changes",
			[]string{
				`{"from":"192.0.2.1","to":"shop/cron-0","port":1}`, `{"apply":[` + deny + `]}`,
				`{"from":"192.0.2.1","to":"shop/cron-0","port":1}`,
				`{"delete":["NetworkPolicy shop/closed"]}`, `{"from":"192.0.2.1","to":"shop/cron-0","port":1}`,
				`{"apply":` + deny + `}`, `{"delete":[` + deny + `]}`,
				`{"from":"192.0.2.1","to":"shop/cron-0","port":1}`,
			},
			[]string{`"allow":true`, `"allow":false`, `"allow":true`, `"allow":true`},
			exitFound,
			"",
		},
		{
			"names age by the lines' time",
			[]string{
				`{"apply":[` + one(cluster) + `]}`,
				`{"from":"shop/cron-0","to":"192.0.2.7","port":443,"time":5}`,
				`{"resolved":{"name":"www.example.org","addrs":["192.0.2.7"],"ttl":30}}`,
				`{"from":"shop/cron-0","to":"192.0.2.7","port":443}`,
				`{"from":"shop/cron-0","to":"192.0.2.7","port":443,"time":"1970-01-01T00:00:34Z"}`,
				`{"from":"shop/cron-0","to":"192.0.2.7","port":443,"time":35.1}`,
			},
			[]string{`"allow":false`, `"allow":true`, `"allow":true`, `"allow":false`},
			exitFound,
			"",
		},
		{
			"who cannot be asked about",
			[]string{
				`{"from":"shop/none","to":"shop/db-0","port":1}`, `{"from":"shop/web-0","to":"shop/db-0","port":5432}`,
			},
			[]string{`"error":"from: \"shop/none\" is not a pod`, `"allow":true`},
			exitFailed,
			"",
		},
		{"a fault changes nothing", []string{`{"apply":[` + deny + `,{"apiVersion":"v1","kind":"Pod","metadata":{"name":"x","lables":{}}}]}`, cron}, nil, exitFailed, `line 1: apply[1]:1: Pod default/x: metadata.lables`},
		{"what is not there", []string{`{"delete":["Pod shop/cron-0","Pod shop/none"]}`}, nil, exitFailed, `there is no "Pod shop/none"`},
		{"a slip", []string{`{"form":"shop/web-0"}`}, nil, exitFailed, `line 1: json: unknown field "form"`},
		{
			"nulls say nothing",
			[]string{`{"from":"shop/web-0","to":"shop/db-0","port":5432,"time":7}`,
				`{"from":"shop/web-0","to":"shop/db-0","port":5432,"time":null,"apply":null,"delete":null,"resolved":null}`},
			[]string{`"allow":true`, `"allow":true`},
			exitOK,
			"",
		},
		{"milliseconds", []string{`{"from":"shop/web-0","to":"shop/db-0","port":5432,"time":1790000000000}`}, nil, exitFailed, "smaller unit"},
		{"a long time", []string{`{"resolved":{"name":"www.example.org","addrs":["192.0.2.7"],"ttl":1e10}}`}, nil, exitFailed, "smaller unit"},
		{"nothing", []string{`{}`}, nil, exitFailed, "line 1: must be a flow"},
		{"two at once", []string{`{"from":"a","delete":[]}`}, nil, exitFailed, "line 1: must be a flow"},
		{"time goes back", []string{`{"from":"192.0.2.1","to":"shop/cron-0","port":1,"time":5}`, `{"from":"192.0.2.1","to":"shop/cron-0","port":1,"time":4}`}, []string{`"allow":true`}, exitFailed, "line 2: time goes back"},
	} {
		status, out, errs := firewall(t, strings.Join(c.lines, "\n"), "check", "testdata")
		got := strings.Split(strings.TrimSuffix(out, "\n"), "\n")
		if out == "" {
			got = nil
		}
		if status != c.status || !strings.Contains(errs, c.says) || (errs == "") != (c.says == "") ||
			!slices.EqualFunc(got, c.want, strings.Contains) {
			t.Errorf("%s: status %d, %s%s", c.what, status, out, errs)
		}
	}

	status, _, errs := firewall(t, "", "check", "-")
	if status != exitUsage || !strings.Contains(errs, "standard input has the flows") {
		t.Errorf("status %d, %s", status, errs)
	}
}

// An interactive client gets each answer before it sends the next line.
func TestLinesAnswerAtOnce(t *testing.T) {
	leak.Check(t)
	in, ask := io.Pipe()
	answers, out := io.Pipe()
	ended := make(chan int)
	go func() { ended <- run(t.Context(), []string{"check", "testdata"}, in, out, io.Discard) }()

	lines := bufio.NewScanner(answers)
	for range 3 {
		fmt.Fprintln(ask, `{"from":"shop/web-0","to":"shop/db-0","port":5432}`)
		if !lines.Scan() || !strings.Contains(lines.Text(), `"allow":true`) {
			t.Fatalf("answered %q", lines.Text())
		}
	}

	ask.Close()
	if status := <-ended; status != exitOK {
		t.Errorf("status %d", status)
	}
}

func TestValidate(t *testing.T) {
	leak.Check(t)
	const text = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: p, namespace: shop}
spec:
  podSelector: {}
  ingress: [{from: [{ipBlock: {cidr: 10.0.0.7/8}}], ports: [{port: 0}]}]
---
kind: [
---
apiVersion: v1
kind: Service
metadata: {name: web}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
`

	status, out, errs := firewall(t, text, "validate")
	var got []validationResult
	for l := range strings.Lines(out) {
		var r validationResult
		if err := json.Unmarshal([]byte(l), &r); err != nil {
			t.Fatal(err)
		}
		got = append(got, r)
	}

	if status != exitFailed || errs != "" || len(got) != 5 || got[0].OK || len(got[0].Errors) != 2 || got[1].OK ||
		!got[2].OK || !got[3].OK || got[4].OK ||
		got[0].Errors[0].Object != "NetworkPolicy shop/p" ||
		!strings.HasPrefix(got[0].Errors[0].Path, "spec.ingress[0].") {
		t.Errorf("status %d, %s%s", status, out, errs)
	}

	if _, out, _ := firewall(t, text, "validate", "-old"); strings.Contains(out, "cidr") {
		t.Errorf("old manifests: %s", out)
	}
}

// Deployments and other workloads stand in for pods that are not running yet.
func TestWorkloads(t *testing.T) {
	leak.Check(t)
	const text = `
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop, labels: {no: pod}}
spec: {template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, ports: [{name: http, containerPort: 80}]}]}}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: cron, namespace: shop}
spec: {jobTemplate: {spec: {template: {metadata: {labels: {app: cron}}, spec: {}}}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec: {template: {metadata: {labels: {app: db}}, spec: {}}}
---
apiVersion: v1
kind: Pod
metadata: {name: db-0, namespace: shop, labels: {app: db, controller-revision-hash: x}}
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: web-1, namespace: shop, ownerReferences: [{name: web}]}
spec: {template: {metadata: {labels: {app: web}}, spec: {}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web, namespace: shop}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: [{podSelector: {matchLabels: {app: cron}}}], ports: [{port: http}]}]}
`

	status, out, errs := firewall(t, text, "explain", "-to", "shop/web")
	if status != exitOK || out != "shop/cron > shop/web: 80/TCP\n" {
		t.Errorf("status %d, %s%s", status, out, errs)
	}

	if _, out, _ := firewall(t, text, "matrix", "-json"); !strings.Contains(out, `["shop/db-0"]`) ||
		strings.Contains(out, "web-1") {
		t.Errorf("got %s", out)
	}
}

func TestPlan(t *testing.T) {
	leak.Check(t)
	status, out, errs := firewall(t, dual, "plan", "-table", "fence", "-pods", "10.0.0.0/24")
	for _, want := range []string{
		"table inet fence\n", "10.0.0.0 to 10.0.0.255\n", "    10.0.0.2 : ", "    fd00::2 : ",
	} {
		if status != 0 || !strings.Contains(out, want) {
			t.Errorf("no %q: status %d, %s%s", want, status, out, errs)
		}
	}

	if status, out, _ := firewall(t, dual+`{"apiVersion":"v1","kind":"Node","metadata":{"name":"elsewhere"}}`, "plan",
		"-node", "elsewhere"); status != exitOK || strings.Count(out, "    10.0.0.2 : ") != 1 {
		t.Errorf("guards pods of other nodes: %s", out)
	}
	if _, _, errs := firewall(t, "", "plan", "testdata"); strings.Count(errs,
		"has no address: it is not guarded") != 4 {
		t.Errorf("said %s", errs)
	}
}

func TestFaults(t *testing.T) {
	leak.Check(t)
	const slip = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: p, namespace: shop}\nspec: {podSelecter: {}}\n" +
		"---\napiVersion: v1\nkind: Pod\nmetadata: {name: p, namespace: shop, lables: {}}\n"

	status, _, errs := firewall(t, slip, "matrix")
	if status != exitFailed || !strings.Contains(errs, "stdin:1: ") || !strings.Contains(errs, "podSelecter") ||
		!strings.Contains(errs, "stdin:6: ") || !strings.Contains(errs, "lables") {
		t.Errorf("slips: status %d, %s", status, errs)
	}

	const twice = "apiVersion: v1\nkind: Pod\nmetadata: {name: p, namespace: shop}\n---\napiVersion: v1\nkind: Pod\nmetadata: {name: p, namespace: shop}\n"
	if status, _, errs := firewall(t, twice, "matrix"); status != exitFailed || !strings.Contains(errs, "Pod shop/p") {
		t.Errorf("twice: status %d, %s", status, errs)
	}

	for _, c := range []struct {
		args   string
		status int
		says   string
	}{
		{"", 2, "usage: firewall command"},
		{"burn", 2, `no command "burn"`},
		{"check -h", 0, "usage: firewall check"},
		{"check -x", 2, "-x"},
		{"diff testdata", 2, "needs two files or folders"},
		{"check testdata -from shop/web-0", 2, "needs both"},
		{"matrix -svg -o json testdata", 2, "either -svg or"},
		{"zones -keep testdata/gateway.txt", 2, "go with -apply"},
		{"apply -node N1 -netns /run/netns/nonexistent testdata", 1, `no Node "N1"`},
		{"explain testdata", 2, "needs -from, -to or both"},
		{"explain -to shop/none testdata", 2, "is not a pod"},
		{"explain -to shop/db-0:80 testdata", 2, "a port goes with both"},
		{"lint " + os.DevNull, 0, "there is no pod among the manifests"},
		{"plan -pods x", 2, "pods"},
		{"matrix /nonexistent", 1, "nonexistent"},
		{"check -from shop/web-0 testdata", 2, "-to"},
		{"check -from shop/web-0 -to shop/db-0 testdata", 2, "missing port"},
		{"check -from shop/none -to shop/db-0:80 testdata", 2, `-from: "shop/none" is not a pod`},
		{"check -from shop/web-0 -to shop/none:80 testdata", 2, `-to: "shop/none" is not a pod`},
		{"apply -links v* -netns /run/netns/nonexistent testdata", 1, "NetNS"},
		{"apply testdata", 2, "needs -links"},
		{"apply -links v* -table a/b testdata", 1, "Table"},
		{"zones -from 10.1.0.7@lan testdata/gateway.txt", 2, "needs both"},
		{"zones -from 10.1.0.7@lan -to 10.2.0.9@dmz testdata/gateway.txt", 2, "-to: "},
		{"zones -from lan -to 10.2.0.9:22@dmz testdata/gateway.txt", 2, "-from: "},
		{"zones -apply -from 10.1.0.7@lan testdata/gateway.txt", 2, "either -apply or"},
		{"zones -apply -netns /run/netns/nonexistent testdata/gateway.txt", 1, "NetNS"},
		{"zones testdata/shop.yaml", 1, "line 2: "},
		{"zones testdata/nonexistent", 1, "nonexistent"},
	} {
		status, _, errs := firewall(t, "", strings.Fields(c.args)...)
		if status != c.status || !strings.Contains(errs, c.says) {
			t.Errorf("firewall %s: status %d, %q; want %d, %q", c.args, status, errs, c.status, c.says)
		}
	}
}

// Policies treat a host-network pod as a plain address.
func TestExplainHostNetwork(t *testing.T) {
	leak.Check(t)
	const pods = `{"apiVersion": "v1", "kind": "List", "items": [{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "x"}},
		{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "namespace": "x"}, "spec": {"hostNetwork": true}, "status": {"podIPs": [{"ip": "10.0.0.1"}]}},
		{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "b", "namespace": "x"}, "status": {"podIPs": [{"ip": "10.1.0.1"}]}}]}`
	for _, name := range []string{"x/a", "10.0.0.1"} {
		status, out, errs := firewall(t, pods, "explain", "-to", name)
		if status != exitOK || out != "x/b > "+name+": every port\n" {
			t.Errorf("%s: status %d, %s%s", name, status, out, errs)
		}
	}
}

func TestZones(t *testing.T) {
	leak.Check(t)
	status, table, errs := firewall(t, "", "zones", "testdata/gateway.txt")
	if status != exitOK || errs != "" || !strings.Contains(table, "\nbastion   internal   accept      tcp/22\n") {
		t.Errorf("status %d, %s%s", status, table, errs)
	}

	if status, again, errs := firewall(t, table, "zones"); status != exitOK || again != table {
		t.Errorf("what it prints it reads as\n%s%s", again, errs)
	}
	if status, out, errs := firewall(t, "", "zones", "-from", "203.0.113.7@eth0", "-to", "198.51.100.1:9012",
		"testdata/gateway.txt"); status != exitOK || !strings.Contains(out, "forwarded to 10.2.0.5:8012\n") {
		t.Errorf("a port of a range: status %d, %s%s", status, out, errs)
	}

	const shop = "zone trust members\nworld 0 eth0\npods 10 veth*\ndb 20 within:pods pods:app=db\n\nfrom to action what\nworld db accept tcp/5432\n"
	pods := "apiVersion: v1\nkind: Pod\nmetadata: {name: db, namespace: shop, labels: {app: db}}\nstatus: {podIPs: [{ip: 10.1.0.2}]}\n"

	file := t.TempDir() + "/pods.yaml"
	if err := os.WriteFile(file, []byte(pods), 0o600); err != nil {
		t.Fatal(err)
	}

	for addr, want := range map[string]int{"10.1.0.2": exitOK, "10.1.0.3": exitFound} {
		status, out, errs := firewall(t, shop, "zones", "-with", file, "-from", "192.0.2.1@eth0",
			"-to", addr+":5432@veth1")
		if status != want || errs != "" {
			t.Errorf("%s: status %d, %s%s", addr, status, out, errs)
		}
	}
}

func TestCommandLine(t *testing.T) {
	for args, once := range map[string]string{
		"-h": "usage: firewall command", "help apply": "-keep\n", "version": "firewall ", "completion bash": "-svg",
		"matrix testdata -svg": "<svg ", "lint -bogus": "-bogus", "diff - -": "there is no pod",
	} {
		if _, out, errs := firewall(t, "", strings.Fields(args)...); strings.Count(out+errs, once) != 1 {
			t.Errorf("%s: want %q once: %s%s", args, once, out, errs)
		}
	}

	for _, args := range []string{
		"check -from shop/web-0 -to shop/db-0:sql testdata", "explain -to shop/db-0 testdata", "matrix testdata",
		"diff - testdata", "lint testdata", "validate testdata", "plan testdata", "zones testdata/gateway.txt",
		"zones -from 203.0.113.7@eth0 -to 10.1.0.7:22@lan testdata/gateway.txt",
	} {
		_, out, errs := firewall(t, "", strings.Fields(args+" -o json")...)
		if out == "" || slices.ContainsFunc(splitLines(out), func(l string) bool { return !json.Valid([]byte(l)) }) {
			t.Errorf("%s: %s%s", args, out, errs)
		}
	}
}

func TestZonesInUTF16(t *testing.T) {
	_, want, _ := firewall(t, "", "zones", "testdata/gateway.txt")
	saved := "\xff\xfe" + strings.Join(strings.Split(strings.ReplaceAll(want, "\n", "\r"), ""), "\x00") + "\x00"
	if status, got, errs := firewall(t, saved, "zones"); status != exitOK || got != want {
		t.Errorf("%s%s", got, errs)
	}
}

func TestRunningPodWithUnknownField(t *testing.T) {
	text := strings.Replace(dual, `"status"`, `"spec": {"later": 1}, "status"`, 1)
	status, _, errs := firewall(t, text, "check", "-from", "192.0.2.1", "-to", "n/a:80")
	if status != exitFound || !strings.Contains(errs, "Pod n/a: spec.later") {
		t.Errorf("check: status %d, %s", status, errs)
	}
	if status, out, _ := firewall(t, text, "validate"); status != exitFailed ||
		!strings.Contains(out, `"path":"spec.later"`) {
		t.Errorf("validate: status %d, %s", status, out)
	}
}

func TestLintOfTranslatedAddresses(t *testing.T) {
	const text = `apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Namespace, metadata: {name: default}}
- {apiVersion: v1, kind: Service, metadata: {name: dns}, spec: {clusterIP: 10.96.0.10, ports: [{port: 53, protocol: UDP}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: a, labels: {app: a}}, status: {podIPs: [{ip: 10.1.0.2}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: host, labels: {app: a}}, spec: {hostNetwork: true}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p}, spec: {podSelector: {%s}, egress: [{ports: [{port: 53, protocol: UDP}], to: [%s]}]}}
`

	const vip, app = "{ipBlock: {cidr: 10.96.0.10/32}}", "matchLabels: {app: a}"
	for _, c := range []struct{ subject, peers, want string }{
		{"", vip, ": allows DNS only to a service's address (default/a)\n"},
		{"", vip + ", {podSelector: {}}", ""},
		{"", "{ipBlock: {cidr: 10.0.0.0/8}}", ""},
		{"", "{ipBlock: {cidr: 192.0.2.53/32}}", ""},
		{app, "{podSelector: {}}", ": selects a host-network pod (default/host)\n"},
		{"", "{podSelector: {" + app + "}}", " egress[0]: selects a host-network pod (default/host)\n"},
	} {
		_, out, errs := firewall(t, fmt.Sprintf(text, c.subject, c.peers), "lint")
		if strings.TrimPrefix(out+errs, "NetworkPolicy default/p") != c.want {
			t.Errorf("%+v: %s%s", c, out, errs)
		}
	}
}
