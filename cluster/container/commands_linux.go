package container

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/base/podpipe"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/opencontainers/runtime-spec/specs-go"
)

// adoptionTries is how often a call is tried while a new keeper takes over its container, which comes to about 30 s.
const adoptionTries = 300

// maxStarts is how many commands of sessions one container starts at a time. The node pays for most of a start, and
// runc's threads count against the container's limits meanwhile.
const maxStarts = 4

// pidsOfAStart is about how many threads runc has in a container before the command runs.
const pidsOfAStart = 8

var defaultTerminalSize = runner.TerminalSize{Width: 80, Height: 24}

// awaitTurnToStart returns a function that ends the turn, and may be called again.
func (t *target) awaitTurnToStart(ctx context.Context) (endTurn func(), _ error) {
	if t.isPaused() {
		return nil, session.ErrPaused
	}

	select {
	case t.starts <- struct{}{}:
		return sync.OnceFunc(func() { <-t.starts }), nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// runCommand is session.Backend.Run. A keeper of any release can do it.
func (t *target) runCommand(ctx context.Context, c session.Command, streams session.Streams) error {
	endTurn, err := t.awaitTurnToStart(ctx)
	if err != nil {
		return err
	}
	defer endTurn()

	process, hide, err := t.describeCommand(c)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	e := runner.Exec{TTY: c.TTY, Resize: streams.Resize}
	e.Stdout = podpipe.CancellingWriter{To: streams.Stdout, Cancel: cancel}
	e.Stderr = podpipe.CancellingWriter{To: streams.Stderr, Cancel: cancel}
	if streams.Stdin != nil {
		e.Stdin = podpipe.CancellingReader{From: streams.Stdin, Cancel: cancel}
	}

	opts := keeper.ExecOptions{Command: keeper.Command{Size: firstSize(c)}, Descendants: true}

	var exit keeper.Exit
	err = t.acrossKeepers(ctx, func() (err error) {
		exit, err = t.runProcess(ctx, process, e, opts, endTurn)
		if errors.Is(err, keeper.ErrGone) { // it must not run twice
			exit, err = keeper.LostExit, nil
		}
		return err
	})

	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("%.256s: %w", hide(c.Args[0]), context.Cause(ctx))
	case err != nil:
		return t.explainFailedStart(err, hide)
	case exit == keeper.Exit{Code: keeper.LostExit.Code} && t.session.Err() != nil: // the node's program has killed it
		return errNotRunning
	}

	return t.commandResult(hide(c.Args[0]), exit)
}

// startCommand is session.Backend.Start.
func (t *target) startCommand(ctx context.Context, id string, c session.Command) error {
	endTurn, err := t.awaitTurnToStart(ctx)
	if err != nil {
		return err
	}
	defer endTurn()

	text, _ := json.Marshal(c) // plain fields
	digest := fmt.Sprintf("%x", sha256.Sum256(text))
	command := keeper.Command{ID: id, Digest: digest, TTY: c.TTY, OpenStdin: c.OpenStdin, MaxOutput: c.MaxOutput}
	command.Size = firstSize(c)

	// A repeated call succeeds even if the command has deleted its user since, or has filled the disk.
	unlessStarted := func(err error) error {
		if t.callForCommands(ctx, func() error { return t.keeper.StartCommand(ctx, t.ref, command, "") }) == nil {
			return nil
		}
		return err
	}

	process, hide, err := t.describeCommand(c)
	if err != nil {
		return unlessStarted(err)
	}

	err = t.callForCommands(ctx, func() error {
		file, err := t.writeProcess(process, c.TTY)
		if err == nil {
			defer os.Remove(file)                      //nolint:errcheck // it goes with the run's directory
			defer os.Remove(file + keeper.GivenSuffix) //nolint:errcheck // the keeper has usually taken it
			err = os.WriteFile(file+keeper.GivenSuffix, text, 0o600)
		}
		if err != nil {
			return unlessStarted(fmt.Errorf("%w: %w", keeper.ErrNotStarted, err))
		}

		return t.keeper.StartCommand(ctx, t.ref, command, filepath.Base(file))
	})
	if errors.Is(err, keeper.ErrNotStarted) {
		err = t.explainFailedStart(err, hide)
	}

	return nameCommand(id, err)
}

// firstSize is zero without a terminal.
func firstSize(c session.Command) runner.TerminalSize {
	if !c.TTY {
		return runner.TerminalSize{}
	}
	return cmp.Or(c.Size, defaultTerminalSize)
}

// recallCommand is session.Backend.Describe.
func (t *target) recallCommand(ctx context.Context, id string) (c session.Command, _ error) {
	text, readErr := t.dir.ReadGiven(t.ref, id)
	all, err := t.listCommands(ctx)
	switch {
	case err != nil:
		return c, err
	case !slices.ContainsFunc(all, func(s session.CommandStatus) bool { return s.ID == id }):
		err = session.ErrNoCommand
	case errors.Is(readErr, fs.ErrNotExist): // stored: v0.4.0
		err = fmt.Errorf("an earlier release has started it, and has kept no arguments: %w", raftstore.ErrVersion)
	case readErr != nil:
		err = fmt.Errorf("reading its arguments: %w", readErr)
	default:
		err = json.Unmarshal(text, &c)
	}

	return c, nameCommand(id, err)
}

// describeCommand returns the container's own process with the command's settings. hide takes the variables of both
// out of a text.
func (t *target) describeCommand(c session.Command) (p specs.Process, hide func(string) string, err error) {
	p, ownEnv, err := t.readProcess()
	if err != nil {
		return p, nil, err
	}

	if c.User != "" {
		if err := t.changeUser(&p, c.User); err != nil {
			return p, nil, err
		}
	}

	p.Args = c.Args
	p.Cwd = cmp.Or(c.WorkDir, p.Cwd)
	p.Env = withVariables(p.Env, c.Env)
	if size := firstSize(c); c.TTY {
		p.ConsoleSize = &specs.Box{Width: uint(size.Width), Height: uint(size.Height)}
	}

	added := t.pod
	added.Env, added.Sourced = nil, c.Env
	addedEnv, err := added.Environ(nil)
	return p, func(text string) string { return ownEnv.Hide(addedEnv.Hide(text)) }, err
}

func (t *target) changeUser(p *specs.Process, who string) error {
	root, err := t.openRoot()
	if err != nil && !errors.Is(err, errors.ErrUnsupported) { // a runtime with its own kernel shows no root
		return err
	}
	defer root.Close()

	user, home, err := t.resolveUser(root, who)
	if err != nil {
		return err
	}

	if user.UID != p.User.UID {
		p.Env = withVariables(p.Env, map[string]string{"HOME": cmp.Or(home, "/")})
	}
	if user.UID != 0 && p.Capabilities != nil { // Linux would drop them only after it has opened the program
		p.Capabilities = &specs.LinuxCapabilities{Bounding: p.Capabilities.Bounding}
	}

	p.User = user
	return nil
}

// withVariables adds or replaces entries of the form NAME=value.
func withVariables(entries []string, values map[string]string) []string {
	entries = slices.DeleteFunc(entries, func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		_, isReplaced := values[name]
		return isReplaced
	})

	for _, name := range slices.Sorted(maps.Keys(values)) {
		entries = append(entries, name+"="+values[name])
	}

	return entries
}

