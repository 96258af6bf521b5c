package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// The test binary also runs as the kv program.
func TestMain(m *testing.M) {
	if os.Getenv("CLUSTERPARTS_KV") != "" {
		main()
		return
	}
	leak.Main(m)
}

type process struct {
	*exec.Cmd
	out *bufio.Reader
}

func startProcess(t *testing.T, args ...string) *process {
	t.Helper()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	p := &process{Cmd: exec.Command(exe, args...)}
	p.Env = append(os.Environ(), "CLUSTERPARTS_KV=1")
	p.Stderr = os.Stderr

	out, err := p.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}

	p.out = bufio.NewReader(out)
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Process.Kill(); p.Wait() })

	return p
}

// startNode starts a node and returns it with the URL that it serves on.
func startNode(t *testing.T, args ...string) (*process, string) {
	t.Helper()
	p := startProcess(t, append([]string{"serve", "-http", "127.0.0.1:0"}, args...)...)
	s, err := p.out.ReadString('\n')
	i := strings.Index(s, "http")
	if err != nil || i < 0 {
		t.Fatalf("the node said %q, %v", s, err)
	}
	return p, strings.TrimSpace(s[i:])
}

// kv runs a command in this process.
func kv(t *testing.T, stdin string, args ...string) (out string, code int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	var stdout, stderr strings.Builder
	code = runKV(ctx, args, strings.NewReader(stdin), &stdout, &stderr)
	if code != 0 {
		return stderr.String(), code
	}
	return stdout.String(), 0
}

func TestThreeProcesses(t *testing.T) {
	leak.Check(t)
	dir, at := t.TempDir(), porttest.Addrs(t, 3)
	var nodes []*process
	var urls []string

	args := func(i int) []string {
		return []string{
			"-name",
			fmt.Sprint("n", i),
			"-dir",
			filepath.Join(dir, fmt.Sprint("n", i)),
			"-listen",
			at[i],
			"-expect",
			"3",
			"-join",
			strings.Join(at, ","),
		}
	}

	for i := range at {
		p, url := startNode(t, args(i)...)
		nodes, urls = append(nodes, p), append(urls, url)
	}

	all := strings.Join(urls, ",")
	expect := func(want string, code int, stdin string, args ...string) {
		t.Helper()
		got, c := kv(t, stdin, append([]string{args[0], "-server", all}, args[1:]...)...)
		if c != code || code == 0 && want != "*" && got != want || code != 0 && !strings.Contains(got, want) {
			t.Errorf("kv %q: exit code %d, %q; want %d, %q", args, c, got, code, want)
		}
	}

	watching := startProcess(t, "watch", "-json", "-server", urls[0], "w/")
	sees := func(op, key, value string) {
		t.Helper()
		s, err := watching.out.ReadBytes('\n')
		var c change
		jerr := json.Unmarshal(s, &c)
		if err != nil || jerr != nil || c.Op != op || c.Key != key || c.valueText() != value {
			t.Errorf("the watch saw %s, %v; want %s %s %q", s, err, op, key, value)
		}
	}

	sees("synced", "", "")
	expect("*", 0, "", "put", "w/a", "one")
	sees("put", "w/a", "one")
	expect("*", 0, "\xff\x00", "put", "w/b", "-")
	sees("put", "w/b", "\xff\x00")
	expect("*", 0, "", "put", "other", "not watched")
	expect("conflict", exitConflict, "", "put", "-if-absent", "w/a", "two")
	expect("conflict", exitConflict, "", "put", "-if-revision", "1", "w/a", "two")
	expect("not found", exitNotFound, "", "get", "none")

	for _, url := range urls {
		if got, code := kv(t, "", "get", "-server", url, "w/a"); got != "one" || code != 0 {
			t.Errorf("%s: %q, %d", url, got, code)
		}
	}

	expect("\xff\x00", 0, "", "get", "w/b")
	expect("*", 0, "", "del", "w/b")
	sees("delete", "w/b", "")

	out, _ := kv(t, "", "list", "-server", all)
	if f := strings.Fields(out); len(strings.Split(strings.TrimSpace(out), "\n")) != 2 || f[1] != "other" {
		t.Errorf("listed %q", out)
	}

	// The leader is killed, and comes back.
	var st struct{ Stats struct{ Leader string } }
	out, _ = kv(t, "", "status", "-server", all)
	if err := json.Unmarshal([]byte(out), &st); err != nil {
		t.Fatalf("status %q: %v", out, err)
	}

	var lead int
	if _, err := fmt.Sscanf(st.Stats.Leader, "n%d", &lead); err != nil {
		t.Fatalf("leader %q", st.Stats.Leader)
	}

	nodes[lead].Process.Kill()
	nodes[lead].Wait()
	expect("*", 0, "", "put", "w/c", "without the leader")
	expect("one", 0, "", "get", "w/a")
	p, url := startNode(t, args(lead)...)
	nodes[lead], urls[lead] = p, url
	if got, code := kv(t, "", "get", "-server", url, "w/c"); got != "without the leader" || code != 0 {
		t.Errorf("the node that came back: %q, %d", got, code)
	}

	sees("put", "w/c", "without the leader") // also if its node was the one that was killed

	need.Signals(t)
	watching.Process.Signal(os.Interrupt)
	if err := watching.Wait(); err != nil {
		t.Errorf("the watch, interrupted: %v", err)
	}

	// An open watch does not block a shutdown: that would hit the node's timeout and make it exit with an error.
	_, follower := startProcess(t, "watch", "-server", urls[(lead+1)%3]), nodes[(lead+1)%3]
	for _, p := range nodes {
		p.Process.Signal(os.Interrupt)
	}

	if err := follower.Wait(); err != nil {
		t.Errorf("an interrupted node: %v", err)
	}

	for _, p := range nodes {
		if p != follower {
			p.Wait() // without a quorum, Shutdown may fail to transfer leadership
		}
	}

	all = strings.Join(urls, ",")
	expect("no leader", exitFailure, "", "get", "w/a", "-timeout", "10ms")
	expect("no leader", exitFailure, "", "put", "w/a", "x", "-timeout", "10ms")
}

