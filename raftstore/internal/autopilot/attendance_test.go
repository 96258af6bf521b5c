package autopilot

import (
	"slices"
	"testing"
	"time"
)

// A standby that has said nothing may only be cut off, and would be left with a cluster that it cannot go on with.
func TestSilentStandbyCouldGoOn(t *testing.T) {
	self, standby := healthyStatus(testNodeID("a", 0)), testNodeID("standby", 1)
	v := View{Now: time.Unix(1, 0), Self: self, Servers: []Server{{self.ID, self.Addr, true}, {ID: standby}}}

	stop := DescribeStop(v, v.Now)
	if !slices.Equal(stop.Standbys, []string{standby.Name()}) || stop.EndsCluster() {
		t.Errorf("%+v", stop)
	}
}
