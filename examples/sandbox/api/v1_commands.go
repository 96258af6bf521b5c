package api

import (
	"context"
	"errors"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
)

const (
	maxResult = 1 << 20 // of each stream in a Result
	sigkill   = 9
)

// command has the fields of a session.Command that a client may set. MaxOutput is none, since the node pays for it.
type command struct {
	Args    []string          `json:"args"`
	Env     map[string]string `json:"env"`
	WorkDir string            `json:"workDir"`
	User    string            `json:"user"`
}

func (c command) forSession() session.Command {
	return session.Command{Args: c.Args, Env: c.Env, WorkDir: c.WorkDir, User: c.User}
}

// Result is how a command has ended.
type Result struct {
	Code      int    `json:"code"`
	Message   string `json:"message,omitempty"`
	Stdout    string `json:"stdout"`
	Stderr    string `json:"stderr"`
	Truncated bool   `json:"truncated,omitempty"`
}

// head keeps the first maxResult bytes of a stream.
type head struct {
	data  []byte
	isCut bool
}

func (h *head) Write(data []byte) (int, error) {
	kept := min(len(data), maxResult-len(h.data))
	h.data = append(h.data, data[:kept]...)
	h.isCut = h.isCut || kept < len(data)
	return len(data), nil
}

func runCommand(ctx context.Context, r *request, box sandbox) error {
	var body struct {
		command
		Stdin string `json:"stdin"`
	}
	if err := r.decode(&body); err != nil {
		return err
	}

	var stdout, stderr head
	streams := session.Streams{Stdin: strings.NewReader(body.Stdin), Stdout: &stdout, Stderr: &stderr}
	err := box.session.Run(ctx, box.command(body.forSession()), streams)

	result := Result{Stdout: string(stdout.data), Stderr: string(stderr.data), Truncated: stdout.isCut || stderr.isCut}
	if exit, hasFailed := errors.AsType[*state.ExitError](err); hasFailed {
		result.Code, result.Message = exit.Code, exit.Message
	} else if err != nil {
		return err
	}

	return r.reply(result)
}

func startCommand(ctx context.Context, r *request, box sandbox) error {
	var body command
	if err := r.decode(&body); err != nil {
		return err
	}
	return box.session.Start(ctx, r.in.PathValue("id"), box.command(body.forSession()))
}

// followCommand merges the two streams, so a client's next offset is the number of bytes that it has got.
func followCommand(ctx context.Context, r *request, box sandbox) error {
	offset, err := r.number("offset", 0)
	if err != nil {
		return err
	}

	opts := session.AttachOptions{Offset: offset, NoWait: r.in.URL.Query().Has("nowait"), Stdout: r, Stderr: r}
	_, err = box.session.Attach(ctx, r.in.PathValue("id"), opts)
	if errors.As(err, new(*state.ExitError)) { // the output is complete, and the list of commands has the code
		return nil
	}

	return err
}

func listCommands(ctx context.Context, r *request, box sandbox) error {
	commands, err := box.session.Commands(ctx)
	if err != nil {
		return err
	}
	return r.reply(append([]session.CommandStatus{}, commands...))
}

func killCommand(ctx context.Context, r *request, box sandbox) error {
	signal, err := r.number("signal", sigkill)
	if err != nil {
		return err
	}
	return box.session.Signal(ctx, r.in.PathValue("id"), int(signal))
}

func removeCommand(ctx context.Context, r *request, box sandbox) error {
	return box.session.Remove(ctx, r.in.PathValue("id"))
}
