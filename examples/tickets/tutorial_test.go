//go:build unix

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var (
	fileOrConsole = regexp.MustCompile("(?s)Save this as \\*\\*(\\S+)\\*\\*:\n\n```go\n(.*?)```|```console\n(.*?)```")
	jobNotice     = regexp.MustCompile(`(?m)^.*\b(Killed|Terminated)\b.*\n`) // bash prints it at any later time
)

// step is a command of the tutorial and what it prints; "…" stands for anything.
type step struct{ command, prints string }

func parseTutorial(page string) (steps []step) {
	for _, block := range fileOrConsole.FindAllStringSubmatch(page, -1) {
		if file, code := block[1], block[2]; file != "" {
			steps = append(steps, step{command: "cat > " + file + " <<'END'\n" + code + "END\n"})
		}

		for line := range strings.Lines(block[3]) {
			switch {
			case strings.HasPrefix(line, "$ "):
				steps = append(steps, step{command: line[2:]})
			case strings.HasPrefix(line, " "):
				steps[len(steps)-1].command += line
			default:
				steps[len(steps)-1].prints += line
			}
		}
	}

	return steps
}

// withFreePorts replaces the page's ports, also those whose last digit is a variable of the shell.
func withFreePorts(t *testing.T, page string) (changed, declarations string) {
	for _, prefix := range []string{"808", "700"} {
		for i := 1; i <= 3; i++ {
			port := porttest.Port(t)
			page = strings.ReplaceAll(page, fmt.Sprintf(":%s%d", prefix, i), fmt.Sprint(":", port))
			declarations += fmt.Sprintf("ports%s[%d]=%d\n", prefix, i, port)
		}
	}

	return regexp.MustCompile(`:(808|700)(\$\w+)`).ReplaceAllString(page, ":$${ports${1}[${2}]}"), declarations
}

func readText(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// requireClonesVersions gives the reader's module the versions that this test was built with. The clone's workspace
// selects some newer ones than the main go.mod, and only those are sure to be in the module cache.
const requireClonesVersions = `go mod edit $(go list -C ../clusterparts -deps \
	-f '{{with .Module}}{{if not .Main}}-require={{.Path}}@{{.Version}}{{end}}{{end}}' ./examples/tickets)
`

// runBesideClone runs a script in a new directory that has this repository as "clusterparts".
func runBesideClone(t *testing.T, script string) string {
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	if err := os.Symlink(root, filepath.Join(dir, "clusterparts")); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 9*time.Minute)
	defer cancel()

	cmd := exec.CommandContext(ctx, "bash", "-ec", "trap 'kill -9 $(jobs -p) 2> /dev/null' EXIT\n"+script)
	cmd.Dir, cmd.WaitDelay = dir, 5*time.Second
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }

	// The module cache has what the program needs. With -e, go mod tidy does without the tests of its dependencies.
	// With -trimpath, the build cache serves the next run in another directory.
	cmd.Env = append(cmd.Environ(), "GOWORK=", "GOPROXY=off", "GOSUMDB=off", "GOFLAGS=-e -trimpath", "no_proxy=*")

	out, _ := cmd.CombinedOutput() // the caller sees which step has not ended
	return jobNotice.ReplaceAllString(string(out), "")
}

// TestTutorial saves the page's files and runs its commands, up to those that need Docker and Kubernetes.
func TestTutorial(t *testing.T) {
	scale.Gate(t)
	need.Programs(t, "bash", "curl", "openssl")

	page, script := withFreePorts(t, readText(t, "../../docs/tutorial.md"))
	steps := parseTutorial(page)
	if len(steps) < 25 {
		t.Fatalf("%d steps were found", len(steps))
	}

	// The reader's program must take the manifest's arguments.
	steps = append(steps, step{"./tickets $(sed -n 's/^ *- -/-/p' tickets.yaml) -h\n", "Usage of …"})
	for _, s := range steps {
		if s.command == "go mod tidy\n" {
			script += requireClonesVersions
		}
		script += s.command + "echo ===\n"
	}

	rest := runBesideClone(t, script)
	for _, s := range steps {
		got, after, hasEnded := strings.Cut(rest, "===\n")
		want := regexp.MustCompile(`(?s)\A` + strings.ReplaceAll(regexp.QuoteMeta(s.prints), "…", ".*") + `\z`)
		if !hasEnded || !want.MatchString(got) {
			t.Fatalf("$ %s%s\nsucceeded: %v; the page has %q", s.command, got, hasEnded, s.prints)
		}
		rest = after
	}
}