// A node that is given peers joins them instead of bootstrapping a cluster.
func TestJoins(t *testing.T) {
	dir, at := t.TempDir(), porttest.Addrs(t, 1)[0]
	startNode(t, "-name", "a", "-dir", filepath.Join(dir, "a"), "-listen", at)
	_, url := startNode(t, "-name", "b", "-dir", filepath.Join(dir, "b"), "-join", at)
	if out, code := kv(t, "", "put", "-server", url, "k", "v"); code != exitOK {
		t.Fatal(out)
	}
	if out, _ := kv(t, "", "members", "-server", url); !strings.Contains(out, at) {
		t.Errorf("members: %s", out)
	}
}

// One of two voters waits for the other one until its deadline, and then exits with a status of its own.
func TestSecondSignalEndsAWaitingStop(t *testing.T) {
	need.Signals(t)

	dir, at := t.TempDir(), porttest.Addrs(t, 2)
	start := func(name, listen string) (*process, string) {
		return startNode(t, "-name", name, "-dir", filepath.Join(dir, name), "-listen", listen,
			"-expect", "2", "-join", strings.Join(at, ","))
	}

	lost, _ := start("a", at[0])
	p, url := start("b", at[1])
	if out, code := kv(t, "", "put", "-server", url, "k", "v"); code != exitOK {
		t.Fatal(out)
	}

	lost.Process.Kill()
	lost.Wait()

	// Two signals in quick succession can arrive as one.
	var signals sync.WaitGroup
	signals.Go(func() {
		for p.Process.Signal(syscall.SIGTERM) == nil {
			time.Sleep(200 * time.Millisecond)
		}
	})
	p.Wait()
	signals.Wait()

	if p.ProcessState.Exited() {
		t.Errorf("the node has ended with %v, and not by the signal", p.ProcessState)
	}
}

// A signal is forwarded to the command that holds a lock. The lock is released only after the command exits.
func TestLockSignal(t *testing.T) {
	need.Signals(t)

	_, url := startNode(t, "-dir", t.TempDir())
	file := filepath.Join(t.TempDir(), "f")

	p := startProcess(t, "lock", "-server", url, "l", "sh", "-c",
		`trap 'sleep 0.3; echo cleaned > "$0"; exit 7' INT; echo ready; while :; do sleep 0.05; done`, file)
	for _, want := range []string{"", "ready"} { // the token first
		if s, err := p.out.ReadString('\n'); err != nil || want != "" && strings.TrimSpace(s) != want {
			t.Fatalf("%q, %v", s, err)
		}
	}

	if err := p.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}

	out, code := kv(t, "", "lock", "-server", url, "l", "cat", file)
	if code != exitOK || !strings.HasSuffix(out, "\ncleaned\n") {
		t.Errorf("the next holder: exit code %d, %q", code, out)
	}

	p.Wait()
	if p.ProcessState.ExitCode() != 7 {
		t.Errorf("exit code %d", p.ProcessState.ExitCode())
	}
}

