package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
)

// userModule is the directory of a module outside the repository that builds against it.
type userModule string

func newUserModule(ctx context.Context) (userModule, error) {
	root, err := filepath.Abs("..")
	if err != nil {
		return "", err
	}

	dir, err := scratchDir()
	if err != nil {
		return "", err
	}

	m := userModule(dir)
	if err := m.runGo(ctx, "mod", "init", "example.com/user"); err != nil {
		return "", err
	}

	return m, m.runGo(ctx, "work", "init", ".", root)
}

func (m userModule) runGo(ctx context.Context, args ...string) error {
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = string(m)
	cmd.Env = append(cmd.Environ(), "GOWORK=")

	text, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("go %v: %w: %s", args, err, outputTail(text))
	}

	return nil
}

func (m userModule) binary() string { return filepath.Join(string(m), "program") }

// buildStripped compiles source, and links it without symbols.
func (m userModule) buildStripped(ctx context.Context, source string) error {
	if err := os.WriteFile(filepath.Join(string(m), "main.go"), []byte(source), 0o600); err != nil {
		return err
	}
	return m.runGo(ctx, "build", "-trimpath", "-ldflags", "-s -w", "-o", m.binary())
}

var programBlock = regexp.MustCompile("(?s)```go\n([^`]*package main\n.*?)```")

// readmeProgram returns the first whole program of the project's README.
func readmeProgram() (string, error) {
	readme, err := os.ReadFile(readmePath)
	if err != nil {
		return "", err
	}
	block := programBlock.FindSubmatch(readme)
	if block == nil {
		return "", errors.New("README.md has no program")
	}
	return string(block[1]), nil
}

func measureReadmeSize(ctx context.Context) (float64, error) {
	source, err := readmeProgram()
	if err != nil {
		return 0, err
	}

	m, err := newUserModule(ctx)
	if err != nil {
		return 0, err
	}

	if err := m.buildStripped(ctx, source); err != nil {
		return 0, err
	}

	return fileSizeMB(m.binary())
}
