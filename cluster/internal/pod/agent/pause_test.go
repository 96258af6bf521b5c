package agent

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestNodeOnlyAnswersAPause(t *testing.T) {
	forged := workload.PauseStatus{Placement: 9, Generation: 9, Wanted: true}
	forged.Report = workload.PauseReport{Seen: 3, Failure: strings.Repeat("x", 1<<20)}

	var stored workload.PodStatus
	CopyNodeFields(&stored, workload.PodStatus{Pause: &forged})
	if stored.Pause != nil {
		t.Fatal("a node has made a request")
	}

	stored.Pause = &workload.PauseStatus{Placement: 1, Generation: 2}
	CopyNodeFields(&stored, workload.PodStatus{Pause: &forged})
	if stored.Pause.Report.Seen != 0 {
		t.Fatal("a node has answered a request in advance")
	}

	forged.Report.Seen = 2
	CopyNodeFields(&stored, workload.PodStatus{Pause: &forged})
	got := *stored.Pause
	if got.Placement != 1 || got.Generation != 2 || got.Wanted ||
		got.Report.Seen != 2 || len(got.Report.Failure) > 4096 {
		t.Fatalf("the row has %.200v", got)
	}
}
