package page

import (
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/state"
)

type pageEvent struct {
	state.Event
	Explanation string `json:"explanation,omitempty"` // the page shows it in place of Message
}

func (s *snapshot) describeEvents(q query, c *census) pageList[pageEvent] {
	if !q.mayList(eventResource) {
		return forbiddenList[pageEvent]()
	}

	all := keepIf(s.events, func(e *state.Event) bool { return c.hasInView(e.Object) && q.showsEvent(e) })
	shown := all[max(len(all)-maxShownEvents, 0):]
	slices.Reverse(shown)

	items := make([]pageEvent, len(shown))
	for i, e := range shown {
		items[i] = pageEvent{e, s.explainEvent(q, &e)}
		items[i].Message = clipText(e.Message)
	}

	return newPageList(len(all), items)
}

// podsWithEvents returns the entries of census.inView, all false.
func (s *snapshot) podsWithEvents(q query) map[string]bool {
	if q.kind == "" || !q.mayList(podResource) {
		return nil
	}

	keys := map[string]bool{}
	for i := range s.events {
		if key, isPod := strings.CutPrefix(s.events[i].Object, "pod "); isPod {
			keys[key] = false
		}
	}

	return keys
}

// hasInView reports whether the object of an event is the subject of the view, or one of its present pods. The overview
// has all objects.
func (c *census) hasInView(object string) bool {
	kind, key, _ := strings.Cut(object, " ")
	q := &c.query
	return q.kind == "" || kind == q.kind && key == q.name || kind == "pod" && c.inView[key]
}

func (q query) showsEvent(e *state.Event) bool {
	switch kind, key, _ := strings.Cut(e.Object, " "); kind {
	case "pod":
		return q.covers(key)
	case "node":
		return q.mayListAll(eventResource) && (q.namespace == "" || q.kind == "node")
	}
	return q.showsGlobal(anyResource)
}
