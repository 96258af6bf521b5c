package main

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const manifest = `
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Pod
metadata: {name: db, namespace: shop, labels: {app: db}}
status: {podIPs: [{ip: 10.1.0.2}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: shop, labels: {app: web}}
status: {podIPs: [{ip: 10.2.0.2}]}
---
apiVersion: v1
kind: Pod
metadata: {name: cron, namespace: shop, labels: {app: cron}}
status: {podIPs: [{ip: 10.3.0.2}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db, namespace: shop}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]
`

// lab is three pods around a node; db listens.
type lab struct {
	t    *testing.T
	node *nstest.Host
	pods map[string]*nstest.Host
}

func newLab(t *testing.T) *lab {
	n := nstest.New(t)
	l := &lab{t, n.Router("node"), map[string]*nstest.Host{}}
	for name, net := range map[string]string{"db": "10.1.0.", "web": "10.2.0.", "cron": "10.3.0."} {
		l.pods[name] = n.Host(name)
		n.Link(l.node, l.pods[name], net+"1/24", net+"2/24")
		l.pods[name].Route("default", net+"1")
	}

	listener, err := l.pods["db"].Listen(t.Context(), "tcp", ":5432")
	if err != nil {
		t.Fatal(err)
	}

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			c.Close()
		}
	}()
	t.Cleanup(func() { listener.Close(); <-ended })

	return l
}

// expectConnect checks whether a pod can connect to the database.
func (l *lab) expectConnect(from string, want bool) {
	l.t.Helper()
	limit := time.Minute
	if !want {
		limit = 300 * time.Millisecond
	}

	ctx, cancel := context.WithTimeout(l.t.Context(), limit)
	defer cancel()

	c, err := l.pods[from].DialContext(ctx, "tcp", "10.1.0.2:5432")
	if err == nil {
		c.Close()
	}
	if (err == nil) != want {
		l.t.Errorf("from %s: %v, want %v", from, err, want)
	}
}

// table returns the firewall's table from the node's kernel, or nil.
func (l *lab) table() *nft.Plan {
	l.t.Helper()
	c, err := nft.Open(nft.Config{NetNS: l.node.Path(), Table: nft.PolicyTable})
	if err != nil {
		l.t.Fatal(err)
	}
	defer c.Close()

	p, err := c.Read(l.t.Context())
	if err != nil {
		l.t.Fatal(err)
	}

	return p
}

// process is a firewall that runs on the node.
type process struct {
	t     *testing.T
	cmd   *exec.Cmd
	lines *bufio.Scanner
	errs  logtest.Buffer
}

// replaceFile writes atomically, so that a running firewall never loads a half-written file.
func replaceFile(file string, data []byte) error {
	if err := os.WriteFile(file+".new", data, 0o600); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}

// start runs a firewall process on the node.
func (l *lab) start(args ...string) *process {
	l.t.Helper()
	p := l.run(append([]string{"apply"}, args...)...)
	if got := p.line(); !strings.HasPrefix(got, "1 policies over 3 pods are in force: 3 pods guarded here") {
		l.t.Fatalf("said %q: %s", got, &p.errs)
	}
	return p
}

func (l *lab) run(args ...string) *process {
	l.t.Helper()
	exe, err := os.Executable()
	if err != nil {
		l.t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(l.t.Context(), 3*time.Minute) // killing it ends its output
	l.t.Cleanup(cancel)

	if args[0] != "zones" && !slices.Contains(args, "-inside") {
		args = slices.Insert(args, 1, "-links", "db", "-links", "web", "-links", "cron")
	}

	p := &process{t: l.t, cmd: exec.CommandContext(ctx, exe, args...)}
	p.cmd.Env = append(os.Environ(), "CLUSTERPARTS_FIREWALL=1")
	p.cmd.Stdin, p.cmd.Stderr = strings.NewReader(manifest), &p.errs

	out, err := p.cmd.StdoutPipe()
	if err != nil {
		l.t.Fatal(err)
	}

	p.lines = bufio.NewScanner(out)
	if err := l.node.Do(p.cmd.Start); err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { p.cmd.Process.Kill(); p.cmd.Wait() })

	return p
}

func (p *process) line() string {
	p.lines.Scan()
	return p.lines.Text()
}

