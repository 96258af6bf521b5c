package csi

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestTaintedOrCordonedWorkerIsNoHome(t *testing.T) {
	for name, i := range map[string]cluster.NodeInfo{
		"open":     {},
		"cordoned": {Cordoned: true},
		"tainted":  {Taints: []scheduler.Taint{{Key: "edge", Effect: scheduler.NoSchedule}}},
	} {
		i.Status = cluster.NodeStatus{Worker: true, State: cluster.Up}
		if got := isOpenWorker(i); got != (name == "open") {
			t.Errorf("%s: %v", name, got)
		}
	}
}
