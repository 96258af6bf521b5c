//go:build unix

package main

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
)

// shell is a bash that runs commands of the README, with the processes that it starts.
type shell struct {
	t     *testing.T
	in    io.WriteCloser
	lines chan string
	cmd   *exec.Cmd
}

func newShell(t *testing.T, dir, script string) *shell {
	t.Helper()
	s := &shell{t: t, lines: make(chan string, 1000), cmd: exec.Command("bash", "-c", "trap : TERM\n"+script+"\nwait")}
	s.cmd.Dir = dir
	s.cmd.Env = append(os.Environ(), "CLUSTERPARTS_MEMBERS=1")
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, err1 := s.cmd.StdinPipe()
	out, err2 := s.cmd.StdoutPipe()
	s.cmd.Stderr = s.cmd.Stdout
	s.in = in
	if err1 != nil || err2 != nil {
		t.Fatal(err1, err2)
	}

	if err := s.cmd.Start(); err != nil {
		t.Fatal(err)
	}

	go func() {
		defer close(s.lines)
		for r := bufio.NewScanner(out); r.Scan(); {
			s.lines <- r.Text()
		}
	}()
	t.Cleanup(func() { s.end(syscall.SIGKILL) })

	return s
}

// end sends all processes a signal and waits for them.
func (s *shell) end(sig syscall.Signal) {
	if s.cmd.ProcessState != nil {
		return
	}
	_ = syscall.Kill(-s.cmd.Process.Pid, sig) // they may have exited already
	for range s.lines {
	}
	_ = s.cmd.Wait() // killed by the signal
}

// prints waits for matching lines in this order, ignoring other lines and port numbers.
func (s *shell) prints(lines ...string) {
	s.t.Helper()
	late := time.After(30 * time.Second)
	var got []string
	for _, want := range lines {
		port := regexp.MustCompile(`127\\\.0\\\.0\\\.1:\d+ *`)
		like := regexp.MustCompile("^" + port.ReplaceAllString(regexp.QuoteMeta(want), `127\.0\.0\.1:\d+ *`) + "$")
		for found := false; !found; {
			select {
			case l, ok := <-s.lines:
				if !ok {
					s.t.Fatalf("ended before it printed %q: %q", want, got)
				}
				got, found = append(got, l), like.MatchString(l)
			case <-late:
				s.t.Fatalf("does not print %q: %q", want, got)
			}
		}
	}
}

// TestReadme runs the README's commands with the test binary and a free port: first two members, then five, one of
// which receives commands.
func TestReadme(t *testing.T) {
	need.Programs(t, "bash", "xxd")

	t.Parallel() // TestMain checks for leaks
	b, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}

	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	if err := os.Symlink(exe, filepath.Join(dir, "members")); err != nil {
		t.Fatal(err)
	}

	text := strings.NewReplacer("127.0.0.1:7946", porttest.Addr(t), "go run ./examples/members",
		"./members", "go build ./examples/members", "true").Replace(string(b))
	var commands, rest [3][]string // per code block
	for i, block := range regexp.MustCompile("(?s)```\n(.*?)\n```").FindAllStringSubmatch(text, -1) {
		for _, line := range strings.Split(block[1], "\n") {
			if c, ok := strings.CutPrefix(line, "$ "); ok {
				commands[i] = append(commands[i], c)
			} else {
				rest[i] = append(rest[i], line)
			}
		}
	}

	if len(rest[0]) != 4 || len(commands[1]) != 1 || len(rest[2]) != 8 {
		t.Fatalf("the README has %q and %q", commands, rest)
	}

	one := newShell(t, dir, commands[0][0])
	one.prints(rest[0][:2]...)
	two := newShell(t, dir, commands[1][0])
	one.prints(rest[0][2])
	two.end(syscall.SIGTERM)
	one.prints(rest[0][3])
	one.end(syscall.SIGTERM)

	five := newShell(t, dir, strings.Join(commands[2], "\n"))
	up := map[string]bool{}
	for late := time.After(30 * time.Second); len(up) < 5; {
		select {
		case l := <-five.lines:
			if f := strings.Fields(l); len(f) > 1 && f[0] == "alive" {
				up[f[1]] = true
			}
		case <-late:
			t.Fatalf("only %v are there", up)
		}
	}

	for _, c := range rest[2] {
		if _, err := io.WriteString(five.in, c+"\n"); err != nil {
			t.Fatal(err)
		}

		word, _, _ := strings.Cut(c, " ")
		answers := map[string]bool{}
		for late, done := time.After(30*time.Second), false; !done; {
			select {
			case l := <-five.lines:
				f := strings.Fields(l)
				switch {
				case len(f) == 0:
				case f[0] == "answer":
					answers[f[1]] = true
				case f[0] == "fault" && (word != "forget" || !strings.Contains(l, "alive")):
					t.Errorf("%s: %s", c, l)
					done = true
				case f[0] == "fault", f[0] == "done":
					done = true
					if f[0] == "done" && (word == "forget" || f[1] != word) {
						t.Errorf("%s: %s", c, l)
					}
				}
			case <-late:
				t.Fatalf("%s: no answer", c)
			}
		}

		if word == "ask" && len(answers) != 5 {
			t.Errorf("answers of %v", answers)
		}
	}

	hello := regexp.MustCompile(`(?m)^message +n1 +hello$`)
	for _, n := range []string{"n2", "n3", "n4", "n5"} { // wait for gossip to spread
		for end := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
			b, err := os.ReadFile(filepath.Join(dir, n+".log"))
			if hello.Match(b) {
				break
			}
			if time.Now().After(end) {
				t.Errorf("%s has printed %s, %v", n, b, err)
				break
			}
		}
	}

	five.end(syscall.SIGTERM)
}
