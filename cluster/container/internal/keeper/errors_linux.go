package keeper

import (
	"errors"
	"io/fs"

	"github.com/clusterparts/clusterparts/cluster/session"
)

var (
	// ErrNotRunning means that a run has ended, or that nobody has asked a new keeper to watch it yet.
	ErrNotRunning = errors.New("the container does not run")
	// ErrNotStarted means that a Command has not run, and that its ID is free.
	ErrNotStarted = errors.New("it could not be started")
)

// causes are the errors that a client can match, with their names in Event.Cause. The first that fits is sent.
var causes = []struct {
	name string
	err  error
}{
	{"paused", session.ErrPaused},
	{"notStarted", ErrNotStarted},
	{"notRunning", ErrNotRunning},
	{"noCommand", session.ErrNoCommand},
	{"dropped", session.ErrDropped},
	{"limit", session.ErrLimit},
	{"exists", fs.ErrExist},
}

// lastEvent returns the answer that ends a call. err may be nil.
func lastEvent(err error) Event {
	if err == nil {
		return Event{}
	}

	for _, cause := range causes {
		if errors.Is(err, cause.err) {
			return Event{Error: err.Error(), Cause: cause.name}
		}
	}

	return Event{Error: err.Error()}
}

// err is the inverse of lastEvent.
func (e Event) err() error {
	if e.Error == "" {
		return nil
	}

	for _, cause := range causes {
		if e.Cause == cause.name {
			return answeredError{e.Error, cause.err}
		}
	}

	return errors.New(e.Error)
}

type answeredError struct {
	text  string
	cause error
}

func (e answeredError) Error() string { return e.text }
func (e answeredError) Unwrap() error { return e.cause }
