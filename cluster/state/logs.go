package state

import "errors"

// ErrPodMoved ends a log that is followed when its pod leaves the node to go on elsewhere, as after a drain or a
// preemption. Another call of Logs follows it there.
var ErrPodMoved = errors.New("cluster: the pod has moved")

// LogOptions choose the part of a log that the Logs of a node or of a remote.Client reads. The zero value is all that
// is kept of it so far.
type LogOptions struct {
	// Tail is how many of the last lines to begin with; not negative. Default: all.
	Tail int
	// Follow goes on with what the pod writes later, across its restarts, until it has finished, is deleted or has
	// moved.
	Follow bool
	// Container is the one whose log to read. Default: the main one.
	Container string
	// Previous reads only what the last run that has ended by itself wrote: nothing, if none has. It excludes Follow.
	Previous bool
	// Timestamps begins each line with when it was written, as "2006-01-02T15:04:05.000000000Z ". Lines that follow
	// each other within about 100 ms may all have the time of the last. For a process that is a second, or as long as
	// the node's program was away.
	Timestamps bool
}