// terminate sends SIGTERM and returns the remaining output.
func (p *process) terminate() (rest []string) {
	p.t.Helper()
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		p.t.Fatal(err)
	}

	for p.lines.Scan() {
		rest = append(rest, p.lines.Text())
	}

	err := p.cmd.Wait()
	if err != nil || strings.TrimPrefix(p.errs.String(), "firewall: watching 1 policies over 3 pods\n") != "" {
		p.t.Errorf("after SIGTERM: %v: %s", err, &p.errs)
	}

	return rest
}

func TestApply(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.expectConnect("cron", true)
	p := l.start()
	l.expectConnect("web", true)
	l.expectConnect("cron", false)

	rest := p.terminate()
	if len(rest) != 2 || strings.HasPrefix(rest[0], "packets denied: 0 egress, 0 ingress") ||
		!strings.HasSuffix(rest[1], " Ingress by [NetworkPolicy shop/db]") {
		t.Errorf("said %q", rest)
	}

	if left := l.table(); left != nil {
		t.Errorf("left behind:\n%s", left)
	}

	l.expectConnect("cron", true)
}

// Kept rules stay in effect after the process exits, and the next process adopts them.
func TestKeep(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.start("-keep").terminate()
	l.expectConnect("cron", false)
	l.expectConnect("web", true)

	before := l.table()
	if before == nil {
		t.Fatal("not kept")
	}

	p := l.start()
	if got := l.table(); got.String() != before.String() {
		t.Errorf("the same policies gave\n%s\nafter\n%s", got, before)
	}

	p.terminate()
	if left := l.table(); left != nil {
		t.Errorf("left behind:\n%s", left)
	}
}

// The firewall reloads changed files and ignores invalid ones.
func TestApplyFollows(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	l := newLab(t)

	file := t.TempDir() + "/shop.yaml"
	write := func(text string) {
		t.Helper()
		if err := replaceFile(file, []byte(text)); err != nil {
			t.Fatal(err)
		}
	}

	write(manifest)
	p := l.start(file)
	l.expectConnect("cron", false)
	write(strings.Replace(manifest, "{podSelector: {matchLabels: {app: web}}}",
		"{podSelector: {matchLabels: {app: cron}}}", 1))
	if got := p.line(); !strings.HasPrefix(got, "1 policies over 3 pods are in force: 3 pods guarded here") {
		t.Errorf("said %q", got)
	}

	l.expectConnect("cron", true)
	l.expectConnect("web", false)
	write(strings.Replace(manifest, "podSelector", "podSelektor", 1))

	for end := time.Now().Add(time.Minute); !strings.Contains(p.errs.String(),
		"podSelektor"); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the fault was not reported")
		}
	}

	time.Sleep(1500 * time.Millisecond) // another poll, which must not report it again
	l.expectConnect("web", false)
	write(strings.Replace(manifest, "10.3.0.2", "10.3.0.3", 1)) // cron is elsewhere now
	if got := p.line(); !strings.HasPrefix(got, "1 policies over 3 pods are in force: 3 pods guarded here") {
		t.Errorf("said %q", got)
	}

	l.expectConnect("web", true)
	l.expectConnect("cron", false)
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}

	for p.lines.Scan() { // to the end
	}
	if err := p.cmd.Wait(); err != nil || strings.Count(p.errs.String(), "reload failed") != 1 {
		t.Errorf("%v: %s", err, &p.errs)
	}
}

func TestLog(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	p := l.start("-log")
	p.awaitDenial(l, false)
	rest := p.terminate()
	if !slices.ContainsFunc(rest, func(s string) bool { return strings.HasPrefix(s, "packets denied: ") }) {
		t.Errorf("said %q", rest)
	}
}