func TestArguments(t *testing.T) {
	for _, c := range []struct {
		args string
		code int
		says string
	}{
		{"", exitUsage, "usage: kv"},
		{"-h", exitOK, "usage: kv"},
		{"put -h", exitOK, "usage: kv put"},
		{"help lease grant", exitOK, "usage: kv lease"},
		{"version", exitOK, "kv "},
		{"completion bash", exitOK, "-drop-damaged"},
		{"get a -timeout 0", exitUsage, "must be positive"},
		{"fly", exitUsage, `no command "fly"`},
		{"get", exitUsage, "arguments, 0; it takes 1"},
		{"put a b c", exitUsage, "3; it takes 2;"},
		{"list a b", exitUsage, "2; it takes 0 to 1;"},
		{"certs x", exitUsage, "1; it takes 2 or more;"},
		{"certs -days 0 x y", exitUsage, "-days is 0"},
		{"lock l no-such-command-anywhere", 127, "no-such-command-anywhere"},
		{"lock l /no/such/command", 127, "/no/such/command"},
		{"get -nonsense a", exitUsage, "nonsense"},
		{"put -if-absent -if-revision 3 k v", exitUsage, "exclude"},
		{"serve", exitUsage, "Dir"},
		{"serve -dir x -join nowhere", exitUsage, "host:port"},
		{"serve -http nowhere -dir /dev/null/x", exitFailure, "nowhere"},
		{"get -server ::: a", exitUsage, "Servers[0]"},
	} {
		var stderr strings.Builder
		if strings.HasPrefix(c.args, "serve") && !strings.Contains(c.args, "-http") {
			c.args += " -http 127.0.0.1:0"
		}
		code := runKV(t.Context(), strings.Fields(c.args), strings.NewReader(""), &stderr, &stderr)
		if code != c.code || !strings.Contains(stderr.String(), c.says) {
			t.Errorf("kv %s: exit code %d, %q; want %d, %q", c.args, code, stderr.String(), c.code, c.says)
		}
	}
}

