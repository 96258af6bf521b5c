package dispatcher

import (
	"strconv"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func newPlacedPod(name, node string, serial uint64) *workload.Pod {
	return &workload.Pod{Namespace: "a", Name: name, Status: workload.PodStatus{Node: node, Serial: serial}}
}

func TestWorkerTellsOnlyOfItsOwnPods(t *testing.T) {
	own := newPlacedPod("own", "w1", 1)
	released := newPlacedPod("moved", "w1", 2)
	successor := newPlacedPod("moved", "w2", 3)
	foreign := newPlacedPod("foreign", "w2", 4)

	s := &session{worker: "w1", account: newAccount(timing.Timings{})}
	s.recentPods.add(released)

	for name, c := range map[string]struct {
		key, uid string
		stored   *workload.Pod
		want     bool
	}{
		"its pod":                       {own.Key(), own.UID(), own, true},
		"its pod that is gone":          {released.Key(), released.UID(), nil, true},
		"its pod that has moved":        {released.Key(), released.UID(), successor, true},
		"that pod on the next node":     {successor.Key(), successor.UID(), successor, false},
		"another's pod":                 {foreign.Key(), foreign.UID(), foreign, false},
		"another's pod without a UID":   {foreign.Key(), "", foreign, false},
		"another's name with its UID":   {foreign.Key(), released.UID(), foreign, false},
		"its name with another's UID":   {own.Key(), foreign.UID(), own, false},
		"a pod that has never been one": {"kube-system/none", "1", nil, false},
	} {
		e := podevents.Event{Topic: podevents.Topic{Pod: c.key, UID: c.uid}}
		if got := s.isOwnEvent(e, c.stored); got != c.want {
			t.Errorf("the event of %s is taken: %v, want %v", name, got, c.want)
		}
	}
}

func TestRecentPodsForgetTheLeastRecent(t *testing.T) {
	recent := newAccount(timing.Timings{}).recentPods
	busy, quiet := newPlacedPod("busy", "w1", 1), newPlacedPod("quiet", "w1", 1)

	recent.add(busy)
	recent.add(quiet)
	recent.add(busy)
	for i := range maxRecentPods - 1 {
		recent.add(newPlacedPod(strconv.Itoa(i), "w1", 1))
	}

	if !recent.has(busy.Key(), busy.UID()) {
		t.Error("the pod that was written again is forgotten")
	}
	if recent.has(quiet.Key(), quiet.UID()) {
		t.Errorf("more than %d pods are remembered", maxRecentPods)
	}
}
