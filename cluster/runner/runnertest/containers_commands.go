package runnertest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/session"
)

// startedCommand is a command with an ID.
type startedCommand struct {
	*task
	given     session.Command
	encoded   string // given, for comparing
	startTime time.Time
	input     *inputPipe
	output    *keptOutput
}

func (c *container) startCommand(_ context.Context, id string, command session.Command) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	encoded, _ := json.Marshal(command) // plain fields
	switch earlier := c.commands[id]; {
	case earlier != nil && earlier.encoded == string(encoded):
		return nil
	case earlier != nil:
		return fmt.Errorf("runnertest: another command has the ID %s: %w", id, fs.ErrExist)
	case len(c.commands) >= session.MaxCommands:
		return fmt.Errorf("%w: the container has %d commands", session.ErrLimit, session.MaxCommands)
	}

	s := &startedCommand{
		given:     command,
		encoded:   string(encoded),
		startTime: time.Now(),
		input:     newInputPipe(),
		output:    newKeptOutput(command.MaxOutput),
	}
	streams := session.Streams{Stdin: s.input, Stdout: s.output.writer(false), Stderr: s.output.writer(true)}
	if !command.OpenStdin && !command.TTY {
		s.input.close()
	}

	var err error
	s.task, err = c.startTaskLocked(command, streams)
	if err != nil {
		return err
	}

	c.tasks.Go(func() {
		<-s.ended
		s.input.close()
	})

	c.commands[id] = s
	return nil
}

func (c *container) findCommand(id string) (*startedCommand, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.commands[id] == nil {
		return nil, fmt.Errorf("%w: %s", session.ErrNoCommand, id)
	}
	return c.commands[id], nil
}

func (c *container) describeCommand(_ context.Context, id string) (session.Command, error) {
	s, err := c.findCommand(id)
	if err != nil {
		return session.Command{}, err
	}
	return s.given, nil
}

func (c *container) attachCommand(ctx context.Context, id string, opts session.AttachOptions) (int64, error) {
	s, err := c.findCommand(id)
	if err != nil {
		return opts.Offset, err
	}
	if err := s.checkAttach(opts); err != nil {
		return opts.Offset, err
	}

	if opts.Stdin != nil {
		go s.passInput(ctx, opts.Stdin, opts.CloseStdin) // it ends with the next Read
	}

	for next := opts.Offset; ; {
		// Both come first, so that no output slips between the copy and the wait.
		hadEnded, grown := s.hasEnded(), s.output.nextGrowth()

		next, err = s.output.copyFrom(next, opts.Stdout, opts.Stderr)
		switch {
		case err != nil:
			return next, err
		case hadEnded:
			return next, s.result()
		case opts.NoWait:
			return next, nil
		}

		select {
		case <-grown:
		case <-s.ended:
		case <-ctx.Done():
			return next, ctx.Err()
		}
	}
}

func (s *startedCommand) checkAttach(opts session.AttachOptions) error {
	const object = "Session.Attach"

	if _, written := s.output.bounds(); opts.Offset > written {
		reason := fmt.Sprintf("is %d; the command has written %d bytes", opts.Offset, written)
		return &clusterparts.FieldError{Object: object, Path: "Offset", Reason: reason}
	}
	if opts.Stdin != nil && !s.given.OpenStdin && !s.given.TTY {
		return &clusterparts.FieldError{Object: object, Path: "Stdin", Reason: "needs a command with OpenStdin or TTY"}
	}

	return nil
}

func (s *startedCommand) passInput(ctx context.Context, from io.Reader, thenClose bool) {
	write := func(data []byte) (int, error) { return s.input.write(ctx, data, math.MaxInt64) }
	_, err := io.Copy(writerFunc(write), from)
	if err == nil && thenClose {
		s.input.close()
	}
}

func (c *container) signalCommand(_ context.Context, id string, signal int) error {
	s, err := c.findCommand(id)
	if err != nil {
		return err
	}

	s.signal(signalError(signal))
	return nil
}

func (c *container) removeCommand(_ context.Context, id string) error {
	c.mu.Lock()
	s := c.commands[id]
	delete(c.commands, id)
	c.mu.Unlock()

	if s != nil {
		s.signal(signalKill)
		<-s.ended
	}

	return nil
}

func (c *container) listCommands(context.Context) (all []session.CommandStatus, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, id := range slices.Sorted(maps.Keys(c.commands)) {
		s := c.commands[id]
		status := session.CommandStatus{ID: id, Started: s.startTime}
		if s.hasEnded() {
			status.Ended, status.Code = s.endTime, s.code
		}

		status.Dropped, status.Written = s.output.bounds()
		all = append(all, status)
	}

	return all, nil
}
