package autopilot

import (
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
)

func TestLaggingVoterIsStalledUnlessItGetsCloser(t *testing.T) {
	id := testNodeID("far", 1)
	for gain, want := range map[int]bool{-10: true, 0: true, 10: false} { // in entries a second
		p := Progress{Timing: TimingFor(time.Second/2, 0)}

		for second := range 60 {
			q := Quorum{[]Seat{{id, UnhealthyVoter}}, []proof.Finding{{Cause: proof.Lagging, Node: id}}}
			p.MarkStalled(&q, View{
				Now:          start.Add(time.Duration(second) * time.Second),
				Self:         PeerStatus{Applied: uint64(5000 + 100*second)},
				LastStatuses: map[datadir.NodeID]PeerStatus{id: {Applied: uint64((100 + gain) * second)}},
			})

			got := slices.Contains(q.Findings, proof.Finding{Cause: proof.Stalled, Node: id})
			if got != (want && second >= 20) {
				t.Fatalf("with a gain of %d, stalled is %t after %d s", gain, got, second)
			}
		}
	}
}
