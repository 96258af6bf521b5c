package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"time"
)

// The least that a program can do with each package. Package loop has few dependencies and no generic types to speak
// of, so its program shows what any build costs.
const (
	clusterProgram = `package main

import "github.com/clusterparts/clusterparts/cluster"

func main() { cluster.Open(cluster.Config{}) }
`
	loopProgram = `package main

import (
	"context"

	"github.com/clusterparts/clusterparts/scheduler/loop"
)

func main() { loop.Run(context.Background(), loop.Config{}) }
`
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
	if _, err := m.runGo(ctx, "mod", "init", "example.com/user"); err != nil {
		return "", err
	}

	_, err = m.runGo(ctx, "work", "init", ".", root)
	return m, err
}

// runGo returns the CPU time of the go command and of the tools that it ran.
func (m userModule) runGo(ctx context.Context, args ...string) (time.Duration, error) {
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = string(m)
	cmd.Env = append(cmd.Environ(), "GOWORK=")
	if text, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("go %v: %w: %s", args, err, outputTail(text))
	}
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), nil
}

func (m userModule) binary() string { return filepath.Join(string(m), "program") }

// build compiles and links source, and returns the CPU time.
func (m userModule) build(ctx context.Context, source string, flags ...string) (time.Duration, error) {
	if err := os.WriteFile(filepath.Join(string(m), "main.go"), []byte(source), 0o600); err != nil {
		return 0, err
	}
	return m.runGo(ctx, append([]string{"build", "-trimpath", "-o", m.binary()}, flags...)...)
}

// measureRebuild returns the seconds of CPU that go build takes after an edit of source, with all imports in the build
// cache.
func measureRebuild(source string) measureFunc {
	var m userModule
	return func(ctx context.Context) (_ float64, err error) {
		if m == "" {
			m, err = newUserModule(ctx)
			if err != nil {
				return 0, err
			}
			if _, err := m.build(ctx, source); err != nil {
				return 0, err
			}
		}

		// The build cache outlives this run, and must not know the edit. A comment would leave nothing to link.
		cpu, err := m.build(ctx, source+fmt.Sprintf("\nfunc init() { println(%q) }\n", rand.Text()))
		return cpu.Seconds(), err
	}
}

var programBlock = regexp.MustCompile("(?s)```go\n([^`]*package main\n.*?)```")

// readmeProgram returns the first whole program of the project's README.
func readmeProgram() (string, error) {
	readme, err := os.ReadFile(readmePath(docsDir))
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

	if _, err := m.build(ctx, source, "-ldflags", "-s -w"); err != nil {
		return 0, err
	}

	return fileSizeMB(m.binary())
}
