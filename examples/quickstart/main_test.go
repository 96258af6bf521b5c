package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/loopback/loopbacktest"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// asProgram makes the test binary be the quickstart itself.
const asProgram = "CLUSTERPARTS_QUICKSTART_TEST"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
	}
	flag.Set("test.parallel", "4") // a story mostly waits
	os.Exit(m.Run())
}

// runQuickstart runs the quickstart as a program of its own and returns its lines and its exit status. Nothing may be
// left in its directory for temporary files.
func runQuickstart(t *testing.T, args ...string) (lines []line, status int) {
	t.Helper()
	tmp := t.TempDir()
	cmd := exec.CommandContext(t.Context(), os.Args[0], append([]string{"-json"}, args...)...)
	cmd.Env = append(os.Environ(), asProgram+"=1", "TMPDIR="+tmp, "TMP="+tmp)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()

	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}

	for dec := json.NewDecoder(bytes.NewReader(out)); dec.More(); {
		var l line
		if err := dec.Decode(&l); err != nil {
			t.Fatalf("%v in\n%s", err, out)
		}
		lines = append(lines, l)
	}

	if left, err := os.ReadDir(tmp); err != nil || len(left) > 0 {
		t.Errorf("left in its directory: %v %v", left, err)
	}

	if stderr.Len() > 0 {
		t.Errorf("it logged:\n%s", &stderr)
	}
	if len(lines) == 0 {
		t.Fatalf("it said nothing; status %d", cmd.ProcessState.ExitCode())
	}

	return lines, cmd.ProcessState.ExitCode()
}

// needKernel skips the test if no namespace can be created, or fails it in CI.
func needKernel(t *testing.T) {
	t.Helper()
	lines, _ := runQuickstart(t, "-break", steps[0].name, "-limit", "1ms", "-mode", "auto")
	for _, l := range lines {
		if strings.Contains(l.Text, "nftables rules") {
			return
		}
	}

	need.Missing(t, "nftables (%+v)", lines)
}

// stepLimit is generous, so that a busy machine fails no step.
const stepLimit = "2m"

func TestStory(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for _, mode := range []string{"userspace", "kernel"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			if mode == "kernel" {
				needKernel(t)
			}

			checkStory(t, mode)
		})
	}
}

func TestStoryWithSingleLoopback(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	loopbacktest.WithSingle(t, func(t *testing.T) { checkStory(t, "userspace") })
}

func checkStory(t *testing.T, mode string) {
	t.Helper()
	lines, status := runQuickstart(t, "-mode", mode, "-limit", stepLimit)

	held := map[string]bool{}
	for _, l := range lines {
		if l.OK != nil {
			held[l.Step] = *l.OK
		}
		if l.Error != "" {
			t.Errorf("%+v", l)
		}
	}

	for _, s := range steps {
		if !held[s.name] {
			t.Errorf("step %s did not hold", s.name)
		}
	}

	admitsLimit := slices.ContainsFunc(lines, func(l line) bool { return strings.Contains(l.Text, "not enforced") })
	if admitsLimit != (mode == "userspace") {
		t.Errorf("in the mode %s, it says that a step is not enforced: %v", mode, admitsLimit)
	}

	if status != 0 {
		t.Errorf("status %d", status)
	}
}

// A sabotaged step is the one that fails, and the exit status says so. Steps that read the kernel's rules are sabotaged
// in kernel mode too. One unit is one run of the story; at scale 1 all cases run.
func TestBreak(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	cases := []string{"kernel/service", "kernel/deny", "kernel/restart", "kernel/close"}
	for _, s := range steps {
		cases = append(cases, "userspace/"+s.name)
	}

	for seed := range scale.Seeds(t, len(cases)) {
		name := cases[seed%uint64(len(cases))]
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			mode, step, _ := strings.Cut(name, "/")
			if mode == "kernel" {
				needKernel(t)
			}

			lines, status := runQuickstart(t, "-mode", mode, "-break", step, "-limit", stepLimit)
			i := slices.IndexFunc(lines, func(l line) bool { return l.OK != nil && !*l.OK })
			if i < 0 || lines[i].Step != step || strings.HasPrefix(lines[i].Error, "sabotage:") || status != 1 {
				t.Errorf("step %s did not notice its sabotage; status %d: %+v", step, status, lines[len(lines)-1])
			}
		})
	}
}

func TestUsage(t *testing.T) {
	for _, args := range [][]string{
		{"-break", "nothing"}, {"-mode", "magic"}, {"surplus"}, {"-limit", "0s"}, {"-nonsense"},
	} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
		cmd.Env = append(os.Environ(), asProgram+"=1")
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != 2 || len(out) == 0 {
			t.Errorf("%v: %v, %q", args, err, out)
		}
	}

	cmd := exec.CommandContext(t.Context(), os.Args[0], "-h")
	cmd.Env = append(os.Environ(), asProgram+"=1")

	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "-break") {
		t.Errorf("-h: %v\n%s", err, out)
	}
}

// A reader copies node.go, so it must use nothing that is internal to this module.
func TestApplicationImportsNothingInternal(t *testing.T) {
	text, err := os.ReadFile("node.go")
	if err != nil {
		t.Fatal(err)
	}
	if bytes.Contains(text, []byte("/internal/")) {
		t.Error("node.go imports an internal package")
	}
}

func TestTimeoutNamesTheFlag(t *testing.T) {
	lines, status := runQuickstart(t, "-mode", "userspace", "-limit", "1ns")
	if last := lines[len(lines)-1]; status != 1 || !strings.Contains(last.Error, "try -limit") {
		t.Errorf("status %d: %+v", status, last)
	}
}

func TestEachPartHasAStep(t *testing.T) {
	for _, part := range []string{"raftstore", "membership", "scheduler", "service", "dns", "netpolicy"} {
		if !slices.ContainsFunc(steps, func(s step) bool { return strings.HasPrefix(s.title, part+": ") }) {
			t.Errorf("no step names %s", part)
		}
	}
}
