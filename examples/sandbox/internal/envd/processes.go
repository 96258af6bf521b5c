package envd

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"net/http"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const sigkill, sigterm = 9, 15

// selection is the part of a request that names a process.
type selection struct {
	Process struct {
		PID uint32 `json:"pid"`
	} `json:"process"`
}

type terminal struct {
	Size struct {
		Columns uint16 `json:"cols"`
		Rows    uint16 `json:"rows"`
	} `json:"size"`
}

func (t terminal) size() workload.TerminalSize {
	return workload.TerminalSize{Width: t.Size.Columns, Height: t.Size.Rows}
}

// pidOf returns the number by which clients know a command. If the node does not know the process ID, the number is
// above all that Linux hands out.
func pidOf(status session.CommandStatus) uint32 {
	if status.PID > 0 {
		return uint32(status.PID)
	}
	return 1<<30 | crc32.ChecksumIEEE([]byte(status.ID))>>2
}

func isRunning(status session.CommandStatus) bool { return status.Ended.IsZero() }

func (t target) listCommands(ctx context.Context) (all []session.CommandStatus, err error) {
	err = t.rideOut(ctx, func() error {
		all, err = t.session.Commands(ctx)
		return err
	})
	return all, err
}

func (t target) findCommand(ctx context.Context, id string) (session.CommandStatus, error) {
	all, err := t.listCommands(ctx)
	if err != nil {
		return session.CommandStatus{}, err
	}

	for _, status := range all {
		if status.ID == id {
			return status, nil
		}
	}

	return session.CommandStatus{}, session.ErrNoCommand
}

// findProcess finds only a command that runs.
func (t target) findProcess(ctx context.Context, wanted selection) (session.CommandStatus, error) {
	all, err := t.listCommands(ctx)
	if err != nil {
		return session.CommandStatus{}, err
	}

	for _, status := range all {
		if isRunning(status) && pidOf(status) == wanted.Process.PID {
			return status, nil
		}
	}

	return session.CommandStatus{}, errorf(http.StatusNotFound, "no command runs as process %d", wanted.Process.PID)
}

type processList struct {
	Processes []listedProcess `json:"processes,omitempty"`
}

type listedProcess struct {
	PID    uint32        `json:"pid"`
	Config processConfig `json:"config"`
}

func listProcesses(ctx context.Context, c *call, _ *empty) (list processList, _ error) {
	all, err := c.listCommands(ctx)
	if err != nil {
		return list, err
	}

	for _, status := range all {
		if !isRunning(status) {
			continue
		}

		command, err := c.session.Describe(ctx, status.ID)
		if errors.Is(err, session.ErrNoCommand) {
			continue
		}
		if err != nil {
			return list, err
		}

		config := processConfig{Env: command.Env, WorkDir: command.WorkDir}
		if len(command.Args) > 0 {
			config.Program, config.Args = command.Args[0], command.Args[1:]
		}
		list.Processes = append(list.Processes, listedProcess{PID: pidOf(status), Config: config})
	}

	return list, nil
}

type resizeRequest struct {
	selection
	Terminal terminal `json:"pty"`
}

func resizeTerminal(ctx context.Context, c *call, request *resizeRequest) (empty, error) {
	status, err := c.findProcess(ctx, request.selection)
	if err != nil {
		return empty{}, err
	}
	return empty{}, c.session.Resize(ctx, status.ID, request.Terminal.size())
}

type inputRequest struct {
	selection
	Input struct { // has one of the two
		Stdin    []byte `json:"stdin"`
		Terminal []byte `json:"pty"`
	} `json:"input"`
}

func sendInput(ctx context.Context, c *call, request *inputRequest) (empty, error) {
	status, err := c.findProcess(ctx, request.selection)
	if err != nil {
		return empty{}, err
	}

	data := append(request.Input.Stdin, request.Input.Terminal...)
	sent, err := c.session.Send(ctx, status.ID, data, false)
	if err != nil {
		return empty{}, fmt.Errorf("after %d of %d bytes of input: %w", sent, len(data), err)
	}

	return empty{}, nil
}

func closeInput(ctx context.Context, c *call, request *selection) (empty, error) {
	status, err := c.findProcess(ctx, *request)
	if err != nil {
		return empty{}, err
	}

	_, err = c.session.Send(ctx, status.ID, nil, true)
	return empty{}, err
}

type signalRequest struct {
	selection
	Signal any `json:"signal"` // a name or a number
}

var signals = map[string]int{"SIGNAL_SIGKILL": sigkill, "9": sigkill, "SIGNAL_SIGTERM": sigterm, "15": sigterm}

func sendSignal(ctx context.Context, c *call, request *signalRequest) (empty, error) {
	signal, isKnown := signals[fmt.Sprint(request.Signal)]
	if !isKnown {
		return empty{}, invalid("signal", "must be SIGNAL_SIGKILL or SIGNAL_SIGTERM")
	}

	status, err := c.findProcess(ctx, request.selection)
	if err != nil {
		return empty{}, err
	}

	return empty{}, c.session.Signal(ctx, status.ID, signal)
}
