package gateway

import (
	"strings"
	"testing"
)

func TestRequestsNeedNotWaitForTheHandoverOfStates(t *testing.T) {
	snapshotOf := func(names string) *snapshot {
		var spec Spec
		for name := range strings.FieldsSeq(names) {
			spec.Routes = append(spec.Routes, Route{Name: name})
		}
		routes, err := NewRoutes(spec)
		if err != nil {
			t.Fatal(err)
		}
		return newSnapshot(routes)
	}

	g := &Gateway{}
	stateIn := func(s *snapshot, name string) *routeState {
		i, _ := s.findRoute(name, 0)
		return g.stateOfRoute(s, s.routeAt(i))
	}

	old, next := snapshotOf("gone asked quiet late missed"), snapshotOf("new late quiet asked")
	g.snapshot.Store(old)
	want := map[string]*routeState{"asked": stateIn(old, "asked"), "quiet": stateIn(old, "quiet")}
	gone := stateIn(old, "gone")

	g.swapSnapshot(next)
	want["late"], want["new"] = stateIn(old, "late"), stateIn(next, "new")
	missed := stateIn(old, "missed")
	if stateIn(next, "asked") != want["asked"] {
		t.Error("a request before the handover has got a new state")
	}
	g.handOverStates(old, next, &pacer{})

	for name, state := range want {
		if stateIn(next, name) != state || state.gone.Err() != nil {
			t.Errorf("route %s has lost its state", name)
		}
	}
	if gone.gone.Err() == nil || missed.gone.Err() == nil || g.handover.previous != nil {
		t.Error("something of the old routes is left")
	}
}
