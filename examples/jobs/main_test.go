//go:build unix

package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
)

func TestMain(m *testing.M) {
	if os.Getenv("AS_JOBS") == "" {
		os.Exit(m.Run())
	}
	main()
	syscall.Exit(0) // os.Exit would take a second with -race
}

// runJobs runs the program, and returns its sorted output without the names of nodes, which differ from run to run.
func runJobs(t *testing.T, args ...string) (lines []string, code int) {
	t.Helper()
	program, _ := os.Executable()
	dir, cmd := t.TempDir(), exec.CommandContext(t.Context(), program, args...)
	cmd.Env = append(os.Environ(), "AS_JOBS=1", "TMPDIR="+dir)
	out, _ := cmd.CombinedOutput()
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("it has left %v", left)
	}
	return comparableLines(string(out)), cmd.ProcessState.ExitCode()
}

func comparableLines(text string) []string {
	return slices.Sorted(strings.Lines(regexp.MustCompile(` on n[123]:`).ReplaceAllString(text, ":")))
}

func TestOutputIsThatOfTheReadme(t *testing.T) {
	t.Parallel()
	readme, _ := os.ReadFile("README.md")
	_, rest, _ := strings.Cut(string(readme), "$ go run ./examples/jobs\n")
	want, _, _ := strings.Cut(rest, "```")
	if got, code := runJobs(t); code != 0 || !slices.Equal(got, comparableLines(want)) {
		t.Errorf("exit code %d, and\n%s", code, strings.Join(got, ""))
	}
}

func TestJobFailsAfterItsRetries(t *testing.T) {
	t.Parallel()
	got, code := runJobs(t, "-parts", "1", "-retries", "1", `echo "$(echo no) way"; exit 7`)
	const run = "part 0: exit status 7: no way\n"
	if code != 1 || len(got) != 3 || !strings.Contains(got[0], "JobFailed") || got[1] != run || got[2] != run {
		t.Errorf("exit code %d, and\n%s", code, strings.Join(got, ""))
	}
}

// The program is short enough to copy from.
func TestLength(t *testing.T) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, "main.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	wiring := map[string]int{}
	for _, decl := range file.Decls {
		if f, ok := decl.(*ast.FuncDecl); ok {
			wiring[f.Name.Name] = files.Position(f.End()).Line - files.Position(f.Pos()).Line + 1
		}
	}
	whole, a, b := files.File(file.Pos()).LineCount(), wiring["openCluster"], wiring["runJob"]
	if whole >= 100 || a == 0 || b == 0 || a+b > 15 {
		t.Errorf("it has %d lines, of which openCluster has %d and runJob %d; want under 100, and 15 for those two", whole, a, b)
	}
}
