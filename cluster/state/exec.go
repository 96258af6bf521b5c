package state

import (
	"io"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// ErrNotRunning means that the pod, or the container that was named, is not running.
var ErrNotRunning = schema.ErrNotRunning

// ExecOptions describe the command that the method Exec of a node or of a remote.Client runs.
type ExecOptions struct {
	// Container is the container in which the command runs. Default: the main container.
	Container string
	// Command is the program and its arguments, at most 512 KiB together. No variables are expanded. If Command is
	// empty, Exec attaches to the container's own process.
	Command []string
	// Stdin is the command's input. Exec reads Stdin until the input ends or Exec returns; one call of Read may still
	// be running then. Default: no input.
	Stdin io.Reader
	// Stdout and Stderr get the command's output. Exec writes to them from one goroutine at a time, and not after Exec
	// has returned. Default: the output is dropped.
	Stdout, Stderr io.Writer
	// TTY runs the command in a terminal, whose whole output goes to Stdout. Resize delivers the sizes of the terminal,
	// and may be nil.
	TTY    bool
	Resize <-chan workload.TerminalSize
}

// ExitError is the error of Exec for a command that has run and failed.
type ExitError struct {
	Code    int // 128 plus the signal if one ended it; 126 or 127 if it could not be started
	Message string
	// Reason says why a command with the code 137 was killed: "OOMKilled" for lack of memory, "ContainerEnded", or
	// "SupervisorDied". Reason is empty if a caller or a process has sent the signal, or if the runner does not know.
	Reason string
}

func (e *ExitError) Error() string { return e.Message }

// ExitCode returns Code.
func (e *ExitError) ExitCode() int { return e.Code }
