package repotest

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestReadmeProgram builds the README's program in a module outside the repository, and compares its last line with the README's.
func TestReadmeProgram(t *testing.T) {
	enterRoot(t)
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	blocks := regexp.MustCompile("(?s)```go\n(.*?package main\n.*?)```.*?It prints .*?`(.*?)`").FindSubmatch(readme)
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
		if out, err = cmd.Output(); err != nil {
			t.Fatalf("go %v: %v\n%s", args, err, &stderr)
		}
	}
	if got, want := strings.TrimSpace(string(out)), string(blocks[2]); !strings.HasSuffix(got, "\n"+want) {
		t.Errorf("the program prints %q, the README says %q", got, want)
	}
}

// TestDocsNameExistingFiles follows the relative links of all Markdown files, and the Go files that they name.
func TestDocsNameExistingFiles(t *testing.T) {
	enterRoot(t)
	var pages []string
	fileNames := map[string]bool{}
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && (d.Name() == ".git" || d.Name() == ".peers") { // .peers holds other projects
			return fs.SkipDir
		}
		if strings.HasSuffix(path, ".md") {
			pages = append(pages, path)
		}
		fileNames[filepath.Base(path)] = true
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	link, goFile := regexp.MustCompile(`\]\(([\w./-]+)(#[\w-]+)?\)`), regexp.MustCompile("`([a-z][\\w/]*\\.go)`")
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range link.FindAllStringSubmatch(string(text), -1) {
			if _, err := os.Stat(filepath.Join(filepath.Dir(page), m[1])); err != nil {
				t.Errorf("%s links to %s, which does not exist", page, m[1])
			}
		}
		for _, m := range goFile.FindAllStringSubmatch(string(text), -1) {
			if !fileNames[filepath.Base(m[1])] {
				t.Errorf("%s names %s, which does not exist", page, m[1])
			}
		}
	}
}
