package runnertest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/filecopy"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Program is a program in a container of [Containers]. Any signal ends ctx, and so does the container's end. The
// program must then return, since nothing can kill a goroutine. While its pod is paused, a program is held at its next
// output or access to a file, and at its end.
//
// The exit code is 0 for nil, 128 plus the signal for ctx's error, and the code of an error with a method ExitCode()
// int, such as *state.ExitError. Any other error is printed to Stderr, and the code is 1.
type Program func(ctx context.Context, p *Process) error

// Process is what a [Program] knows of itself. Only [Containers] makes a Process, whose methods are safe for concurrent
// use.
type Process struct {
	// Pod is the pod's row as it was when the container started. Do not modify what it points to.
	Pod     workload.Pod
	Args    []string // the program's name and its arguments
	Env     map[string]string
	WorkDir string // absolute
	User    string // session.Command.User, as it was given

	Stdin          io.Reader
	Stdout, Stderr io.Writer

	container *container
}

// ReadFile returns the content of a file of the container. A relative name begins at WorkDir. The errors are those of
// session.Session.ReadFile.
func (p *Process) ReadFile(ctx context.Context, name string) ([]byte, error) {
	p.container.awaitResume(ctx)

	var content bytes.Buffer
	opts := session.ReadOptions{MaxBytes: math.MaxInt64}
	err := filecopy.ReadFile(ctx, p.container.tree(), p.absolute(name), &content, opts)
	return content.Bytes(), err
}

// WriteFile creates or replaces a file of the container, as session.Session.WriteFile does. A relative name begins at
// WorkDir.
func (p *Process) WriteFile(ctx context.Context, name string, content []byte) error {
	p.container.awaitResume(ctx)

	opts := session.WriteOptions{MaxBytes: math.MaxInt64}
	return filecopy.WriteFile(ctx, p.container.tree(), p.absolute(name), bytes.NewReader(content), opts)
}

// Listen listens on one of the pod's TCP ports, as runner.Running.Listen does. The listener belongs to the node, so the
// container then ends with its node.
func (p *Process) Listen(port string) (net.Listener, error) { return p.container.listen(port) }

func (p *Process) absolute(name string) string {
	if path.IsAbs(name) {
		return name
	}
	return path.Join(p.WorkDir, name)
}

// findProgram returns nil if there is none. "/bin/echo" finds "echo".
func (cs *Containers) findProgram(name string) Program {
	base := path.Base(name)
	for _, program := range []Program{cs.Programs[name], cs.Programs[base], builtinPrograms[base]} {
		if program != nil {
			return program
		}
	}
	return nil
}

var builtinPrograms = map[string]Program{
	"cat":   runCat,
	"echo":  func(_ context.Context, p *Process) error { return p.printLine(strings.Join(p.Args[1:], " ")) },
	"env":   runEnv,
	"false": func(context.Context, *Process) error { return exitCode(1) },
	"pwd":   func(_ context.Context, p *Process) error { return p.printLine(p.WorkDir) },
	"sleep": runSleep,
	"true":  func(context.Context, *Process) error { return nil },
}

func (p *Process) printLine(line string) error {
	_, err := fmt.Fprintln(p.Stdout, line)
	return err
}

func runCat(ctx context.Context, p *Process) error {
	if len(p.Args) == 1 {
		_, err := io.Copy(p.Stdout, p.Stdin)
		return err
	}

	for _, name := range p.Args[1:] {
		content, err := p.ReadFile(ctx, name)
		if err != nil {
			return err
		}
		if _, err := p.Stdout.Write(content); err != nil {
			return err
		}
	}

	return nil
}

func runEnv(_ context.Context, p *Process) error {
	for _, name := range slices.Sorted(maps.Keys(p.Env)) {
		if err := p.printLine(name + "=" + p.Env[name]); err != nil {
			return err
		}
	}
	return nil
}

func runSleep(ctx context.Context, p *Process) error {
	seconds := strings.Join(p.Args[1:], " ")
	if seconds == "infinity" {
		<-ctx.Done()
		return ctx.Err()
	}

	d, err := time.ParseDuration(seconds + "s")
	if err != nil || strings.Trim(seconds, "0123456789.") != "" {
		return fmt.Errorf(`%.40q must be a number of seconds, or "infinity"`, seconds)
	}

	retry.Sleep(ctx, d)
	return ctx.Err()
}
