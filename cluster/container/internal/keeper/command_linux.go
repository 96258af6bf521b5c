package keeper

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/podpipe"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/chans"
	"golang.org/x/sys/unix"
)

// The files of a started command are in the run's directory, with its ID between commandPrefix and a suffix.
const (
	commandPrefix = "command-"
	recordSuffix  = ".json" // a CommandState, written before the start and after the end
	outputSuffix  = ".out"  // a ring

	// GivenSuffix is that of a file which only the client reads. Before the start, it follows the description's name.
	GivenSuffix = ".given"
)

// Command describes a command that outlives the call that starts it.
type Command struct {
	ID        string `json:"id"`
	Digest    string `json:"digest,omitempty"` // the same for equal commands
	TTY       bool   `json:"tty,omitempty"`
	OpenStdin bool   `json:"openStdin,omitempty"`
	MaxOutput int64  `json:"maxOutput,omitempty"` // bytes

	Size workload.TerminalSize `json:"size,omitzero"`  // as in the description of the process
	Mark Mark                  `json:"mark,omitempty"` // the keeper chooses it
}

// CommandState is what has become of a Command.
type CommandState struct {
	Command
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended,omitzero"` // then Exit is set, and no output follows
	Exit    Exit      `json:"exit,omitzero"`
	Written int64     `json:"written,omitempty"`
	Dropped int64     `json:"dropped,omitempty"`

	PID          int  `json:"pid,omitempty"`          // within the container
	WasSignalled bool `json:"wasSignalled,omitempty"` // by a client, while it ran
}

// command is a started command, until it is removed.
type command struct {
	Command
	run *run

	begun     chan struct{} // then it is started, or no longer among the run's commands
	execution *execution    // once begun is closed; nil if an earlier keeper has started it
	sources   []*os.File    // of the execution's output; the index is the frameKind
	over      chan struct{} // it has ended, and nothing writes to its files

	mu      sync.Mutex // held across the ring's reads and writes, none of which waits for a follower
	state   CommandState
	output  ring
	input   *os.File // nil with a terminal, and once it has ended
	removed bool
	changed chan struct{} // closed at the next change; nil while nobody waits
}

func (r *run) newCommand(described Command) *command {
	return &command{
		Command: described,
		run:     r,
		begun:   make(chan struct{}),
		over:    make(chan struct{}),
		state:   CommandState{Command: described, Started: time.Now()},
	}
}

func (c *command) path(suffix string) string { return c.run.path(commandPrefix + c.ID + suffix) }

// start records the command before it can run, so that no keeper runs it a second time.
func (c *command) start(description string) (err error) {
	c.output, err = createRing(c.path(outputSuffix), c.MaxOutput)
	if err != nil {
		return fmt.Errorf("making the file for the command's output: %w", err)
	}

	// The command runs without this file too.
	_ = os.Rename(c.run.path(filepath.Base(description)+GivenSuffix), c.path(GivenSuffix))

	c.run.server.reach("command planned")
	if err := writeJSON(c.path(recordSuffix), c.state); err != nil {
		return fmt.Errorf("recording the command: %w", err)
	}

	c.run.server.reach("command recorded")
	ours, theirs := files{}, files{}
	defer ours.close()
	defer theirs.close()

	if !c.TTY {
		for name, end := range map[string]int{fileStdin: 1, fileStdout: 0, fileStderr: 0} {
			ours[name], theirs[name], err = Pipe(end)
			if err != nil {
				return fmt.Errorf("making the command's %s: %w", name, err)
			}
		}
	}

	c.execution, err = c.run.execute(description, c.Command, theirs)
	if err != nil {
		return err
	}

	c.state.PID = c.execution.readInnerPID()
	if c.OpenStdin {
		c.input = ours.take(fileStdin)
	}
	if c.TTY {
		c.sources = []*os.File{c.execution.terminal}
	} else {
		c.sources = []*os.File{ours.take(fileStdout), ours.take(fileStderr)}
	}

	go c.live()
	return nil
}

// pipeMode lets any user open a pipe as /dev/stdout. The pipes that programs make have 0o600.
const pipeMode = 0o666

