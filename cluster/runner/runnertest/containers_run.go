package runnertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/filecopy"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// container is one run of a pretended container.
type container struct {
	all  *Containers
	pod  workload.Pod
	env  runner.Environment
	root *os.Root
	main *task

	life    context.Context // of all its programs
	killAll context.CancelCauseFunc
	tasks   sync.WaitGroup

	wasStopped   atomic.Bool
	endsWithNode atomic.Bool

	mu       sync.Mutex
	node     *runner.Running // nil while the node is away
	unlogged bytes.Buffer    // the output of that time
	resumed  chan struct{}   // nil unless the container is paused
	commands map[string]*startedCommand
}

func (cs *Containers) startContainer(ctx context.Context, r runner.Running) (*container, error) {
	env, err := r.Environ(nil)
	if err != nil {
		return nil, err
	}

	args := []string{"sleep", "infinity"}
	if len(r.Command) > 0 {
		args, err = env.Expand(slices.Concat(r.Command, r.Args))
		if err != nil {
			return nil, err
		}
	}

	root, err := cs.makeRoot(ctx, r)
	if err != nil {
		return nil, err
	}

	c := &container{all: cs, pod: r.Pod, env: env, root: root, node: &r, commands: map[string]*startedCommand{}}
	c.life, c.killAll = context.WithCancelCause(context.Background())
	c.endsWithNode.Store(r.AtMostOne)

	log := writerFunc(c.writeLog)
	output := session.Streams{Stdout: log, Stderr: log}
	if r.Idle {
		c.main = c.startIdling()
		if len(r.Command) > 0 {
			_, err = c.startTask(session.Command{Args: args}, output)
		}
		if err != nil {
			fmt.Fprintln(log, err)
		}
		return c, nil
	}

	c.main, err = c.startTask(session.Command{Args: args}, output)
	if err != nil {
		c.release()
		return nil, &runner.PodError{Reason: "StartError", Err: err}
	}

	return c, nil
}

// startIdling returns the first process of a pod with Idle, which only the container's end kills.
func (c *container) startIdling() *task {
	t := &task{name: "init", signal: func(error) {}, ended: make(chan struct{}), code: 128 + int(signalKill)}
	c.tasks.Go(func() {
		<-c.life.Done()
		close(t.ended)
	})

	return t
}

// supervise returns when the container has ended, or runs on without its node.
func (c *container) supervise(ctx context.Context, r runner.Running) error {
	c.setNode(&r)
	defer c.setNode(nil)

	r.SessionWith(c.sessionBackend())
	r.PauseWith(func(_ context.Context, paused bool) error {
		c.setPaused(paused)
		return nil
	})
	r.Agent.Started(c.exec)

	select {
	case <-c.main.ended:
	case <-ctx.Done():
	}

	switch {
	case c.main.hasEnded():
	case errors.Is(context.Cause(ctx), runner.ErrNodeClosed) && !c.endsWithNode.Load():
		return runner.ErrDetached
	default:
		c.wasStopped.Store(true)
	}

	c.main.signal(signalTerminate)
	c.release()
	return c.main.result()
}

// release returns when all programs have.
func (c *container) release() {
	c.mu.Lock()
	c.killAll(signalKill)
	clear(c.commands)
	c.mu.Unlock()

	c.tasks.Wait()
	c.root.Close()
}

func (c *container) setNode(r *runner.Running) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.node = r
	if r != nil {
		_, _ = c.unlogged.WriteTo(r.Log) // as in a container, a log that fails costs only output
	}
}

func (c *container) writeLog(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.node == nil {
		return c.unlogged.Write(p)
	}
	return c.node.Log.Write(p)
}

func (c *container) listen(port string) (net.Listener, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.node == nil {
		return nil, fmt.Errorf("runnertest: listening on port %q: %w", port, runner.ErrNodeClosed)
	}

	c.endsWithNode.Store(true)
	return c.node.Listen(port)
}

func (c *container) setPaused(paused bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch {
	case paused && c.resumed == nil:
		c.resumed = make(chan struct{})
	case !paused && c.resumed != nil:
		close(c.resumed)
		c.resumed = nil
	}
}

// awaitResume returns when the container is not paused, or ctx has ended.
func (c *container) awaitResume(ctx context.Context) {
	c.mu.Lock()
	resumed := c.resumed
	c.mu.Unlock()

	if resumed != nil {
		select {
		case <-resumed:
		case <-ctx.Done():
		}
	}
}

// checkActive needs c.mu.
func (c *container) checkActive() error {
	switch {
	case c.life.Err() != nil:
		return schema.ErrNotRunning
	case c.resumed != nil:
		return session.ErrPaused
	}
	return nil
}

// exec is a runner.ExecFunc.
func (c *container) exec(ctx context.Context, e runner.Exec) error {
	args, err := c.env.Expand(e.Command)
	if err != nil {
		return err
	}

	streams := session.Streams{Stdin: e.Stdin, Stdout: e.Stdout, Stderr: e.Stderr}
	return c.runCommand(ctx, session.Command{Args: args, TTY: e.TTY}, streams)
}

func (c *container) runCommand(ctx context.Context, command session.Command, streams session.Streams) error {
	t, err := c.startTask(command, streams)
	if err != nil {
		return err
	}

	stop := context.AfterFunc(ctx, func() { t.signal(signalKill) })
	<-t.ended
	if !stop() {
		return ctx.Err()
	}

	return t.result()
}

func (c *container) sessionBackend() session.Backend {
	backend := session.Backend{
		Run:      c.runCommand,
		Start:    c.startCommand,
		Attach:   c.attachCommand,
		Describe: c.describeCommand,
		Send:     c.sendInput,
		Resize:   c.resizeTerminal,
		Signal:   c.signalCommand,
		Remove:   c.removeCommand,
		Commands: c.listCommands,
		Snapshot: c.takeSnapshot,
	}

	filecopy.Offer(&backend, c.tree())
	return backend
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
