package state

import (
	"io"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// ErrNotRunning means that a pod, or the container that was named, does not run at present.
var ErrNotRunning = schema.ErrNotRunning

// ExecOptions say what the Exec of a node or of a remote.Client runs.
type ExecOptions struct {
	// Container is where it runs. Default: the main one.
	Container string
	// Command is the program with its arguments, at most 512 KiB; nothing in it is expanded. Without one, Exec attaches
	// to the container's own process.
	Command []string
	// Stdin is read until it ends or Exec returns; one Read may outlast that. Default: no input.
	Stdin io.Reader
	// Stdout and Stderr are written by one goroutine at a time, and not after Exec has returned. Default: the output is
	// dropped.
	Stdout, Stderr io.Writer
	// TTY runs the command in a terminal, whose output all goes to Stdout. Resize has its sizes, and may be nil.
	TTY    bool
	Resize <-chan workload.TerminalSize
}

// ExitError is the result of Exec for a command that has run and failed.
type ExitError struct {
	Code    int // 128 plus the signal if one ended it; 126 or 127 if it could not be started
	Message string
}

func (e *ExitError) Error() string { return e.Message }

// ExitCode returns Code.
func (e *ExitError) ExitCode() int { return e.Code }
