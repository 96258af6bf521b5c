package container

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/base/podpipe"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/opencontainers/runtime-spec/specs-go"
)

const (
	processPrefix = "exec-" // of the description of a command, in the run's directory
	terminalEOF   = "\x04"  // Ctrl-D
)

var errNotDescribed = errors.New("container: describing the command to the runtime")

var errNotRunning = fmt.Errorf("the container does not run: %w", state.ErrNotRunning)

// target is a running container, as the node's commands and measurements reach it.
type target struct {
	*linuxMachine
	session context.Context // ends when the runner stops following it
	ended   *endedRoot      // nil unless only its files are left
	pod     runner.Running
	ref     keeper.Ref
	baseEnv map[string]string
	group   cgroup.Path
	files   fileSetup
	saving  chan struct{} // full while a snapshot is made
	starts  chan struct{} // an element for each command of a session that is being started
}

func (t *target) measure() (u runner.Usage) {
	u.Memory, u.CPU = t.group.Usage()
	return u
}

// exec is a runner.ExecFunc.
func (t *target) exec(ctx context.Context, e runner.Exec) error {
	if t.session.Err() != nil {
		return errNotRunning
	}

	process, env, err := t.readProcess()
	if err != nil {
		return err
	}

	if len(e.Command) == 0 {
		return errors.New("container: the command is empty")
	}

	process.Args, err = env.Expand(e.Command)
	if err != nil {
		return err
	}

	var head podpipe.Head
	if e.Stdout == nil && e.Stderr == nil {
		e.Stdout, e.Stderr = &head, &head
	}

	exit, err := t.runProcess(ctx, process, e, keeper.ExecOptions{}, nil)
	switch {
	case err != nil && ctx.Err() != nil:
		return fmt.Errorf("%s: %w", e.Command[0], ctx.Err())
	case errors.Is(err, errNotDescribed):
		return err
	case err != nil:
		return &exitError{126, "", env.Hide(err.Error())}
	case exit.Code == 0:
		return nil
	}

	failure := t.explainExit(e.Command[0], exit)
	if output := head.Excerpt(func(text string) string { return env.Hide(text) }); output != "" {
		failure.text += ": " + output
	}

	return failure
}

// readProcess returns the container's own process, and the variables that it was started with. Those of the pod may be
// newer: the node's next program reads its Secrets again.
func (t *target) readProcess() (p specs.Process, env runner.Environment, err error) {
	var spec struct{ Process specs.Process }
	data, err := os.ReadFile(filepath.Join(t.dir.Run(t.ref), keeper.SpecFile))
	if err != nil {
		return p, env, errNotRunning
	}

	if err := json.Unmarshal(data, &spec); err != nil {
		return p, env, fmt.Errorf("container: reading the container's %s: %w", keeper.SpecFile, err)
	}

	started := t.pod
	started.Env, started.Sourced = nil, map[string]string{}
	for _, entry := range spec.Process.Env {
		name, value, _ := strings.Cut(entry, "=")
		if base, inBase := t.baseEnv[name]; !inBase || base != value {
			started.Sourced[name] = value
		}
	}

	env, err = started.Environ(t.baseEnv)
	return spec.Process, env, err
}

// runProcess runs p in the container, with the streams of e. It adds those to o. It calls started, unless that is nil,
// when the runtime has ended.
func (t *target) runProcess(
	ctx context.Context, p specs.Process, e runner.Exec, o keeper.ExecOptions, started func(),
) (keeper.Exit, error) {
	file, err := t.writeProcess(p, e.TTY)
	if err != nil {
		return keeper.Exit{}, err
	}
	defer os.Remove(file) //nolint:errcheck // it goes with the run's directory

	return t.connect(ctx, e, true, func(stdin, stdout, stderr *os.File, sources []*os.File) (*keeper.Call, error) {
		if started != nil {
			defer started()
		}

		o.Command.TTY, o.Stdin, o.Stdout, o.Stderr = e.TTY, stdin, stdout, stderr
		if !e.TTY {
			o.StdoutSource, o.StderrSource = sources[0], sources[1]
		}

		return t.keeper.Exec(ctx, t.ref, filepath.Base(file), o)
	})
}

// writeProcess describes a command to the runtime.
func (t *target) writeProcess(p specs.Process, tty bool) (path string, err error) {
	p.Terminal = tty
	if tty && !slices.ContainsFunc(p.Env, func(entry string) bool { return strings.HasPrefix(entry, "TERM=") }) {
		p.Env = append(p.Env, "TERM=xterm")
	}

	data, _ := json.Marshal(p) // it was JSON
	path = filepath.Join(t.dir.Run(t.ref), processPrefix+rand.Text()[:8]+".json")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		_ = os.Remove(path) // a full disk leaves a part
		return "", fmt.Errorf("%w: %w", errNotDescribed, err)
	}

	t.reach("command described")
	return path, nil
}

// removeProcessFiles removes the descriptions that a killed program of the node has left.
func (t *target) removeProcessFiles() {
	dir := t.dir.Run(t.ref)
	entries, _ := os.ReadDir(dir) // what stays goes with the directory
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), processPrefix) {
			_ = os.Remove(filepath.Join(dir, entry.Name()))
		}
	}
}

