package envd

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
)

type processStart struct {
	PID uint32 `json:"pid"`
}

type processEnd struct {
	Code   int    `json:"exitCode"`
	Exited bool   `json:"exited"` // and was not ended by a signal
	Status string `json:"status"`
	Error  string `json:"error,omitempty"`
}

// processEvent returns a message of Start and Connect. The kinds are start, data, end and keepalive.
func processEvent(kind string, content any) any {
	return map[string]any{"event": map[string]any{kind: content}}
}

// connectProcess sends only new output, since a client that comes back has seen the earlier output.
func connectProcess(ctx context.Context, s *stream, request *selection) error {
	status, err := s.findProcess(ctx, *request)
	if err != nil {
		return err
	}

	command, err := s.session.Describe(ctx, status.ID)
	if err != nil {
		return err
	}

	return s.followCommand(ctx, status, status.Written, command.TTY)
}

// followCommand sends a command's number, its output from an offset, and its end.
func (s *stream) followCommand(ctx context.Context, status session.CommandStatus, offset int64, tty bool) error {
	err := s.begin(processEvent("start", processStart{PID: pidOf(status)}), processEvent("keepalive", empty{}))
	if err != nil {
		return err
	}

	lost, err := s.copyOutput(ctx, status.ID, offset, tty)

	exit, hasFailed := errors.AsType[*state.ExitError](err)
	switch {
	case hasFailed:
		return s.sendFailure(ctx, exit)
	case err != nil:
		return err
	case lost > 0 && !tty: // a program must not take a part for the whole
		return errorf(http.StatusGone, "the command has succeeded, but "+lossNotice+"; write them to a file", lost)
	}

	return s.send(processEvent("end", processEnd{Exited: true, Status: "exit status 0"}))
}

const lossNotice = "%d bytes of output were lost, since they came faster than they were read"

// copyOutput goes on after a gap, since the end of the output has a build's error, and a terminal must survive a flood.
func (s *stream) copyOutput(ctx context.Context, id string, offset int64, tty bool) (lost int64, _ error) {
	stdout, stderr := output{s, "stdout", &offset}, output{s, "stderr", &offset}
	if tty {
		stdout.name, stderr.name = "pty", "pty"
	}

	attach := func() error {
		_, err := s.session.Attach(ctx, id, session.AttachOptions{Offset: offset, Stdout: stdout, Stderr: stderr})
		return err
	}

	for {
		if err := s.rideOut(ctx, attach); !errors.Is(err, session.ErrDropped) {
			return lost, err
		}

		status, err := s.findCommand(ctx, id)
		if err != nil {
			return lost, err
		}

		next := status.Dropped
		if isRunning(status) { // its oldest byte would be gone again
			next = (status.Dropped + status.Written) / 2
		}

		gap := next - offset
		if err := stderr.send(fmt.Appendf(nil, "\r\n["+lossNotice+"]\r\n", gap)); err != nil {
			return lost, err
		}
		lost, offset = lost+gap, next
	}
}

var reasons = map[string]string{
	"OOMKilled":      "the command was killed, since the sandbox ran out of memory",
	"ContainerEnded": "the sandbox has ended",
	"SupervisorDied": "the command was killed, since the node's container supervisor died",
}

func (s *stream) sendFailure(ctx context.Context, exit *state.ExitError) error {
	// The sandbox's end says more than the signal by which it has ended the command.
	if exit.Reason == "ContainerEnded" {
		if err := s.explainEnd(ctx); err != nil {
			return err
		}
	}

	// The session's message has the command's ID, which means nothing to a client.
	status := fmt.Sprintf("exit status %d", exit.Code)
	if words := reasons[exit.Reason]; words != "" {
		status += ": " + words
	}

	end := processEnd{Code: exit.Code, Exited: exit.Code <= 128, Status: status, Error: status}
	return s.send(processEvent("end", end))
}

// explainEnd gives the sandbox's node some seconds to report why the sandbox has ended.
func (t target) explainEnd(ctx context.Context) error {
	for range 20 {
		if cause, isKnown := errors.AsType[*Error](t.Explain(ctx, state.ErrNotRunning)); isKnown {
			return cause
		}
		if !t.wait(ctx, retryInterval) {
			break
		}
	}

	return nil
}

// output turns what a command writes into events.
type output struct {
	stream *stream
	name   string
	offset *int64 // of the next byte, in both streams together
}

func (o output) Write(data []byte) (int, error) {
	if err := o.send(data); err != nil {
		return 0, err
	}

	*o.offset += int64(len(data))
	return len(data), nil
}

func (o output) send(data []byte) error {
	return o.stream.send(processEvent("data", map[string][]byte{o.name: data}))
}
