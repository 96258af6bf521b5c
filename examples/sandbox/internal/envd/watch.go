package envd

import (
	"context"
	"math"
	"path"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// outageMargin covers the time until a silent connection is given up, and the difference between the nodes' clocks.
const outageMargin = 15 * time.Second

type watchRequest struct {
	Path         string `json:"path"`
	Recursive    bool   `json:"recursive"`
	IncludeEntry bool   `json:"includeEntry"`
	// AllowNetworkMounts makes no difference, since a sandbox has no such mounts.
	AllowNetworkMounts bool `json:"allowNetworkMounts"`
}

type fileEvent struct {
	Name  string `json:"name"`
	Type  string `json:"type"`
	Entry *entry `json:"entry,omitempty"`
}

var eventTypes = map[session.FileOp]string{
	session.FileCreated: "EVENT_TYPE_CREATE",
	session.FileWritten: "EVENT_TYPE_WRITE",
	session.FileRemoved: "EVENT_TYPE_REMOVE",
	session.FileMoved:   "EVENT_TYPE_RENAME",
	session.FileChanged: "EVENT_TYPE_CHMOD",
}

func watchDirectory(ctx context.Context, s *stream, request *watchRequest) error {
	u, err := s.findCaller(ctx)
	if err != nil {
		return err
	}
	request.Path = u.resolve(request.Path)

	w := watch{
		target:       s.target,
		watchRequest: *request,
		begin:        func() error { return s.begin(map[string]empty{"start": {}}, map[string]empty{"keepalive": {}}) },
		deliver:      func(event fileEvent) error { return s.send(map[string]fileEvent{"filesystem": event}) },
	}
	return w.run(ctx)
}

// watch follows the changes below an absolute path, for a stream or for a client that polls.
type watch struct {
	target
	watchRequest
	begin   func() error // called once, when changes are noticed
	deliver func(fileEvent) error

	lost time.Time // when the last session's watch ended
}

func (w *watch) run(ctx context.Context) error {
	opts := session.FileOptions{User: root}
	if w.Recursive {
		opts.Depth = math.MaxInt
	}

	return w.rideOut(ctx, func() error { return w.followEvents(ctx, opts) })
}

func (w *watch) followEvents(ctx context.Context, opts session.FileOptions) error {
	isCurrent := false
	defer func() {
		if isCurrent {
			w.lost = time.Now()
		}
	}()

	for event, err := range w.session.Watch(ctx, w.Path, opts) {
		switch {
		case err != nil:
		case event.Op != session.WatchStarted:
			err = w.report(ctx, event.Op, event.Name)
		case w.lost.IsZero():
			err = w.begin()
		default:
			err = w.catchUp(ctx, opts)
		}
		if err != nil {
			return err
		}

		isCurrent = true
	}

	return ctx.Err()
}

// catchUp reports as written what may have changed during an outage. A removal shows in its directory.
func (w *watch) catchUp(ctx context.Context, opts session.FileOptions) error {
	for info, err := range w.session.ReadDir(ctx, w.Path, opts) {
		if err == nil && info.Modified.After(w.lost.Add(-outageMargin)) {
			err = w.report(ctx, session.FileWritten, info.Name)
		}
		if err != nil {
			return err
		}
	}

	return w.report(ctx, session.FileWritten, ".")
}

func (w *watch) report(ctx context.Context, op session.FileOp, name string) error {
	event := fileEvent{Name: name, Type: eventTypes[op]}
	if w.IncludeEntry && op != session.FileRemoved && op != session.FileMoved {
		found, _ := w.statEntry(ctx, path.Join(w.Path, name)) // the file may be gone again
		event.Entry = found.Entry
	}

	return w.deliver(event)
}
