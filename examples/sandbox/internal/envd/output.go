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

	opts := session.AttachOptions{Offset: offset, Stdout: output{s, "stdout"}, Stderr: output{s, "stderr"}}
	if tty {
		opts.Stdout = output{s, "pty"}
	}

	err = s.rideOut(ctx, func() (err error) {
		opts.Offset, err = s.session.Attach(ctx, status.ID, opts)
		return err
	})

	exit, hasFailed := errors.AsType[*state.ExitError](err)
	switch {
	case err == nil:
		return s.send(processEvent("end", processEnd{Exited: true, Status: "exit status 0"}))
	case hasFailed:
		return s.sendFailure(ctx, exit)
	case errors.Is(err, session.ErrDropped):
		return errorf(http.StatusGone,
			"output was lost, since process %d wrote faster than it was read; write it to a file", pidOf(status))
	}

	return err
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
}

func (o output) Write(data []byte) (int, error) {
	if err := o.stream.send(processEvent("data", map[string][]byte{o.name: data})); err != nil {
		return 0, err
	}
	return len(data), nil
}
