package tooltest

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
)

var tools = flag.String("tools", "",
	"directories, as in PATH, with kubectl, helm, k9s, tmux, etcd, kube-apiserver and kube-controller-manager")

var patience = flag.Duration("patience", 5*time.Minute, "for each command")

const isolatedEnv = "CLUSTERPARTS_TOOLTEST_ISOLATED"

func TestMain(m *testing.M) {
	var code int
	var err error
	flag.Parse()

	if *tools == "" {
		code = m.Run()
	} else if os.Getenv(isolatedEnv) == "" {
		code, err = netns.Reexec(isolatedEnv + "=1")
	} else if err = netns.Loopback(); err == nil {
		code = m.Run()
	}

	if err != nil {
		fmt.Fprintln(os.Stderr, "FAIL:", err)
		code = 1
	}

	os.Exit(code)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// shell runs commands in a home of their own, which has a copy of testdata. So they know no cluster but the test's.
type shell struct {
	t    *testing.T
	home string
	env  []string
}

func newShell(t *testing.T) *shell {
	if *tools == "" {
		t.Skip("nightly: it needs -tools")
	}

	home := t.TempDir()
	must(t, os.CopyFS(home, os.DirFS("testdata")))
	return &shell{
		t,
		home,
		[]string{
			"HOME=" + home,
			"TMPDIR=" + home,
			"KUBECONFIG=" + home + "/kubeconfig",
			"LANG=C.UTF-8",
			"PATH=" + *tools + ":" + os.Getenv("PATH"),
		},
	}
}

func (s *shell) writeFile(name string, data []byte) {
	must(s.t, os.WriteFile(filepath.Join(s.home, name), data, 0o600))
}

func (s *shell) command(ctx context.Context, line string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", "-ec", line)
	cmd.Dir, cmd.Env, cmd.WaitDelay = s.home, s.env, 10*time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

// start runs a program until the test ends.
func (s *shell) start(line string) {
	cmd := s.command(s.t.Context(), "exec "+line)
	must(s.t, cmd.Start())
	s.t.Cleanup(func() { cmd.Wait() })
}

// check runs one command of a script, and returns its output.
func (s *shell) check(line string, patterns ...string) string {
	s.t.Helper()
	for began := time.Now(); ; time.Sleep(200*time.Millisecond + time.Since(began)/4) {
		ctx, cancel := context.WithTimeout(s.t.Context(), *patience)
		out, err := s.command(ctx, line[2:]).CombinedOutput()
		cancel()

		words := strings.Join(strings.Fields(string(out)), " ")
		missed := slices.DeleteFunc(slices.Clone(patterns), func(p string) bool {
			return regexp.MustCompile(p).MatchString(words)
		})

		if (err != nil) == (line[0] == '!') && len(missed) == 0 {
			s.t.Logf("ok %s", line)
			return string(out)
		} else if line[0] != '~' || time.Since(began) > *patience {
			state, _ := s.command(s.t.Context(),
				"test -e kubeconfig; kubectl get all,pvc,events --request-timeout=30s").Output()
			s.t.Fatalf("%s\nerror %v; no match for %q in:\n%s\nthe cluster has:\n%s", line, err, missed, out, state)
		}
	}
}

var scriptStep = regexp.MustCompile(`(?m)^[$!~&] .*(\n\t.*)*`)

func (s *shell) runScript(name string) {
	text, err := os.ReadFile("testdata/" + name + ".txt")
	must(s.t, err)
	for _, step := range scriptStep.FindAllString(string(text), -1) {
		if lines := strings.Split(step, "\n\t"); step[0] == '&' {
			s.start(step[2:])
		} else {
			s.check(lines[0], lines[1:]...)
		}
	}
}
