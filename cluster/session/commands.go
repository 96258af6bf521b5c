package session

import (
	"cmp"
	"context"
	"io"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// MaxCommands is how many started commands a container keeps, whether they run or have ended.
const MaxCommands = 64

const defaultMaxOutput = 4 << 20

// Command is a program to run beside a container's own process, under the same limits and guards. All texts are UTF-8
// without NUL, and have at most 512 KiB together.
type Command struct {
	// Args are the program and its arguments. No shell reads them, and no variables are expanded. Required.
	Args []string `json:"args"`
	// Env adds to the container's variables, and replaces those with the same names.
	Env map[string]string `json:"env,omitempty"`
	// WorkDir is an absolute path in the container. The directory must exist. Default: the container's.
	WorkDir string `json:"workDir,omitempty"`
	// User is "user" or "user:group", each as a number or as a name from the container's /etc/passwd and /etc/group. A
	// container with Security.NonRoot refuses root. Another user than the container's gets its own HOME, unless Env
	// has one. Default: the container's user.
	User string `json:"user,omitempty"`
	// TTY runs the command in a terminal, whose whole output counts as standard output.
	TTY bool `json:"tty,omitempty"`
	// Size is the size that the terminal has when the program starts, and needs TTY. Default: 80 columns and 24 rows.
	Size workload.TerminalSize `json:"size,omitzero"`

	// OpenStdin keeps the input of a started command open for [Session.Send] and [Session.Attach]. A command with TTY
	// always has input. Run ignores OpenStdin. Default: the command reads the end of its input at once.
	OpenStdin bool `json:"openStdin,omitempty"`
	// MaxOutput is how many of the latest bytes of a started command's output the node keeps, from 4 KiB to 256 MiB.
	// Run ignores MaxOutput. Default 4 MiB.
	MaxOutput int64 `json:"maxOutput,omitempty"`
}

// Streams are the input and output of [Session.Run].
type Streams struct {
	// Stdin is read until it ends or the call returns; one call of Read may still be running then. Default: no input.
	Stdin io.Reader
	// Stdout and Stderr are written by one goroutine at a time, and not after the call has returned. Default: the
	// output is dropped.
	Stdout, Stderr io.Writer
	// Resize delivers the sizes of the command's terminal, and may be nil.
	Resize <-chan workload.TerminalSize
}

// AttachOptions say what [Session.Attach] reads and writes.
type AttachOptions struct {
	// Offset is how many bytes of output to skip, counting both streams together. Offset must not exceed
	// CommandStatus.Written. Default 0.
	Offset int64
	// NoWait returns after the output that exists, with a nil error if the command still runs. NoWait excludes Stdin.
	NoWait bool

	// Stdin, Stdout, Stderr and Resize are as in [Streams]. Stdin needs a command with OpenStdin or TTY. If the call
	// ends early, input that it has read may be lost; [Session.Send] says what has arrived.
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	Resize         <-chan workload.TerminalSize
	// CloseStdin ends the command's input when Stdin ends. A broken connection does not end the input. Default: the
	// input stays open for the next Attach. In a terminal, CloseStdin types Ctrl-D.
	CloseStdin bool
}

// CommandStatus is the state of a started command. The times are by the clock of the pod's node.
type CommandStatus struct {
	ID      string    `json:"id"`
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended,omitzero"` // zero while the command runs
	// PID is the number of the command's process within the container. PID is 0 if the runner does not know the number,
	// as for a command that has ended at once.
	PID int `json:"pid,omitempty"`
	// Code is the exit code of a command that has ended: 128 plus the signal if a signal ended the command.
	Code int `json:"code"`
	// Reason says why the command was killed, as state.ExitError.Reason does.
	Reason string `json:"reason,omitempty"`
	// Written is how many bytes of output the command has written, and Dropped is how many of the first are gone.
	Written int64 `json:"written"`
	Dropped int64 `json:"dropped"`
}

// Run runs a command, and returns when the command has ended. No output is dropped: a slow writer holds the command
// back. The end of ctx kills the command with all its descendants, and so does the end of the connection or of the
// node's program. If the command ends by itself, its descendants run on, and their further output is dropped.
//
// An error of a stream kills the command too, and Run returns that error.
//
// Errors: a *state.ExitError if the command has failed or could not be started; [ErrPaused].
func (s *Session) Run(ctx context.Context, c Command, streams Streams) error {
	args := argumentsOf("Run")
	args.checkCommand(c)
	if err := args.Err(); err != nil {
		return err
	}

	run := s.backend().Run
	if run == nil {
		return unsupported("Run")
	}

	streams.Stdout, streams.Stderr = orDiscard(streams.Stdout), orDiscard(streams.Stderr)
	return run(ctx, c, streams)
}

// Start starts a command that outlives the call, its connection, and a restart of the node's program. The command and
// its output go when the container's present run ends. No reader holds the command back. If the node's container
// supervisor dies, the command is killed and has the code 137.
//
// The id has 1 to 64 letters, digits, "-" and "_". If the container has an equal command with that id, running or
// ended, Start does nothing. So a caller that has lost the answer can repeat the call.
//
// Errors: fs.ErrExist if another command has the id; a *state.ExitError if the command could not be started, which
// leaves the id free; [ErrLimit] until a command is removed; [ErrPaused].
func (s *Session) Start(ctx context.Context, id string, c Command) error {
	args := argumentsOf("Start")
	args.checkID(id)
	args.checkCommand(c)
	if err := args.Err(); err != nil {
		return err
	}

	start := s.backend().Start
	if start == nil {
		return unsupported("Start")
	}

	c.MaxOutput = cmp.Or(c.MaxOutput, defaultMaxOutput)
	return start(ctx, id, c)
}

// Attach copies the output of a started command until the command has ended, and returns nil if the command has exited
// with 0. The end of ctx leaves the command running. Several callers may be attached at once.
//
// next is the Offset at which another call goes on, also after an error. Attach never skips output silently: with
// [ErrDropped], next is the oldest byte that is left.
//
// Errors: a *state.ExitError if the command has failed; [ErrNoCommand]; [ErrDropped].
func (s *Session) Attach(ctx context.Context, id string, opts AttachOptions) (next int64, err error) {
	args := argumentsOf("Attach")
	args.checkID(id)
	args.checkAttach(opts)
	if err := args.Err(); err != nil {
		return opts.Offset, err
	}

	attach := s.backend().Attach
	if attach == nil {
		return opts.Offset, unsupported("Attach")
	}

	opts.Stdout, opts.Stderr = orDiscard(opts.Stdout), orDiscard(opts.Stderr)
	return attach(ctx, id, opts)
}

// Signal sends a signal to the process group of a started command. The signal has Linux's number, from 1 to 64: 2
// interrupts, 15 asks to stop, and 9 kills.
//
// Signal 9 ends all descendants of the command, also after the command has ended, and returns when they are gone. Other
// signals do nothing to a command that has ended.
//
// Errors: [ErrNoCommand]; [ErrPaused].
func (s *Session) Signal(ctx context.Context, id string, signal int) error {
	args := argumentsOf("Signal")
	args.checkID(id)
	if signal < 1 || signal > maxSignal {
		args.Addf("signal", "is %d; must be from 1 to %d", signal, maxSignal)
	}
	if err := args.Err(); err != nil {
		return err
	}

	send := s.backend().Signal
	if send == nil {
		return unsupported("Signal")
	}

	return send(ctx, id, signal)
}

// Remove deletes the output of a started command, and frees its id. If the command runs, or has failed after a call of
// [Session.Signal], Remove first kills the command and all its descendants. Those of any other command run on. Removing
// a missing command is not an error.
//
// Errors: [ErrPaused].
func (s *Session) Remove(ctx context.Context, id string) error {
	args := argumentsOf("Remove")
	args.checkID(id)
	if err := args.Err(); err != nil {
		return err
	}

	remove := s.backend().Remove
	if remove == nil {
		return unsupported("Remove")
	}

	return remove(ctx, id)
}

// Commands returns the started commands of the container's present run, sorted by ID.
func (s *Session) Commands(ctx context.Context) ([]CommandStatus, error) {
	list := s.backend().Commands
	if list == nil {
		return nil, unsupported("Commands")
	}

	return list(ctx)
}

// Describe returns what [Session.Start] was given for a command, with the default of MaxOutput. Env may have secrets.
//
// Errors: [ErrNoCommand].
func (s *Session) Describe(ctx context.Context, id string) (Command, error) {
	args := argumentsOf("Describe")
	args.checkID(id)
	if err := args.Err(); err != nil {
		return Command{}, err
	}

	describe := s.backend().Describe
	if describe == nil {
		return Command{}, unsupported("Describe")
	}

	return describe(ctx, id)
}

func orDiscard(w io.Writer) io.Writer {
	if w == nil {
		return io.Discard
	}
	return w
}
