package api

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const (
	maxHead = 1 << 20 // of each stream in a Result
	maxTail = 64 << 10
	sigkill = 9

	// reportPatience bounds the wait for a node to report why a sandbox has ended.
	reportPatience = 30 * time.Second
)

// command has the fields of a session.Command that a client may set. MaxOutput is none, since the node pays for it.
type command struct {
	Args    []string          `json:"args"`
	Env     map[string]string `json:"env"`
	WorkDir string            `json:"workDir"`
	User    string            `json:"user"`

	OpenStdin bool         `json:"openStdin"`
	TTY       bool         `json:"tty"`
	Size      terminalSize `json:"size"`
}

type terminalSize struct {
	Rows    uint16 `json:"rows"`
	Columns uint16 `json:"columns"`
}

func (s terminalSize) forSession() workload.TerminalSize {
	return workload.TerminalSize{Width: s.Columns, Height: s.Rows}
}

func (c command) forSession() session.Command {
	return session.Command{
		Args: c.Args, Env: c.Env, WorkDir: c.WorkDir, User: c.User,
		OpenStdin: c.OpenStdin, TTY: c.TTY, Size: c.Size.forSession(),
	}
}

// Result is how a command has ended.
type Result struct {
	Code    int    `json:"code"`
	Reason  string `json:"reason,omitempty"` // why it was killed, such as OOMKilled
	Message string `json:"message,omitempty"`
	Stdout  string `json:"stdout"`
	Stderr  string `json:"stderr"`
	// Truncated means that Stdout or Stderr is only the start of its stream. The tail then has the end.
	Truncated  bool   `json:"truncated,omitempty"`
	StdoutTail string `json:"stdoutTail,omitempty"`
	StderrTail string `json:"stderrTail,omitempty"`
}

// excerpt keeps the first maxHead bytes of a stream, and the last maxTail bytes of the rest.
type excerpt struct{ head, tail []byte }

func (e *excerpt) Write(data []byte) (int, error) {
	kept := min(len(data), maxHead-len(e.head))
	e.head = append(e.head, data[:kept]...)

	e.tail = append(e.tail, data[kept:]...)
	e.tail = e.tail[max(0, len(e.tail)-maxTail):]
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

	var stdout, stderr excerpt
	streams := session.Streams{Stdin: strings.NewReader(body.Stdin), Stdout: &stdout, Stderr: &stderr}
	err := box.session.Run(ctx, box.command(body.forSession()), streams)

	result := Result{
		Stdout: string(stdout.head), StdoutTail: string(stdout.tail),
		Stderr: string(stderr.head), StderrTail: string(stderr.tail),
		Truncated: len(stdout.tail)+len(stderr.tail) > 0,
	}
	if exit, hasFailed := errors.AsType[*state.ExitError](err); hasFailed {
		result.Code, result.Reason, result.Message = exit.Code, exit.Reason, box.describeExit(ctx, exit)
	} else if err != nil {
		return err
	}

	return r.reply(result)
}

// describeExit says what has become of a sandbox that has ended under a command. The node reports that a moment after
// the exit, so the wait also keeps the client's next request from finding the sandbox running.
func (b sandbox) describeExit(ctx context.Context, exit *state.ExitError) string {
	if exit.Reason != "ContainerEnded" {
		return exit.Message
	}

	for began := time.Now(); time.Since(began) < reportPatience; time.Sleep(50 * time.Millisecond) {
		now, err := b.reread(ctx)
		if errors.As(err, new(*missingError)) {
			return err.Error()
		}
		if err != nil || !now.Started.Equal(b.Started) { // a new start hides the cause
			break
		}
		if err := now.require(withProcesses...); err != nil {
			return err.Error()
		}
	}

	return exit.Message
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
	err = attach(ctx, r, box, opts)
	if errors.As(err, new(*state.ExitError)) { // the output is complete, and the list of commands has the code
		return nil
	}

	return err
}

// attach sends the response's headers also while the command is silent. The output that exists comes first, so that a
// missing command or a bad offset still gets its status.
func attach(ctx context.Context, r *request, box sandbox, opts session.AttachOptions) (err error) {
	id, existing := r.in.PathValue("id"), opts
	existing.NoWait = true

	opts.Offset, err = box.session.Attach(ctx, id, existing)
	if err != nil || opts.NoWait {
		return err
	}
	if _, err := r.Write(nil); err != nil {
		return err
	}

	_, err = box.session.Attach(ctx, id, opts)
	return err
}

// followEvents keeps the two streams apart, and ends with the command's exit.
func followEvents(ctx context.Context, r *request, box sandbox) error {
	offset, err := r.number("offset", 0)
	if err != nil {
		return err
	}

	r.out.Header().Set("Content-Type", jsonLines)
	err = attach(ctx, r, box, session.AttachOptions{
		Offset: offset,
		Stdout: eventWriter{to: r, stream: "stdout", next: &offset},
		Stderr: eventWriter{to: r, stream: "stderr", next: &offset},
	})

	exit := &state.ExitError{}
	if err != nil && !errors.As(err, &exit) {
		return err
	}

	return r.sendLine(map[string]any{"code": exit.Code, "reason": exit.Reason, "message": box.describeExit(ctx, exit)})
}

type eventWriter struct {
	to     *request
	stream string
	next   *int64 // the offset, which counts both streams
}

func (w eventWriter) Write(data []byte) (int, error) {
	*w.next += int64(len(data))
	return len(data), w.to.sendLine(map[string]any{w.stream: data, "next": *w.next})
}

func sendInput(ctx context.Context, r *request, box sandbox) error {
	data, err := io.ReadAll(http.MaxBytesReader(r.out, r.in.Body, maxJSON))
	if err != nil {
		return invalid("body", "%v", err)
	}

	n, err := box.session.Send(ctx, r.in.PathValue("id"), data, r.flag("end"))
	if errors.Is(err, session.ErrInputFull) {
		return r.replyWith(http.StatusConflict, map[string]any{"error": err.Error(), "sent": n})
	}

	return err
}

func resizeTerminal(ctx context.Context, r *request, box sandbox) error {
	var size terminalSize
	if err := r.decode(&size); err != nil {
		return err
	}
	return box.session.Resize(ctx, r.in.PathValue("id"), size.forSession())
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
