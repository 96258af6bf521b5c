package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/membership"
)

// The test binary doubles as the example program.
func TestMain(m *testing.M) {
	if os.Getenv("CLUSTERPARTS_MEMBERS") != "" {
		main()
		return
	}
	leak.Main(m)
}

type process struct {
	cmd   *exec.Cmd
	in    io.WriteCloser
	lines chan jsonLine // output of -json; closed on exit
	err   *strings.Builder
}

func start(t *testing.T, args ...string) *process {
	t.Helper()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	p := &process{
		cmd:   exec.Command(exe, append([]string{"-o", "json", "-limit", "60s", "-preset", "local"}, args...)...),
		lines: make(chan jsonLine, 1000),
		err:   &strings.Builder{},
	}

	p.cmd.Env = append(os.Environ(), "CLUSTERPARTS_MEMBERS=1")
	p.cmd.Stderr = p.err
	in, err1 := p.cmd.StdinPipe()
	out, err := p.cmd.StdoutPipe()
	p.in = in
	if err1 != nil || err != nil {
		t.Fatal(err)
	}

	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}

	go func() {
		defer close(p.lines)
		for s := bufio.NewScanner(out); s.Scan(); {
			var l jsonLine
			if err := json.Unmarshal(s.Bytes(), &l); err != nil {
				t.Errorf("%s: %v", s.Text(), err)
			}
			p.lines <- l
		}
	}()
	t.Cleanup(func() { p.cmd.Process.Kill(); p.cmd.Wait() })

	return p
}

// sees waits until the process prints the event, or that state of the member, and returns the line.
func (p *process) sees(t *testing.T, name, what string) jsonLine {
	t.Helper()
	late := time.After(30 * time.Second)
	for {
		select {
		case l, ok := <-p.lines:
			if !ok {
				t.Fatalf("ended before it saw %s %s: %s", name, what, p.err)
			}
			if l.Name == name && (l.State == what || l.Event == what) {
				return l
			}
		case <-late:
			t.Fatalf("does not see %s %s: %s", name, what, p.err)
		}
	}
}

func (p *process) end(t *testing.T, want int) {
	t.Helper()
	for range p.lines {
	}
	p.cmd.Wait()
	if code := p.cmd.ProcessState.ExitCode(); code != want {
		t.Errorf("exit code %d, want %d: %s", code, want, p.err)
	}
}