// Pipe returns one end of a pipe for this process, by its index, and one that blocks for a command.
func Pipe(end int) (ours, theirs *os.File, err error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return nil, nil, os.NewSyscallError("pipe", err)
	}

	if err := errors.Join(unix.SetNonblock(fds[end], true), unix.Fchmod(fds[0], pipeMode)); err != nil {
		unix.Close(fds[0])
		unix.Close(fds[1])
		return nil, nil, err
	}

	return os.NewFile(uintptr(fds[end]), "pipe"), os.NewFile(uintptr(fds[1-end]), "pipe"), nil
}

// live keeps the output until the command ends.
func (c *command) live() {
	s := c.run.server

	var copying sync.WaitGroup
	for i, source := range c.sources {
		copying.Go(func() { podpipe.CopyLocking(commandWriter{c, frameKind(i)}, source, s.output.RLocker()) })
	}

	exit := c.execution.awaitExit()
	s.busy.RLock()
	defer s.busy.RUnlock()
	defer close(c.over)

	ended := time.Now()
	c.closeInput()
	c.execution.awaitQuiet(c.sources)
	podpipe.FinishNow(c.sources...)
	copying.Wait()

	c.run.server.reach("command ended")
	c.conclude(ended, exit)
	c.run.server.reach("command concluded")

	c.execution.removeFiles()
	for _, source := range c.sources {
		c.run.commands.drain.add(source)
	}
}

func (c *command) conclude(ended time.Time, exit Exit) {
	c.change(func() {
		c.state.Ended, c.state.Exit = ended, exit
		_ = writeJSON(c.path(recordSuffix), c.state) // on a full disk only this keeper knows it
	})
}

type commandWriter struct {
	command *command
	kind    frameKind
}

func (w commandWriter) Write(p []byte) (int, error) {
	w.command.change(func() { w.command.output.write(w.kind, p) })
	w.command.run.trimOutput()
	return len(p), nil
}

// change calls f with the lock held, and wakes the followers.
func (c *command) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()

	f()
	if c.changed != nil {
		close(c.changed)
		c.changed = nil
	}
}

func (c *command) closeInput() {
	c.change(func() {
		c.input.Close()
		c.input = nil
	})
}

func (c *command) report() CommandState {
	c.mu.Lock()
	defer c.mu.Unlock()

	state := c.state
	state.Written, state.Dropped = c.output.Written, c.output.Dropped
	return state
}

func (c *command) signal(signal unix.Signal) error {
	if signal == unix.SIGKILL {
		return c.killUnlessPaused()
	}
	if chans.IsClosed(c.over) {
		return nil
	}

	c.change(func() { c.state.WasSignalled = true })
	return c.execution.signalGroup(signal)
}

// remove spares the descendants of a command that has ended by itself, such as a server.
func (c *command) remove() error {
	if state := c.report(); state.Ended.IsZero() || state.WasSignalled && state.Exit.Code != 0 {
		if err := c.killUnlessPaused(); err != nil {
			return err
		}
	}

	<-c.over
	c.run.server.reach("command killed")
	c.discard()
	return nil
}

// killUnlessPaused waits for the end of holds, since with cgroup v1 a frozen process cannot end. It cannot keep the
// freezer's lock, because the kill may need a hold of its own.
func (c *command) killUnlessPaused() error {
	awaitThaw := func() error { return c.run.whileThawed(func() error { return nil }) }
	if err := awaitThaw(); err != nil {
		return err
	}
	if c.kill() == nil {
		return nil
	}

	if err := awaitThaw(); err != nil { // the run may have been frozen meanwhile
		return err
	}
	return c.kill()
}

// kill returns when the command is over and its descendants have ended, or names the process that stays.
func (c *command) kill() error {
	if chans.IsClosed(c.over) {
		return c.run.killMarked(c.Mark)
	}

	if err := c.execution.kill(); err != nil {
		return err
	}

	select {
	case <-c.execution.ended:
	case <-time.After(killPatience):
		return stuckError(c.execution.pid)
	}

	<-c.over
	return nil
}

// discard deletes the files of a command that does not run, and frees its ID.
func (c *command) discard() {
	c.change(func() {
		if c.removed { // the ID may be another command's by now
			return
		}

		// What stays goes with the run's directory. A full disk leaves the second file.
		_ = os.Remove(c.path(recordSuffix))
		_ = os.Remove(atomicfile.DraftOf(c.path(recordSuffix)))
		c.run.server.reach("command removed")
		_ = os.Remove(c.path(outputSuffix))
		_ = os.Remove(c.path(GivenSuffix))

		c.removed = true
		c.run.commands.forget(c.ID)
	})
}
