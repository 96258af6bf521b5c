package events

import (
	"strconv"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// A watch may skip the version between the release of a pod and the scheduler's word on it.
func TestEvictedKeepsItsReason(t *testing.T) {
	var l Log
	l.RecordPod("default/p",
		StateOf(&workload.Pod{
			Status: workload.PodStatus{Node: "n1", Stop: workload.Move, Message: "it has filled the disk"},
		}),
		&workload.Pod{Status: workload.PodStatus{Message: "0/3 nodes"}})
	if len(l.ring) != 1 || l.ring[0].Reason != "Evicted" || l.ring[0].Message != "it has filled the disk" {
		t.Errorf("%+v", l.ring)
	}
}

func TestHeldPodIsNotPlacedAgain(t *testing.T) {
	p := &workload.Pod{Status: workload.PodStatus{Node: "n1", Placement: 7, Phase: workload.Succeeded}}
	before := StateOf(p)
	p.Status.Held, p.Status.Placement = true, 0

	var l Log
	l.RecordPod("default/p", before, p)
	if len(l.ring) != 0 {
		t.Errorf("%+v", l.ring)
	}
}

func TestFollowSkipsWhatTheRingHasLost(t *testing.T) {
	var l Log
	record := func(from, to int) {
		for i := from; i < to; i++ {
			l.Record(state.Event{Message: strconv.Itoa(i)})
		}
	}

	record(0, 1)
	var got []string
	err := l.Follow(t.Context(), func(e state.Event) bool {
		got = append(got, e.Message)
		switch e.Message {
		case "0":
			record(1, 1500)
		case "1499":
			go record(1500, 1501)
		}
		return e.Message != "1500"
	})

	if err != nil || len(got) != 1002 || got[1] != "500" {
		t.Errorf("%d events, from %q: %v", len(got), got[:2], err)
	}
}