func TestClusterOfProcesses(t *testing.T) {
	t.Parallel() // TestMain checks for leaks
	key := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(key, []byte(strings.Repeat("ab", 32)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	b := start(t, "-name", "b", "-keys", key)
	seed := b.sees(t, "b", "alive").Addr
	b.sees(t, "", "synced")
	c := start(t, "-name", "c", "-keys", key, "-seed", seed, "-label", "zone=z1", "-cordoned")
	d := start(t, "-name", "d", "-keys", key, "-seed", seed, "-leave")
	if l := b.sees(t, "c", "alive"); l.Attributes.Labels["zone"] != "z1" || !l.Attributes.Cordoned {
		t.Errorf("b sees c as %+v", l.Attributes)
	}

	c.sees(t, "d", "alive")
	d.sees(t, "", "synced")

	t.Run("signals", func(t *testing.T) {
		need.Signals(t)

		d.cmd.Process.Signal(os.Interrupt)
		b.sees(t, "d", "left")
		d.end(t, 0)

		c.cmd.Process.Signal(syscall.SIGTERM)
		b.sees(t, "c", "stopped")
		c.end(t, 0)
	})

	e := start(t, "-name", "e", "-keys", key, "-seed", seed)
	b.sees(t, "e", "alive")
	e.cmd.Process.Kill()
	b.sees(t, "e", "failed")

	start(t, "-name", "f", "-keys", key, "-seed", seed, "-wait", "2").end(t, 0)
	g := start(t, "-name", "g", "-seed", seed, "-wait", "2", "-limit", "1s") // without the key
	g.end(t, 1)
	if !strings.Contains(g.err.String(), "1 of 2 members") {
		t.Errorf("said %q", g.err)
	}

	l := start(t, "-name", "h", "-seed", seed+","+seed).sees(t, "", "warning")
	if !strings.Contains(l.Text, "the peer requires it") {
		t.Errorf("without the key: %+v", l)
	}
}

// Commands given to one member take effect on the others.
func TestCommands(t *testing.T) {
	t.Parallel() // TestMain checks for leaks
	key := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(key, []byte(strings.Repeat("ab", 32)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	a := start(t, "-name", "a", "-keys", key, "-topic", "news")
	seed := a.sees(t, "a", "alive").Addr
	b := start(t, "-name", "b", "-keys", key, "-seed", seed, "-i")
	a.sees(t, "b", "alive")
	b.sees(t, "", "synced")

	say := func(command, event, name string) jsonLine {
		t.Helper()
		if _, err := io.WriteString(b.in, command+"\n"); err != nil {
			t.Fatal(err)
		}
		return b.sees(t, name, event)
	}

	say("set zone=z9", "done", "")
	say("drain", "done", "")
	for l := a.sees(t, "b", "alive"); !l.Attributes.Draining ||
		l.Attributes.Labels["zone"] != "z9"; l = a.sees(t, "b", "alive") {
	}

	say("publish news hello, all", "done", "")
	if l := a.sees(t, "b", "message"); l.Text != "hello, all" {
		t.Errorf("%+v", l)
	}
	if l := say("ask who is there", "answer", "a"); l.Text != `heard "who is there" of b` {
		t.Errorf("%+v", l)
	}

	say("ask @nobody hello", "silent", "nobody")
	b.sees(t, "", "done")
	say("send a news just you", "done", "")
	if l := a.sees(t, "b", "message"); l.Text != "just you" {
		t.Errorf("%+v", l)
	}
	if l := say("nearest", "near", "a"); l.Text == "" {
		t.Errorf("%+v", l)
	}

	fresh := strings.Repeat("cd", 32)
	for _, c := range []string{"key add " + fresh, "key use " + fresh, "key remove " + strings.Repeat("ab", 32)} {
		say(c, "done", "")
	}

	if l := say("key use "+strings.Repeat("ab", 32), "fault", ""); !strings.Contains(l.Text, "not confirmed by a, b") {
		t.Errorf("%+v", l)
	}

	say("help", "commands", "")
	say("forget a", "fault", "")
	say("what", "fault", "")
}

func TestArguments(t *testing.T) {
	for _, c := range []struct {
		args string
		code int
		says string
	}{
		{"-h", 0, "usage: members"},
		{"help", 0, "usage: members"},
		{"version -o json", 0, `"name":"members"`},
		{"completion bash", 0, "-advertise"},
		{"extra -nonsense", 2, "nonsense"},
		{"-o yaml", 2, "text or json"},
		{"-seed ,", 2, "no address"},
		{"-nonsense", 2, "nonsense"},
		{"extra", 2, `unexpected "extra"`},
		{"-name UPPER_CASE", 1, "Name"},
		{"-name a -cluster no.dots -listen nowhere -label a!=b", 1, "Cluster"},
		{"-keys /no/such/file", 2, "open /no/such/file"},
		{"-name a -keys /dev/stdin", 2, "key 1"},
		{"-name a -limit 1ms -keys " + os.DevNull, 2, "no keys"},
	} {
		if strings.Contains(c.args, "/dev/stdin") {
			f := filepath.Join(t.TempDir(), "k")
			if err := os.WriteFile(f, []byte("xyz"), 0o600); err != nil {
				t.Fatal(err)
			}
			c.args = strings.ReplaceAll(c.args, "/dev/stdin", f)
		}

		var output strings.Builder
		code := runMember(t.Context(), strings.Fields(c.args), &output, &output)
		if code != c.code || strings.Count(output.String(), c.says) != 1 {
			t.Errorf("members %s: exit code %d, %q; want %d, %q", c.args, code, output.String(), c.code, c.says)
		}
	}
}

func TestLines(t *testing.T) {
	at := netip.MustParseAddrPort("10.0.0.1:7946")
	for _, c := range []struct {
		m    membership.Member
		want string
	}{
		{membership.Member{Name: "b", State: membership.Alive, Addr: at}, "alive     b                10.0.0.1:7946\n"},
		{membership.Member{Name: "b", State: membership.Left}, "left      b\n"},
		{membership.Member{Name: "b", State: membership.Suspect, Addr: at, Health: 5, Degraded: true, Stale: true},
			"suspect   b                10.0.0.1:7946         (unwell) (by a member that is itself unwell) (out of date)\n"},
		{
			membership.Member{
				Name:       "a",
				State:      membership.Alive,
				Addr:       at,
				Attributes: membership.Attributes{Cordoned: true},
			},
			"alive     a                10.0.0.1:7946         (cordoned) (this member)\n",
		},
	} {
		var out strings.Builder
		p := printer{w: bufio.NewWriter(&out), self: "a"}
		for range 2 { // an unchanged member is not printed again
			err := p.printMemberEvent(clusterparts.Event[membership.Member]{
				Op:    clusterparts.Put,
				Key:   c.m.Name,
				Value: c.m,
			}, 1)
			if err != nil || out.String() != c.want {
				t.Errorf("%q, %v; want %q", out.String(), err, c.want)
			}
			c.m.Agreed = true
		}

		out.Reset()
		p.printNotice("message", c.m.Name, "hi\x1b[2J")
		if strings.Contains(out.String(), "\x1b") {
			t.Errorf("%q commands the terminal", out.String())
		}
	}
}

func TestText(t *testing.T) {
	var out strings.Builder
	code := runMember(t.Context(), []string{"-name", "a", "-wait", "1", "-label", "zone=z1", "-label", "app=web"}, &out,
		os.Stderr)
	if code != 0 {
		t.Fatal("exit code", code)
	}

	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	if len(lines) != 2 || !strings.HasPrefix(lines[0], fmt.Sprintf("%-9s %-16s 127.0.0.1:", "alive", "a")) ||
		!strings.HasSuffix(lines[0], " app=web zone=z1 (this member)") || lines[1] != "-- that is everybody: 1 up" {
		t.Errorf("printed %q", lines)
	}
}