// attach is a runner.ExecFunc for the container's own process. Its end is the runner's to report.
func (t *target) attach(ctx context.Context, e runner.Exec) error {
	switch {
	case t.session.Err() != nil:
		return errNotRunning
	case e.Stdin != nil && !t.pod.Stdin:
		return errors.New("container: it takes no input, since its pod does not set Stdin")
	}

	_, err := t.connect(ctx, e, false, func(_, stdout, stderr *os.File, _ []*os.File) (*keeper.Call, error) {
		return t.keeper.Attach(ctx, t.ref, e.Stdin != nil, stdout, stderr)
	})

	return err
}

// connect copies the streams of e to and from the process of a call, until that or ctx ends. own says that the call
// starts the process. dial also gets the ends that connect reads.
func (t *target) connect(
	ctx context.Context, e runner.Exec, own bool,
	dial func(stdin, stdout, stderr *os.File, sources []*os.File) (*keeper.Call, error),
) (keeper.Exit, error) {
	var p plumbing
	defer p.close()

	var stdin, input, stdout, stderr *os.File
	switch {
	case !own:
		stdout = p.pipeTo(e.Stdout)
		stderr = p.pipeTo(e.Stderr)
	case !e.TTY:
		// A command gets a pipe for each stream, also for one that the caller leaves out. The runtime would otherwise
		// hand it the machine's null device, whose mode and owner it could change.
		input, stdin = p.pipe(1)
		stdout = p.pipeTo(cmp.Or(e.Stdout, io.Discard))
		stderr = p.pipeTo(cmp.Or(e.Stderr, io.Discard))
	}

	if p.err != nil {
		return keeper.Exit{}, fmt.Errorf("making the streams: %w", p.err)
	}
	if input != nil && e.Stdin == nil {
		input.Close() // so the command reads the end of its input at once
	}

	call, err := dial(stdin, stdout, stderr, p.sources)
	p.closeTheirs()
	if err != nil {
		return keeper.Exit{}, err
	}
	defer call.Close()
	defer p.drain()

	if own && call.IsTerminal {
		p.copyOut(cmp.Or(e.Stdout, io.Discard), call.Input)
	}

	if to := cmp.Or(input, call.Input); e.Stdin != nil && to != nil {
		go func() { // it ends with the next Read, which the contract leaves to the caller
			_, _ = io.Copy(struct{ io.Writer }{to}, e.Stdin)
			if !call.IsTerminal {
				to.Close() // without StdinOnce, others hold a container's own input open
			} else if own {
				_, _ = to.WriteString(terminalEOF)
			}
		}()
	}

	return t.awaitExit(ctx, call, &p, e.Resize)
}

func (t *target) awaitExit(
	ctx context.Context, call *keeper.Call, p *plumbing, sizes <-chan runner.TerminalSize,
) (keeper.Exit, error) {
	var cause error
	var patience <-chan time.Time
	for done, detached := ctx.Done(), t.session.Done(); ; {
		select {
		case event, alive := <-call.Events:
			if event.Exit != nil {
				p.isQuiet = event.IsQuiet
				return *event.Exit, cause
			} else if !alive {
				return keeper.Exit{}, cmp.Or(cause, keeper.ErrGone)
			}
			return keeper.Exit{}, cmp.Or(cause, errors.New(event.Error))
		case size, more := <-sizes:
			if !more {
				sizes = nil
			} else if call.IsTerminal {
				keeper.ResizeTerminal(call.Input, size)
			}
			continue
		case <-patience:
			return keeper.Exit{}, cmp.Or(cause, errNotRunning)
		case <-done:
			cause = context.Cause(ctx)
		case <-detached:
		}

		done, detached, patience = nil, nil, time.After(2*time.Second)
		call.Kill()
	}
}

// plumbing has the pipes to one process.
type plumbing struct {
	err                   error
	ours, theirs, sources []*os.File
	isQuiet               bool // the sources have the whole output
	copying               sync.WaitGroup
	writing               sync.Mutex // held across writes, since Stdout and Stderr may be one
}

// pipe returns one end for this process, by its index, and one that blocks for the other.
func (p *plumbing) pipe(end int) (ours, theirs *os.File) {
	ours, theirs, err := keeper.Pipe(end)
	if err != nil {
		p.err = err
		return nil, nil
	}

	p.ours, p.theirs = append(p.ours, ours), append(p.theirs, theirs)
	return ours, theirs
}

func (p *plumbing) pipeTo(w io.Writer) (theirs *os.File) {
	if w == nil {
		return nil
	}
	ours, theirs := p.pipe(0)
	if ours != nil {
		p.copyOut(w, ours)
	}
	return theirs
}

func (p *plumbing) copyOut(w io.Writer, source *os.File) {
	p.sources = append(p.sources, source)
	p.copying.Go(func() { podpipe.Copy(lockedWriter{&p.writing, w}, source) })
}

func (p *plumbing) closeTheirs() {
	for _, f := range p.theirs {
		f.Close()
	}
}

func (p *plumbing) drain() {
	if p.isQuiet {
		podpipe.FinishNow(p.sources...)
	} else {
		podpipe.Finish(p.sources...)
	}

	p.copying.Wait()
}

func (p *plumbing) close() {
	p.closeTheirs()
	p.drain()
	for _, f := range p.ours {
		f.Close()
	}
}

// lockedWriter drops what its writer refuses, so that the process neither blocks nor gets SIGPIPE.
type lockedWriter struct {
	mu *sync.Mutex
	w  io.Writer
}

func (w lockedWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	_, _ = w.w.Write(p)
	return len(p), nil
}
