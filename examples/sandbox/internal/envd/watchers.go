package envd

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	maxWatchers     = 16      // of one sandbox on one server
	maxWatcherBytes = 2 << 20 // of the events between two polls
	watcherLife     = 10 * time.Minute
	// settleTime lets the events of a change arrive that the client has made just before its poll.
	settleTime = 50 * time.Millisecond
)

var errNoWatcher = errorf(http.StatusNotFound,
	"there is no such watcher; a watcher ends with its server, and after %v without a poll", watcherLife)

// watcherName has the name of the server that collects the events, after an "@". So any server can answer a poll.
type watcherName struct {
	ID string `json:"watcherId"`
}

type eventList struct {
	Events []fileEvent `json:"events,omitempty"`
}

func createWatcher(ctx context.Context, c *call, request *watchRequest) (watcherName, error) {
	u, err := c.findCaller(ctx)
	if err != nil {
		return watcherName{}, err
	}
	request.Path = u.resolve(request.Path)

	name := watcherName{ID: rand.Text() + "@" + c.node.Name()}
	q := question{Verb: verbWatch, Sandbox: c.Sandbox, Watcher: name.ID, Watch: *request}
	_, err = ask(ctx, c.node, c.node.Name(), q)
	return name, err
}

func pollWatcher(ctx context.Context, c *call, name *watcherName) (eventList, error) {
	c.wait(ctx, settleTime)

	a, err := c.askWatcher(ctx, verbPoll, name.ID)
	return eventList{a.Events}, err
}

func removeWatcher(ctx context.Context, c *call, name *watcherName) (empty, error) {
	_, err := c.askWatcher(ctx, verbUnwatch, name.ID)
	return empty{}, err
}

func (t target) askWatcher(ctx context.Context, verb, id string) (answer, error) {
	_, server, _ := strings.Cut(id, "@")
	if server == "" || len(id) > 300 {
		return answer{}, errNoWatcher
	}

	a, err := ask(ctx, t.node, server, question{Verb: verb, Sandbox: t.Sandbox, Watcher: id})
	if errors.Is(err, raftstore.ErrNotFound) {
		return answer{}, errNoWatcher
	}

	return a, err
}

// watchers collects the events of polled watches.
type watchers struct {
	running sync.WaitGroup

	mu        sync.Mutex
	isClosed  bool
	bySandbox map[string]map[string]*watcher
}

// watcher is guarded by the mutex of its watchers.
type watcher struct {
	stop   context.CancelFunc
	idle   *time.Timer
	events []fileEvent
	bytes  int
	err    *Error // why the watch has ended
}

// add returns when the watch notices changes.
func (all *watchers) add(t target, id string, request watchRequest) *Error {
	begun, err := all.startWatch(t, id, request)
	if err != nil {
		return err
	}

	if err := <-begun; err != nil {
		_ = all.remove(t.ID, id) // it may have expired
		return err
	}

	return nil
}

// startWatch returns a channel that gets nil when the watch has begun, and an error when the watch has ended.
func (all *watchers) startWatch(t target, id string, request watchRequest) (<-chan *Error, *Error) {
	all.mu.Lock()
	defer all.mu.Unlock()

	switch {
	case all.isClosed:
		return nil, errorf(http.StatusServiceUnavailable, "the server is stopping")
	case len(all.bySandbox[t.ID]) >= maxWatchers:
		return nil, errorf(http.StatusInsufficientStorage, "the sandbox has %d watchers; stop one", maxWatchers)
	case all.bySandbox[t.ID] == nil:
		all.bySandbox[t.ID] = map[string]*watcher{}
	}

	ctx, stop := context.WithCancel(context.Background())
	w := &watcher{stop: stop, idle: time.AfterFunc(watcherLife, func() { _ = all.remove(t.ID, id) })}
	all.bySandbox[t.ID][id] = w

	progress := make(chan *Error, 2)
	source := watch{target: t, watchRequest: request}
	source.deliver = func(event fileEvent) error { return all.collect(w, event) }
	source.begin = func() error {
		progress <- nil
		return nil
	}

	all.running.Go(func() {
		err := t.describeError(ctx, source.run(ctx))
		progress <- err

		all.mu.Lock()
		defer all.mu.Unlock()

		w.err = err
		if err.Status == StatusGone { // nobody can poll any more
			w.idle.Reset(0)
		}
	})

	return progress, nil
}

func (all *watchers) collect(w *watcher, event fileEvent) error {
	all.mu.Lock()
	defer all.mu.Unlock()

	w.bytes += 50 + len(event.Name)
	if event.Entry != nil {
		w.bytes += event.Entry.estimateBytes()
	}
	if w.bytes > maxWatcherBytes {
		return errorf(http.StatusGone, "events were lost, since too many came between two polls")
	}

	w.events = append(w.events, event)
	return nil
}

// poll returns the events since the last poll. The error of a watch comes after its last events.
func (all *watchers) poll(sandbox, id string) ([]fileEvent, *Error) {
	all.mu.Lock()
	defer all.mu.Unlock()

	w := all.bySandbox[sandbox][id]
	if w == nil {
		return nil, errNoWatcher
	}

	w.idle.Reset(watcherLife)
	if len(w.events) == 0 {
		return nil, w.err
	}

	events := w.events
	w.events, w.bytes = nil, 0
	return events, nil
}

func (all *watchers) remove(sandbox, id string) *Error {
	all.mu.Lock()
	defer all.mu.Unlock()

	w := all.bySandbox[sandbox][id]
	if w == nil {
		return errNoWatcher
	}

	w.stop()
	w.idle.Stop()

	delete(all.bySandbox[sandbox], id)
	if len(all.bySandbox[sandbox]) == 0 {
		delete(all.bySandbox, sandbox)
	}

	return nil
}

// run ends all watches when ctx ends.
func (all *watchers) run(ctx context.Context) error {
	<-ctx.Done()
	defer all.running.Wait()

	all.mu.Lock()
	defer all.mu.Unlock()

	all.isClosed = true
	for _, ofSandbox := range all.bySandbox {
		for _, w := range ofSandbox {
			w.stop()
			w.idle.Stop()
		}
	}

	return nil
}
