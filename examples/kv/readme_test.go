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
)

// step is a command of the README and what it prints; "…" stands for anything in a line.
type step struct {
	line    int
	command string
	prints  []string
}

// parseReadmeSteps extracts the steps from the README's console blocks. A command includes its here-document.
func parseReadmeSteps(readme string) (all []step) {
	inside, here := false, false
	for i, line := range strings.Split(readme, "\n") {
		switch last := len(all) - 1; {
		case strings.HasPrefix(line, "```"):
			inside = line == "```console"
		case !inside:
		case here:
			all[last].command += "\n" + line
			here = line != "END"
		case strings.HasPrefix(line, "$ "):
			all = append(all, step{line: i + 1, command: line[2:]})
			here = strings.HasSuffix(line, "<<END")
		default:
			all[last].prints = append(all[last].prints, line)
		}
	}

	return all
}

// TestReadme runs the README's commands, changing only the ports and the build path.
func TestReadme(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("builds kv and runs it many times")
	}
	need.Programs(t, "bash")

	b, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}

	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}

	readme := string(b)
	change := []string{"./examples/kv\n", root + "/examples/kv\n"}
	free := porttest.Addrs(t, 7)
	for i, p := range []string{"7001", "7002", "7003", "8001", "8002", "8003"} {
		_, port, _ := strings.Cut(free[i], ":")
		change = append(change, p, port)
	}

	readme = strings.NewReplacer(change...).Replace(readme)
	all := parseReadmeSteps(readme)
	if len(all) < 20 {
		t.Fatalf("%d commands were found", len(all))
	}

	var script strings.Builder
	// The single node of the first section uses the default port, which may be taken.
	_, port, _ := strings.Cut(free[3], ":")
	for i, s := range all {
		c := strings.ReplaceAll(s.command, "./kv serve -dir one", "./kv serve -http 127.0.0.1:"+port+" -dir one")
		if !strings.Contains(c, "$all") && !strings.Contains(c, "-server") {
			c = regexp.MustCompile(`\./kv (put|get|add|list) `).ReplaceAllString(c, "${0}-server 127.0.0.1:"+port+" ")
		}
		c = strings.ReplaceAll(c, "go build", "go -C "+root+" build -o $PWD/kv "+"./examples/kv #")
		fmt.Fprintf(&script, "%s\nprintf '\\n=== %d %%s\\n' $?\n", c, i)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	dir := t.TempDir()
	cmd := exec.CommandContext(ctx, "bash",
		"-c", "trap 'kill $(jobs -p) 2> /dev/null' EXIT\nexec 2>&1\n"+script.String())
	cmd.Dir, cmd.WaitDelay = dir, 5*time.Second

	out, err := cmd.CombinedOutput()
	got := string(out)
	for i, s := range all {
		text, rest, found := strings.Cut(got, fmt.Sprintf("\n=== %d ", i))
		if !found {
			t.Errorf("README.md:%d: %s\nnever ended: %q, %v", s.line, s.command, text, err)
			break
		}

		status, rest, _ := strings.Cut(rest, "\n")
		got = rest
		if err := compareOutput(s.prints, strings.TrimSuffix(text, "\n"), status); err != nil {
			t.Errorf("README.md:%d: %s\n%v", s.line, s.command, err)
		}
	}

	if t.Failed() {
		for _, n := range []string{"one", "n1", "n2", "n3"} {
			b, _ := os.ReadFile(filepath.Join(dir, n+".log"))
			t.Logf("%s: %s", n, b)
		}
	}
}

// compareOutput returns an error if the output differs. A last line of [N] is the expected exit status; the default is
// 0.
func compareOutput(want []string, got, status string) error {
	wantStatus := "0"
	if n := len(want); n > 0 && regexp.MustCompile(`^\[\d+\]$`).MatchString(want[n-1]) {
		wantStatus, want = strings.Trim(want[n-1], "[]"), want[:n-1]
	}

	pattern := regexp.QuoteMeta(strings.Join(want, "\n"))
	pattern = strings.ReplaceAll(pattern, "…", `[^\n]*`)
	if !regexp.MustCompile(`\A` + pattern + `\z`).MatchString(got) {
		return fmt.Errorf("printed %q, the README has %q", got, strings.Join(want, "\n"))
	}
	if status != wantStatus {
		return fmt.Errorf("ended with %s, want %s", status, wantStatus)
	}

	return nil
}