// awaitDenial connects until the process reports a denial. The process may not be reading the log yet.
func (p *process) awaitDenial(l *lab, open bool) {
	l.t.Helper()
	said := make(chan string, 1)
	go func() { said <- p.line() }()

	for {
		l.expectConnect("cron", open)
		select {
		case got := <-said:
			if !strings.Contains(got, "shop/cron") || !strings.Contains(got, "shop/db") {
				l.t.Fatalf("said %q: %s", got, &p.errs)
			}
			return
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// The watch command blocks nothing itself, and reports the denials of a running firewall.
func TestWatch(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	p := l.run("watch")
	p.awaitDenial(l, true)
	if rest := p.terminate(); len(rest) > 1000 {
		t.Errorf("said %d lines", len(rest))
	}

	l.start("-keep").terminate()
	p = l.run("watch")
	p.awaitDenial(l, false)
	p.terminate()
	l.expectConnect("cron", false)
}

// Zone rules apply until the process exits. It then reports what was denied, including on pre-existing flows.
func TestApplyZones(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	write := func(name, rules string) string {
		file := t.TempDir() + "/" + name
		err := replaceFile(file,
			[]byte("zone trust members\ndata 2 db\nfront 1 web\nrest 1 cron\n\nfrom to action what\n"+rules))
		if err != nil {
			t.Fatal(err)
		}
		return file
	}

	table := write("table", "front data accept tcp/5432\n")
	before := l.run("zones", "-apply", "-keep", write("before", "any data accept all\n"))
	before.line()
	before.terminate()
	l.expectConnect("cron", true)

	open, err := l.pods["cron"].DialContext(t.Context(), "tcp", "10.1.0.2:5432")
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()

	p := l.run("zones", "-apply", "-cut", table)
	if got := p.line(); got != "1 rules between 3 zones are in force" {
		t.Fatalf("said %q: %s", got, &p.errs)
	}

	l.expectConnect("web", true)
	l.expectConnect("cron", false)

	text, err := os.ReadFile(table)
	if err == nil {
		err = replaceFile(table, append(text, "rest data reject all\n"...))
	}

	if got := p.line(); err != nil || got != "2 rules between 3 zones are in force" {
		t.Errorf("%v; said %q", err, got)
	}

	_, _ = open.Write([]byte("x"))
	rest := p.terminate()
	if len(rest) != 2 || strings.HasPrefix(rest[0], "packets refused: 0 ") ||
		strings.HasSuffix(rest[0], ", 0 of flows that were cut") || rest[1] != "  1 front data accept tcp/5432" {
		t.Errorf("said %q", rest)
	}

	l.expectConnect("cron", true)
}

func TestApplyOnAHostThatDrops(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.node.Ruleset() // skips without nft
	l.node.Nft("table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }\n")

	got := l.run("apply").line()
	if got !=
		"1 policies over 3 pods are loaded, but the host fails 1 of its checks: 3 pods guarded here, 1 of them under a policy" {
		t.Errorf("said %q", got)
	}

	if got := l.run("apply", "-table", "second", "-o", "json").line(); !strings.HasPrefix(got,
		`{"guarded":3,"hostWarnings":["forward chain: ip filter FORWARD`) {
		t.Errorf("said %q", got)
	}
}

func TestApplyPrintsJSON(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	p := l.run("apply", "-o", "json", "-keep=false")
	p.line()
	if rest := p.terminate(); len(rest) != 1 || !strings.Contains(rest[0], `"denied":{"cut":0,`) || l.table() != nil {
		t.Errorf("said %q, and left %v", rest, l.table())
	}
}

func TestEmptiedFileKeepsTheRules(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	dir := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		if err := replaceFile(dir+"/"+name, []byte(text)); err != nil {
			t.Fatal(err)
		}
	}

	pods, policy, _ := strings.Cut(manifest, "apiVersion: networking")
	write("pods.yaml", pods)
	write("policy.yaml", "apiVersion: networking"+policy)
	p := l.start(dir)

	write("policy.yaml", "")
	for end := time.Now().Add(time.Minute); !strings.Contains(p.errs.String(), "policy.yaml is empty"); {
		if time.Now().After(end) {
			t.Fatalf("the empty file was not reported: %s", &p.errs)
		}
		time.Sleep(10 * time.Millisecond)
	}
	l.expectConnect("cron", false)

	write("policy.yaml", "# no policies\n")
	if got := p.line(); !strings.HasPrefix(got, "0 policies over 3 pods") {
		t.Errorf("said %q", got)
	}
	l.expectConnect("cron", true)
}

func TestEmptyFileAtTheStartIsRejected(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	file := t.TempDir() + "/all.yaml"
	if err := replaceFile(file, nil); err != nil {
		t.Fatal(err)
	}

	p := l.run("apply", file)
	for end := time.Now().Add(time.Minute); !strings.Contains(p.errs.String(), "all.yaml is empty"); {
		if time.Now().After(end) {
			t.Fatalf("the empty file was not reported: %s", &p.errs)
		}
		time.Sleep(10 * time.Millisecond)
	}
}
