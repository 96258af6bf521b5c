package drain

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func podRow(key string, kind workload.Kind, phase workload.Phase) table.Row[*workload.Pod] {
	p := &workload.Pod{Status: workload.PodStatus{Phase: phase}}
	p.Origin.Kind = kind
	return table.Row[*workload.Pod]{Key: key, Value: p}
}

func TestADrainWaitsForNeitherDaemonsNorFinishedPods(t *testing.T) {
	daemon := podRow("default/daemon", workload.DaemonSet, workload.Running)
	finished := podRow("default/job", workload.Job, workload.Succeeded)
	web := podRow("default/web", workload.Deployment, workload.Running)
	bare := podRow("default/zebra", "", workload.Pending)

	for _, c := range []struct {
		pods []table.Row[*workload.Pod]
		want string
	}{
		{nil, ""},
		{[]table.Row[*workload.Pod]{daemon, finished}, ""},
		{[]table.Row[*workload.Pod]{daemon, finished, web, bare}, "2 pods are left, such as default/web"},
	} {
		if got := describePodsLeft(c.pods); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

// A node that has come back ends the wait too; the table then refuses to delete its row.
func TestDeletionWaitsOnlyWhileANodeIsDown(t *testing.T) {
	for _, s := range []state.NodeState{state.Starting, state.Up, state.Away, state.Down, state.Lost} {
		waiting, err := whileDown(nil, state.NodeInfo{Status: state.NodeStatus{State: s}})
		if err != nil || (waiting != "") != (s == state.Down) {
			t.Errorf("%s: waiting %q, error %v", s, waiting, err)
		}
	}
}
