package rest

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net/http"
	"time"

	"github.com/gorilla/websocket"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	maxWatch         = time.Hour
	bookmarkInterval = 50 * time.Second
	// flushInterval lets the events of a busy watch share a packet.
	flushInterval = 5 * time.Millisecond
	flushBytes    = 64 << 10
	// initialPause is well below the 100 ms at which clients ask whether their informers have synced.
	initialPause = 30 * time.Millisecond
	// stallTimeout ends a watch whose client does not read.
	stallTimeout = time.Minute
)

// eventStream is the answer to a watch.
type eventStream struct {
	*call
	selector   *selector
	send       func(lines []byte) error
	unsent     []byte
	hasColumns bool
	bookmarked time.Time
	broken     error

	// The type was served at typeCheckedAt. If it is no longer, goneAt is the last change that the watch has to send.
	typeCheckedAt, goneAt raftstore.Revision
}

func (c *call) watchObjects(ctx context.Context) error {
	selector, err := c.parseSelector()
	if err != nil {
		return err
	}

	seconds, err := c.q.Number("timeoutSeconds")
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, cmp.Or(time.Duration(min(seconds, math.MaxInt32))*time.Second, maxWatch))
	defer cancel()

	if c.Registry.Bare.PacesAsKubernetes && c.q.Flag("sendInitialEvents") {
		retry.Sleep(ctx, initialPause)
	}

	initial, after, err := c.beginWatch(ctx, selector)
	if err != nil {
		return err
	}

	c.sendWarnings()
	s := &eventStream{call: c, selector: selector, send: c.writeLines, bookmarked: time.Now()}
	if !websocket.IsWebSocketUpgrade(c.r) {
		c.w.Header().Set("Content-Type", "application/json")
		s.sendAll(ctx, initial, after)
		return nil
	}

	ctx, socket, err := acceptEventSocket(ctx, c.w, c.r)
	if err != nil {
		return err
	}
	defer socket.close()

	s.send = socket.sendEvents
	s.sendAll(ctx, initial, after)
	return nil
}

func (s *eventStream) sendAll(ctx context.Context, initial []*kube.Entry, after kube.Version) {
	for _, e := range initial {
		s.addEntry("ADDED", e)
	}

	if s.q.Flag("sendInitialEvents") {
		s.addBookmark(after, map[string]string{metav1.InitialEventsAnnotationKey: "true"})
	}

	s.flushEvents()
	if err := s.sendChanges(ctx, after); err != nil && ctx.Err() == nil {
		s.addEvent("ERROR", kube.Encode(kube.StatusOf(err)))
	}

	s.flushEvents()
}

func (c *call) beginWatch(
	ctx context.Context, selector *selector,
) (initial []*kube.Entry, after kube.Version, err error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()

	after, err = c.awaitVersion(ctx)
	if err != nil {
		return nil, 0, err
	}

	rev := c.Registry.Revision()
	if c.q.Flag("sendInitialEvents") || after == 0 && !c.q.Query.Has("sendInitialEvents") {
		initial, _, err = c.readPage(ctx, selector, cursor{Revision: rev}, 0)
		after = 0
	}

	if after == 0 {
		after = kube.ListVersion(rev)
	}

	return initial, after, err
}

func (s *eventStream) sendChanges(ctx context.Context, after kube.Version) error {
	for batch, err := range s.Registry.Watch(ctx, s.t.View, after) {
		if err == nil {
			err = s.checkType(ctx, batch.Through.Revision())
		}
		if errors.Is(err, errRedefined) {
			return nil
		}
		if err != nil {
			return err
		}

		for _, event := range batch.Events {
			if err := s.addChange(ctx, event); err != nil {
				return err
			}
		}

		hasSentAll := s.goneAt > 0 && batch.Through.Revision() >= s.goneAt
		if s.broken != nil || hasSentAll {
			return s.broken
		}
		if batch.More {
			continue
		}

		if time.Since(s.bookmarked) > bookmarkInterval {
			s.addBookmark(batch.Through, nil)
		}

		if len(s.unsent) > 0 {
			s.flushEvents()
			if !s.Registry.Bare.PacesAsKubernetes {
				retry.Sleep(ctx, flushInterval)
			}
		}
	}

	return nil
}

