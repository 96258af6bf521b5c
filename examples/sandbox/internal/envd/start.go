package envd

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"maps"
	"net/http"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

const (
	// commandPrefix tells this package's commands from those whose output a client of /v1 may still want.
	commandPrefix = "e2b-"
	// linger lets the other readers of a command finish before the command's output is removed.
	linger = time.Second
	// tendInterval is how often a command without its first reader is looked at.
	tendInterval = 10 * time.Second
)

type processConfig struct {
	Program string            `json:"cmd"`
	Args    []string          `json:"args,omitempty"`
	Env     map[string]string `json:"envs,omitempty"`
	WorkDir string            `json:"cwd,omitempty"`
}

type startRequest struct {
	Process  processConfig `json:"process"`
	Terminal *terminal     `json:"pty"`
	Stdin    *bool         `json:"stdin"` // default: open
}

func startProcess(ctx context.Context, s *stream, request *startRequest) error {
	command, err := s.buildCommand(ctx, request)
	if err != nil {
		return err
	}

	id := commandPrefix + rand.Text()
	if err := s.runCommand(ctx, id, command); err != nil {
		// The command may run on, even if the answer to its start is lost.
		deadline, _ := ctx.Deadline()
		go s.tendCommand(id, deadline)
		return err
	}

	go s.removeSoon(id)
	return nil
}

// runCommand returns nil once the client has the command's end.
func (s *stream) runCommand(ctx context.Context, id string, command session.Command) error {
	if err := s.rideOut(ctx, func() error { return s.startInTurn(ctx, id, command) }); err != nil {
		return err
	}

	status, err := s.findCommand(ctx, id)
	if err != nil {
		return err
	}

	return s.followCommand(ctx, status, 0, command.TTY)
}

func (c *call) buildCommand(ctx context.Context, request *startRequest) (session.Command, error) {
	u, err := c.findCaller(ctx)
	if err != nil {
		return session.Command{}, err
	}

	program, err := c.findProgram(ctx, request.Process.Program)
	if err != nil {
		return session.Command{}, err
	}

	env := map[string]string{"HOME": u.home, "USER": u.name, "LOGNAME": u.name}
	maps.Copy(env, c.Env)
	maps.Copy(env, request.Process.Env)

	command := session.Command{
		Args:      append([]string{program}, request.Process.Args...),
		Env:       env,
		WorkDir:   u.resolve(request.Process.WorkDir),
		User:      u.id,
		OpenStdin: request.Stdin == nil || *request.Stdin,
		// The more is kept, the further a reader may fall behind. But the output counts against the sandbox's disk.
		MaxOutput: min(max(c.Disk/16, 4<<10), 256<<20),
	}
	if request.Terminal != nil {
		command.TTY = true
		command.Size = request.Terminal.size()
	}

	return command, nil
}

// findProgram returns sh in place of a missing bash, which clients name for every command.
func (t target) findProgram(ctx context.Context, program string) (string, error) {
	if program != "/bin/bash" {
		return program, nil
	}

	for _, shell := range []string{program, "/usr/bin/bash", "/usr/local/bin/bash", "/bin/sh"} {
		err := t.rideOut(ctx, func() error {
			_, err := t.statEntry(ctx, shell)
			return err
		})
		if !errors.Is(err, fs.ErrNotExist) {
			return shell, err
		}
	}

	return "", errorf(http.StatusBadRequest, "the sandbox has neither bash nor /bin/sh, so it cannot run a command line")
}

// startInTurn waits if the sandbox has as many commands as it can keep.
func (t target) startInTurn(ctx context.Context, id string, command session.Command) error {
	deadline := time.Now().Add(patience)
	for {
		refusal := t.session.Start(ctx, id, command)
		if !errors.Is(refusal, session.ErrLimit) || time.Now().After(deadline) {
			return refusal
		}

		if err := t.removeLeftovers(ctx); err != nil {
			return err
		}
		if !t.wait(ctx, linger) {
			return refusal
		}
	}
}

// removeLeftovers removes the ended commands that nobody tends, such as those of a server that has stopped.
func (t target) removeLeftovers(ctx context.Context) error {
	all, err := t.session.Commands(ctx)
	if err != nil {
		return err
	}

	for _, status := range all {
		if !strings.HasPrefix(status.ID, commandPrefix) || isRunning(status) || time.Since(status.Ended) < patience/2 {
			continue
		}
		if err := t.session.Remove(ctx, status.ID); err != nil {
			return err
		}
	}

	return nil
}

// tendCommand takes over when the request that has started a command ends. It kills the command at the request's
// deadline, which may be zero, and removes the command after its end. It gives up at an error, as in a paused sandbox.
func (t target) tendCommand(id string, deadline time.Time) {
	ctx := context.Background() // calls and waits end with the node

	for {
		status, err := t.findCommand(ctx, id)
		if err != nil {
			return
		}
		if !isRunning(status) {
			break
		}

		pause := tendInterval
		if !deadline.IsZero() {
			pause = min(pause, time.Until(deadline))
		}

		if pause <= 0 {
			_ = t.session.Signal(ctx, id, sigkill) // Remove kills too, but the readers should learn the end
			break
		}
		if !t.wait(ctx, pause) {
			return
		}
	}

	t.removeSoon(id)
}

func (t target) removeSoon(id string) {
	if ctx := context.Background(); t.wait(ctx, linger) {
		_ = t.session.Remove(ctx, id) // or else removeLeftovers does
	}
}
