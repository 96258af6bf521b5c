package main

import (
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

// comparableLines sorts the lines and drops the names of nodes, which differ from run to run.
func comparableLines(text string) []string {
	return slices.Sorted(strings.Lines(regexp.MustCompile(` on n[123]\n`).ReplaceAllString(text, "\n")))
}

func TestOutputIsThatOfTheReadme(t *testing.T) {
	readme, _ := os.ReadFile("README.md")
	_, rest, _ := strings.Cut(string(readme), "$ go run ./examples/jobs\n")
	want, _, _ := strings.Cut(rest, "```")
	program, _ := os.Executable()
	dir, cmd := t.TempDir(), exec.CommandContext(t.Context(), program)
	cmd.Env = append(os.Environ(), "AS_JOBS=1", "TMPDIR="+dir, "TMP="+dir)
	out, err := cmd.CombinedOutput()

	left, _ := os.ReadDir(dir)
	if err != nil || len(left) > 0 || !slices.Equal(comparableLines(string(out)), comparableLines(want)) {
		t.Errorf("%v; it has left %v, and printed\n%s", err, left, out)
	}
}

func TestItStandsInTheProjectsReadme(t *testing.T) {
	source, _ := os.ReadFile("main.go")
	readme, _ := os.ReadFile("../../README.md")

	if !strings.Contains(string(readme), "```go\n"+string(source)+"```") {
		t.Error("the project's README does not have this program")
	}
}
