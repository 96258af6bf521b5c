package state

import (
	"errors"
	"time"
)

// ErrPodMoved ends a followed log when the pod leaves its node to run on another node, as after a drain or a
// preemption. Call Logs again to follow the log on the new node.
var ErrPodMoved = errors.New("cluster: the pod has moved")

// LogOptions choose the part of a log that the method Logs of a node or of a remote.Client reads. The zero value reads
// all of the log that is kept so far.
type LogOptions struct {
	// Tail is the number of most recent lines with which the output begins. Tail must not be negative. Default: all
	// lines.
	Tail int
	// Follow continues the output with the lines that the pod writes later, across restarts, until the pod has
	// finished, is deleted or has moved.
	Follow bool
	// Container is the container whose log is read. Default: the main container.
	Container string
	// Previous reads only the output of the last run that has exited by itself, and nothing if there is no such run.
	// Previous cannot be combined with Follow.
	Previous bool
	// Timestamps begins each line with the time when the line was written, as "2006-01-02T15:04:05.000000000Z ". A
	// container's line has its own time. Lines of Running.Log that follow each other within about 100 ms may all have
	// the time of the last of them. For a pod that is a process, that interval is a second, or as long as the node's
	// program was not running.
	Timestamps bool
	// Since leaves out the lines whose time is earlier, also among those of Tail. Default: no line is left out.
	Since time.Time
	// Stream reads only one of a container's two streams. A terminal has only [Stdout]. Output whose stream is not
	// recorded belongs to both: that of Running.Log and of processes. Default: both.
	Stream LogStream
}

// LogStream is one of the two streams that a container writes.
type LogStream string

// The streams of a container.
const (
	Stdout LogStream = "stdout"
	Stderr LogStream = "stderr"
)
