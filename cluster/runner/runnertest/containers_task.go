package runnertest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/filecopy"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// signalError is the cause of a program's context: the number of a signal.
type signalError int

const (
	signalKill      signalError = 9
	signalTerminate signalError = 15
)

func (s signalError) Error() string { return fmt.Sprint("signal ", int(s)) }

// task is one call of a Program.
type task struct {
	name   string
	signal context.CancelCauseFunc
	ended  chan struct{}

	// These are set before ended is closed.
	code    int
	endTime time.Time
}

func (t *task) hasEnded() bool { return chans.IsClosed(t.ended) }

// result is for a task that has ended.
func (t *task) result() error {
	if t.code == 0 {
		return nil
	}
	return fmt.Errorf("%s: %w", t.name, exitCode(t.code))
}

func (c *container) startTask(command session.Command, streams session.Streams) (*task, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.startTaskLocked(command, streams)
}

func (c *container) startTaskLocked(command session.Command, streams session.Streams) (*task, error) {
	if err := c.checkActive(); err != nil {
		return nil, err
	}

	name := command.Args[0]
	program := c.all.findProgram(name)
	if program == nil {
		return nil, fmt.Errorf("runnertest: Containers.Programs has no %.80q: %w", name, exitCode(126))
	}

	p := c.describeProcess(command)
	if info, err := filecopy.Dir(c.root).Stat(p.WorkDir); err != nil || !info.IsDir() {
		return nil, fmt.Errorf("runnertest: there is no directory %.300q: %w", p.WorkDir, exitCode(126))
	}

	if command.TTY {
		streams.Stderr = streams.Stdout
	}

	ctx, signal := context.WithCancelCause(c.life)
	p.Stdin = readUntil(ctx, streams.Stdin)
	p.Stdout = c.pausable(ctx, streams.Stdout)
	p.Stderr = c.pausable(ctx, streams.Stderr)

	t := &task{name: name, signal: signal, ended: make(chan struct{})}
	c.tasks.Go(func() {
		defer close(t.ended)
		defer signal(nil)

		err := retry.CatchPanic(func() error { return program(ctx, p) })
		c.awaitResume(ctx)
		t.code, t.endTime = p.conclude(ctx, err), time.Now()
	})

	return t, nil
}

func (c *container) describeProcess(command session.Command) *Process {
	env := map[string]string{}
	for _, entry := range c.env.Entries() {
		name, value, _ := strings.Cut(entry, "=")
		env[name] = value
	}
	maps.Copy(env, command.Env)

	return &Process{
		Pod:       c.pod,
		Args:      command.Args,
		Env:       env,
		WorkDir:   path.Join("/", cmp.Or(command.WorkDir, c.pod.WorkDir)),
		User:      command.User,
		container: c,
	}
}

// conclude returns the exit code for a program's error.
func (p *Process) conclude(ctx context.Context, err error) int {
	signal, isSignalled := errors.AsType[signalError](context.Cause(ctx))
	var coded interface{ ExitCode() int }

	switch {
	case signal == signalKill, isSignalled && (errors.Is(err, ctx.Err()) || errors.Is(err, signal)):
		return 128 + int(signal)
	case err == nil:
		return 0
	case errors.As(err, &coded):
		return coded.ExitCode()
	}

	fmt.Fprintf(p.Stderr, "%s: %v\n", p.Args[0], err)
	return 1
}

// readUntil returns a reader whose Read ends with ctx.
func readUntil(ctx context.Context, from io.Reader) io.Reader {
	if from == nil {
		return strings.NewReader("")
	}

	r, w := io.Pipe()
	context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })
	go func() { // it ends with the next Read, which the contract leaves to the caller
		_, err := io.Copy(w, from)
		w.CloseWithError(err)
	}()

	return r
}

// pausable returns a writer that waits while the container is paused.
func (c *container) pausable(ctx context.Context, to io.Writer) io.Writer {
	if to == nil {
		to = io.Discard
	}

	return writerFunc(func(p []byte) (int, error) {
		c.awaitResume(ctx)
		return to.Write(p)
	})
}