// explainFailedStart blames the command, unless the container has ended or was paused meanwhile.
func (t *target) explainFailedStart(err error, hide func(string) string) error {
	switch {
	case errors.Is(err, errNotRunning) || !t.dir.HasProcess(t.ref):
		return errNotRunning
	case errors.Is(err, session.ErrPaused):
		return session.ErrPaused
	case !t.group.HasPIDsLeft(pidsOfAStart): // runc then crashes, and gives no reason
		err = fmt.Errorf("the container is at or near its limit of processes: %w", err)
	}

	return &exitError{code: 126, text: hide(err.Error())}
}

func (t *target) commandResult(name string, exit keeper.Exit) error {
	if exit.Code == 0 {
		return nil
	}
	return t.explainExit(name, exit)
}

// explainExit has the reasons of state.ExitError.
func (t *target) explainExit(name string, exit keeper.Exit) *exitError {
	reason, text := "", describeCode(exit.Code)
	switch {
	case exit.Lost:
		reason, text = "SupervisorDied", "its result is lost, because the container supervisor has died"
	case exit.OOMKilled:
		reason, text = "OOMKilled", text+": it ran out of memory"
		if limit := t.group.MemoryLimit(); limit > 0 {
			text += fmt.Sprintf("; the container's limit is %d bytes", limit)
		}
	case exit.WithContainer:
		reason, text = "ContainerEnded", text+": its container has ended"
	case exit.Code == 2 && !t.group.HasPIDsLeft(pidsOfAStart): // runc can also crash after it has reported the start
		text += "; the container is at or near its limit of processes"
	}

	return &exitError{exit.Code, reason, fmt.Sprintf("%.256s: %s", name, text)}
}

// attachCommand is session.Backend.Attach.
func (t *target) attachCommand(ctx context.Context, id string, opts session.AttachOptions) (next int64, err error) {
	var exit keeper.Exit
	err = t.callForCommands(ctx, func() (err error) {
		opts.Offset, exit, err = t.followCommand(ctx, id, opts)
		return err
	})
	if err != nil {
		return opts.Offset, nameCommand(id, err)
	}

	return opts.Offset, t.commandResult("command "+id, exit)
}

