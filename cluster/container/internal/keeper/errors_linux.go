package keeper

import (
	"errors"
	"io/fs"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/errorkind"
)

var (
	// ErrNotRunning means that a run has ended, or that nobody has asked a new keeper to watch it yet.
	ErrNotRunning = errors.New("the container does not run")
	// ErrNotStarted means that a Command has not run, and that its ID is free.
	ErrNotStarted = errors.New("it could not be started")
)

// causes are the errors that a client can match, with their names in Event.Cause. The first that fits is sent.
var causes = errorkind.List{
	{Name: "paused", Err: session.ErrPaused},
	{Name: "notStarted", Err: ErrNotStarted},
	{Name: "notRunning", Err: ErrNotRunning},
	{Name: "noCommand", Err: session.ErrNoCommand},
	{Name: "dropped", Err: session.ErrDropped},
	{Name: "limit", Err: session.ErrLimit},
	{Name: "exists", Err: fs.ErrExist},
}

// lastEvent returns the answer that ends a call. err may be nil.
func lastEvent(err error) Event {
	if err == nil {
		return Event{}
	}
	return Event{Error: err.Error(), Cause: causes.NameOf(err)}
}

// err is the inverse of lastEvent.
func (e Event) err() error {
	if e.Error == "" {
		return nil
	}
	return errorkind.New(e.Error, causes.Find(e.Cause))
}
