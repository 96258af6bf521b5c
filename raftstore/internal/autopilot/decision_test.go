package autopilot

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

func TestOnlyAPileOfUnheardLearnersIsRemovedEarly(t *testing.T) {
	for learners, isRemoved := range map[int]bool{datadir.MaxVoters: false, datadir.MaxVoters + 1: true} {
		self := healthyStatus(testNodeID("a", 0))
		v := View{Now: time.Unix(1, 0), Term: 1, Self: self, Servers: []Server{{self.ID, self.Addr, true}}}
		for i := range learners {
			v.Servers = append(v.Servers, Server{ID: testNodeID(fmt.Sprint("old", i), i+1)})
		}

		planner := &Planner{Timing: TimingFor(500*time.Millisecond, 0)}
		if step, _ := planner.NextStep(v); step.Kind != None {
			t.Errorf("%d learners, right after the election: %+v", learners, step)
		}

		v.Now = v.Now.Add(planner.Stabilization)
		if step, _ := planner.NextStep(v); (step.Kind == Remove) != isRemoved {
			t.Errorf("%d learners, after %v: %+v", learners, planner.Stabilization, step)
		}
	}
}
