package repotest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// runGoTool returns the standard output of the go command.
func runGoTool(t *testing.T, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go %v: %v\n%s", args, err, &stderr)
	}
	return strings.TrimSpace(string(out))
}

// The object file of a program of one line holds the generic code that cluster's API leads to, and its size is
// proportional to the time that each edit takes to compile. The limit leaves room for a few more tables.
func TestImporterCompilesLittle(t *testing.T) {
	scale.Gate(t)

	enterRoot(t)
	const (
		program = "package main\n\nimport \"" + module +
			"/cluster\"\n\nfunc main() { cluster.Open(cluster.Config{}) }\n"
		limit = 4_800_000
	)

	source := filepath.Join(t.TempDir(), "main.go")
	if err := os.WriteFile(source, []byte(program), 0o600); err != nil {
		t.Fatal(err)
	}

	object := runGoTool(t, "list", "-export", "-f", "{{.Export}}", source)
	info, err := os.Stat(object)
	if err != nil {
		t.Fatal(err)
	}
	if info.Size() > limit {
		t.Errorf("an importer of cluster compiles to %d bytes, at most %d; 'go tool nm -size %s' shows the generic types to hide",
			info.Size(), limit, object)
	}
}

// A debug build of the program alone has its own copies of the generic functions that it can reach, and the linker
// gives them to the optimized library too. raftstore/table/DESIGN.md says how that can crash.
func TestDebugBuildRuns(t *testing.T) {
	scale.Nightly(t)

	enterRoot(t)
	if out := runGoTool(t, "run", "-gcflags=-N -l", "./examples/jobs"); !strings.HasSuffix(out, "\n6 parts succeeded") {
		t.Errorf("the program prints %q", out)
	}
}
