package events

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// A watch may skip the version between the release of a pod and the scheduler's word on it.
func TestEvictedKeepsItsReason(t *testing.T) {
	var l Log
	l.RecordPod("default/p",
		StateOf(&workload.Pod{Status: workload.PodStatus{Node: "n1", Stop: workload.Move, Message: "it has filled the disk"}}),
		&workload.Pod{Status: workload.PodStatus{Message: "0/3 nodes"}})
	if len(l.ring) != 1 || l.ring[0].Reason != "Evicted" || l.ring[0].Message != "it has filled the disk" {
		t.Errorf("%+v", l.ring)
	}
}