// followCommand is an attachment through one keeper. exit is zero for a command that runs.
func (t *target) followCommand(
	ctx context.Context, id string, opts session.AttachOptions,
) (next int64, exit keeper.Exit, err error) {
	ctx, cancel := t.untilClose(ctx)
	defer cancel()

	follow := keeper.Follow{Offset: opts.Offset, NoWait: opts.NoWait, Writes: opts.Stdin != nil}
	f, err := t.keeper.FollowCommand(ctx, t.ref, id, follow)
	if err != nil {
		return opts.Offset, exit, err
	}
	defer f.Close()

	if err := checkAttachment(opts, f.State); err != nil {
		return opts.Offset, exit, err
	}

	if f.Input != nil && f.State.TTY {
		go keepResizing(ctx, f.Input, opts.Resize)
	}
	if f.Input != nil && opts.Stdin != nil {
		go feedCommand(ctx, f, f.State.TTY, opts) // it ends with the next Read, which the contract leaves to the caller
	}

	count, err := f.Copy(ctx, opts.Stdout, opts.Stderr)
	if errors.Is(err, session.ErrDropped) {
		return f.State.Dropped, exit, err
	}

	return opts.Offset + count, f.State.Exit, err
}

func checkAttachment(opts session.AttachOptions, state keeper.CommandState) error {
	refuse := func(field, reason string) error {
		return &clusterparts.FieldError{Object: "Session.Attach", Path: field, Reason: reason}
	}

	switch {
	case opts.Offset > state.Written:
		return refuse("Offset", fmt.Sprintf("is %d; the command has written %d bytes", opts.Offset, state.Written))
	case opts.Stdin != nil && !state.OpenStdin && !state.TTY:
		return refuse("Stdin", "needs a command with OpenStdin or TTY")
	}

	return nil
}

func feedCommand(ctx context.Context, f *keeper.Follower, tty bool, opts session.AttachOptions) {
	_, err := io.Copy(struct{ io.Writer }{f.Input}, opts.Stdin)
	if err != nil || ctx.Err() != nil || !opts.CloseStdin {
		return
	}

	if tty {
		_, _ = f.Input.WriteString(terminalEOF) // the command may have ended
	} else {
		f.CloseInput()
	}
}

func keepResizing(ctx context.Context, terminal *os.File, sizes <-chan runner.TerminalSize) {
	for {
		select {
		case size, more := <-sizes:
			if !more {
				return
			}
			keeper.ResizeTerminal(terminal, size)
		case <-ctx.Done():
			return
		}
	}
}

// signalCommand is session.Backend.Signal.
func (t *target) signalCommand(ctx context.Context, id string, signal int) error {
	if t.isPaused() {
		return session.ErrPaused
	}

	err := t.callForCommands(ctx, func() error { return t.keeper.SignalCommand(ctx, t.ref, id, signal) })
	return nameCommand(id, err)
}

// removeCommand is session.Backend.Remove.
func (t *target) removeCommand(ctx context.Context, id string) error {
	if t.isPaused() {
		return session.ErrPaused
	}

	err := t.callForCommands(ctx, func() error { return t.keeper.RemoveCommand(ctx, t.ref, id) })
	if errors.Is(err, session.ErrNoCommand) {
		return nil
	}

	return nameCommand(id, err)
}

// listCommands is session.Backend.Commands.
func (t *target) listCommands(ctx context.Context) (list []session.CommandStatus, err error) {
	var states []keeper.CommandState
	err = t.callForCommands(ctx, func() (err error) {
		states, err = t.keeper.ListCommands(ctx, t.ref)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("listing the container's commands: %w", err)
	}

	for _, s := range states {
		list = append(list, session.CommandStatus{
			ID:      s.ID,
			Started: s.Started,
			Ended:   s.Ended,
			Code:    s.Exit.Code,
			Reason:  t.explainExit(s.ID, s.Exit).reason,
			PID:     s.PID,
			Written: s.Written,
			Dropped: s.Dropped,
		})
	}

	return list, nil
}

func nameCommand(id string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("command %s: %w", id, err)
}

// callForCommands is acrossKeepers for a call that needs keeper.FeatureCommands.
func (t *target) callForCommands(ctx context.Context, call func() error) error {
	return t.acrossKeepers(ctx, func() error {
		if err := t.checkKeeper(); err != nil {
			return err
		}
		return call()
	})
}

// acrossKeepers repeats a call if the keeper dies, until the next keeper has taken over the container.
func (t *target) acrossKeepers(ctx context.Context, call func() error) error {
	pause := retry.Backoff{First: 5 * time.Millisecond, Max: 100 * time.Millisecond}
	for range adoptionTries {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if t.session.Err() != nil {
			break
		}

		err := call()
		if !errors.Is(err, keeper.ErrGone) && !errors.Is(err, keeper.ErrNotRunning) {
			return err
		}

		retry.Sleep(ctx, pause.Next())
	}

	return errNotRunning
}
