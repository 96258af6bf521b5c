package repotest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// storeSnippetFrame supplies what the README's first code leaves to its reader.
const storeSnippetFrame = `package snippet

import (
	"context"
	"log/slog"

	"` + module + `/raftstore"
)

var billUntilCanceled func(context.Context, *raftstore.Store, raftstore.Cond) error

func run(ctx context.Context) error {
%s}
`

func TestReadmeSnippetCompiles(t *testing.T) {
	scale.Gate(t)

	enterRoot(t)
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}

	_, snippet, _ := strings.Cut(string(readme), "```go\n")
	snippet, _, _ = strings.Cut(snippet, "```")

	source := filepath.Join(t.TempDir(), "snippet.go")
	if err := os.WriteFile(source, fmt.Appendf(nil, storeSnippetFrame, snippet), 0o600); err != nil {
		t.Fatal(err)
	}
	runGoTool(t, "build", source)
}

// TestReadmeProgram builds the README's program in a module outside the repository, and compares its last line with the
// README's.
func TestReadmeProgram(t *testing.T) {
	scale.Gate(t)

	enterRoot(t)
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}

	blocks := regexp.MustCompile("(?s)```go\n([^`]*package main\n.*?)```.*?It prints .*?`(.*?)`").FindSubmatch(readme)
	if blocks == nil {
		t.Fatal("README.md has no program with its output")
	}

	root, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "main.go"), blocks[1], 0o600); err != nil {
		t.Fatal(err)
	}

	var out []byte
	for _, args := range [][]string{{"mod", "init", "example.com/readme"}, {"work", "init", ".", root}, {"run", "."}} {
		var stderr strings.Builder
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir, cmd.Stderr = dir, &stderr
		cmd.Env = append(cmd.Environ(), "GOWORK=")
		out, err = cmd.Output()
		if err != nil {
			t.Fatalf("go %v: %v\n%s", args, err, &stderr)
		}
	}

	if got, want := strings.TrimSpace(string(out)), string(blocks[2]); !strings.HasSuffix(got, "\n"+want) {
		t.Errorf("the program prints %q, the README says %q", got, want)
	}
}
