package page

import (
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/state"
)

func (s *snapshot) describeEvents(q query) pageList[state.Event] {
	if !q.mayList(eventResource) {
		return forbiddenList[state.Event]()
	}

	objects := s.objectsInView(q)
	all := keepIf(s.events, func(e *state.Event) bool { return (q.kind == "" || objects[e.Object]) && q.showsEvent(e) })
	shown := all[max(len(all)-maxShownEvents, 0):]
	slices.Reverse(shown)

	for i := range shown {
		shown[i].Message = clipText(shown[i].Message)
	}

	return newPageList(len(all), shown)
}

// objectsInView are the subject of a view and its present pods, as events name them.
func (s *snapshot) objectsInView(q query) map[string]bool {
	objects := map[string]bool{q.kind + " " + q.name: true}
	if q.kind != "" && q.mayList(podResource) {
		for i := range s.pods {
			if p := &s.pods[i]; q.selectsPod(p) {
				objects["pod "+p.key] = true
			}
		}
	}
	return objects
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