var errRedefined = errors.New("the definition has changed")

// checkType comes before the events of a revision. The client comes back for a definition that has changed, whose new
// fields this watch would prune. It cannot for one that is gone, so it first gets the deletions of the objects.
func (s *eventStream) checkType(ctx context.Context, rev raftstore.Revision) error {
	if s.t.New != nil || rev <= s.typeCheckedAt || s.goneAt > 0 {
		return nil
	}

	s.typeCheckedAt = s.Registry.Revision()
	catalog, err := s.Registry.Catalog(ctx)
	if now := catalog.Find(s.t.Group, s.t.Version, s.t.Plural); err != nil || now == s.t {
		return err
	} else if now != nil {
		return errRedefined
	}

	s.goneAt, err = s.Registry.LastChange(ctx, s.t.View)
	return err
}

func (s *eventStream) addChange(ctx context.Context, ev storage.Event) error {
	old, err := s.selectEntry(ctx, ev.Old)
	if err != nil {
		return err
	}

	now, err := s.selectEntry(ctx, ev.New)
	if err != nil {
		return err
	}

	switch {
	case old != nil && now != nil:
		s.addEntry("MODIFIED", now)
	case now != nil:
		s.addEntry("ADDED", now)
	case old != nil:
		s.addEntry("DELETED", old.At(ev.Version))
	}

	return nil
}

// selectEntry returns nil for one that the watch does not ask for.
func (s *eventStream) selectEntry(ctx context.Context, e *kube.Entry) (*kube.Entry, error) {
	if e == nil || !s.selector.matchesMeta(e) {
		return nil, nil
	}
	converted, err := s.t.Convert(ctx, e)
	if err != nil || !s.selector.matchesFields(converted[0]) {
		return nil, err
	}
	return converted[0], nil
}

func (s *eventStream) addEntry(eventType string, e *kube.Entry) {
	s.addEvent(eventType, s.appendEntry(make([][]byte, 0, 3), e, !s.hasColumns)...)
	s.hasColumns = true
}

func (s *eventStream) addBookmark(v kube.Version, annotations map[string]string) {
	s.bookmarked = time.Now()
	if s.q.Flag("allowWatchBookmarks") {
		s.addEntry("BOOKMARK", kube.NewEntry(&metav1.ObjectMeta{Annotations: annotations}, 0,
			kube.Encode(s.t.Empty().Object)).At(v))
	}
}

func (s *eventStream) addEvent(eventType string, object ...[]byte) {
	s.unsent = append(s.unsent, `{"type":"`...)
	s.unsent = append(s.unsent, eventType...)
	s.unsent = append(s.unsent, `","object":`...)
	for _, part := range object {
		s.unsent = append(s.unsent, part...)
	}

	s.unsent = append(s.unsent, "}\n"...)
	if len(s.unsent) >= flushBytes {
		s.flushEvents()
	}
}

func (s *eventStream) flushEvents() {
	if s.broken == nil {
		s.broken = s.send(s.unsent)
	}

	s.unsent = s.unsent[:0]
	if cap(s.unsent) > 2*flushBytes {
		s.unsent = nil
	}
}

// writeLines sends events in the body of the answer.
func (c *call) writeLines(lines []byte) error {
	out := http.NewResponseController(c.w)
	_ = out.SetWriteDeadline(time.Now().Add(stallTimeout)) // an application's own server may have no deadlines

	if _, err := c.w.Write(lines); err != nil {
		return err
	}
	if err := out.Flush(); err != nil {
		return err
	}

	_ = out.SetWriteDeadline(time.Time{})
	return nil
}