// Three nodes with TLS and permissions: users are limited to their own permissions, and unknown clients are rejected.
func TestCertificatesAndPermissions(t *testing.T) {
	scale.Gate(t)

	leak.Check(t)
	dir, at := t.TempDir(), porttest.Addrs(t, 3)

	good, bad := filepath.Join(dir, "certs"), filepath.Join(dir, "others")
	for folder, names := range map[string][]string{good: {"n0", "n1", "n2", "admin", "app"}, bad: {"admin"}} {
		if out, code := kv(t, "", append([]string{"certs", folder}, names...)...); code != 0 {
			t.Fatal(out)
		}
	}

	rules := `[{"Name": "n0", "Write": [""]}, {"Name": "n1", "Write": [""]}, {"Name": "n2", "Write": [""]},
		{"Name": "admin", "Write": [""]}, {"Name": "app", "Write": ["app/"], "Read": ["config/"]}]`

	permit := filepath.Join(dir, "permit.json")
	if err := os.WriteFile(permit, []byte(rules), 0o600); err != nil {
		t.Fatal(err)
	}

	var urls []string
	for i := range at {
		name := fmt.Sprint("n", i)
		_, url := startNode(t, "-name", name, "-dir", filepath.Join(dir, name), "-listen", at[i], "-expect", "3",
			"-join", strings.Join(at, ","),
			"-certs", good, "-permit", permit)
		urls = append(urls, url)
	}

	as := func(folder, name string, args ...string) (string, int) {
		return kv(t, "", append([]string{args[0], "-certs", folder, "-as", name, "-server", strings.Join(urls, ",")},
			args[1:]...)...)
	}

	for _, c := range []struct {
		who  string
		args string
		code int
	}{
		{"admin", "put config/a 1", exitOK},
		{"app", "put app/a 1", exitOK},
		{"app", "get config/a", exitOK},
		{"app", "put config/a 2", exitDenied},
		{"app", "del config/a", exitDenied},
		{"app", "put other 1", exitDenied},
		{"app", "get other", exitDenied},
		{"app", "list app/", exitOK},
		{"app", "list", exitDenied},
		{"app", "list -from app/ -to app0", exitOK},
		{"app", "watch config", exitDenied},
		{"app", "lock app/l true", exitOK},
		{"app", "lock l true", exitDenied},
		{"app", "lease revoke 1", exitNotFound},
		{"app", "compact 2", exitDenied},
		{"app", "hash", exitDenied},
		{"app", "backup " + filepath.Join(dir, "b"), exitDenied},
		{"app", "members", exitOK},
		{"app", "members forget n1", exitDenied},
		{"app", "members lead n1", exitDenied},
		{"admin", "hash", exitOK},
		{"admin", "compact 2", exitOK},
		{"admin", "members forget n7", exitOK},
		{"admin", "lock l false", 1},
	} {
		if out, code := as(good, c.who, strings.Fields(c.args)...); code != c.code {
			t.Errorf("%s: kv %s: exit code %d, %q; want %d", c.who, c.args, code, out, c.code)
		}
	}

	for _, c := range [][]string{
		{"-if", "app/a exists", "-then", "get other"},
		{"-if", "other absent"},
		{"-else", "del config/a"},
	} {
		if out, code := as(good, "app", append([]string{"txn"}, c...)...); code != exitDenied {
			t.Errorf("kv txn %q: exit code %d, %q", c, code, out)
		}
	}

	// A user cannot revoke a lease that has another user's key attached.
	id, _ := as(good, "admin", "lease", "grant", "1h")
	id = strings.TrimSpace(id)
	if out, code := as(good, "admin", "put", "-lease", id, "other/leased", "1"); code != exitOK {
		t.Error(out)
	}

	for _, what := range []string{"revoke", "keep"} {
		if out, code := as(good, "app", "lease", what, id); code != exitDenied {
			t.Errorf("kv lease %s: exit code %d, %q", what, code, out)
		}
	}

	if out, code := as(good, "app", "lease", "list"); code != exitDenied {
		t.Errorf("kv lease list: exit code %d, %q", code, out)
	}

	checkPermissionsOverHTTP(t, good, urls[0], id)
	// A backup restores into a new cluster.
	file := filepath.Join(dir, "backup")
	if out, code := as(good, "admin", "backup", file); code != exitOK {
		t.Fatal(out)
	}
	if left, err := filepath.Glob(filepath.Join(dir, "*.part")); len(left) > 0 || err != nil {
		t.Errorf("left behind: %q, %v", left, err)
	}

	if out, code := kv(t, "", "restore", "-name", "n9", "-dir", filepath.Join(dir, "n9"), file); code != exitOK {
		t.Fatal(out)
	}

	_, restored := startNode(t, "-name", "n9", "-dir", filepath.Join(dir, "n9"), "-expect", "0")
	if got, code := kv(t, "", "get", "-server", restored, "app/a"); got != "1" || code != exitOK {
		t.Errorf("restored: %q, %d", got, code)
	}
	if _, code := kv(t, "", "restore", "-name", "n9", "-dir", filepath.Join(dir, "n9"), file); code != exitUsage {
		t.Errorf("restored over a node: %d", code)
	}

	out, code := kv(t, "", "get", "-certs", bad, "-server", at[0], "config/a")
	if code != exitFailure || !strings.Contains(out, "certificate") {
		t.Errorf("with a certificate of another authority: exit code %d, %q", code, out)
	}

	if out, code := kv(t, "", "get", "-server", at[0], "config/a"); code != exitFailure ||
		!strings.Contains(out, "speaks TLS") {
		t.Errorf("without one: exit code %d, %q", code, out)
	}
}

func TestClauses(t *testing.T) {
	for _, s := range []string{"", "k", "k exists x", "k =", "k version", "k version x", "k < 1"} {
		if _, err := parseCondition(s); err == nil {
			t.Errorf("condition %q was taken", s)
		}
	}

	for _, s := range []string{"", "put", "put k", "get", "get k v", "del", "del k v", "fly k"} {
		if _, err := parseOperation(s); err == nil {
			t.Errorf("operation %q was taken", s)
		}
	}

	o, err := parseOperation("put k a value with  spaces")
	if err != nil || o.Key != "k" || string(o.Value) != "a value with  spaces" {
		t.Errorf("%+v, %v", o, err)
	}
}

// Cross-origin requests from a browser cannot write to a node.
func TestOtherOrigins(t *testing.T) {
	_, url := startNode(t, "-dir", t.TempDir())
	if out, code := kv(t, "", "put", "-server", url, "a", "1"); code != 0 {
		t.Fatal(out)
	}

	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url+"/txn",
		strings.NewReader(`{"then": ["del a"]}`))
	if err != nil {
		t.Fatal(err)
	}

	req.Header.Set("Origin", "http://elsewhere.example")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}

	resp.Body.Close()
	out, code := kv(t, "", "get", "-server", url, "a")
	if resp.StatusCode != http.StatusForbidden || code != 0 || out != "1" {
		t.Errorf("%s; then %q, exit code %d", resp.Status, out, code)
	}
}
