package glue_test

import (
	"fmt"
	"net/netip"
	"reflect"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/membership"
)

func TestSchedulerNodes(t *testing.T) {
	const unreachable = "[node.kubernetes.io/unreachable:NoSchedule]"
	alive := func(a membership.Attributes) membership.Member {
		return membership.Member{State: membership.Alive, Attributes: a}
	}

	for i, c := range []struct {
		member membership.Member
		want   string
	}{
		{alive(membership.Attributes{}), "[]"},
		{alive(membership.Attributes{Cordoned: true}), "cordoned []"},
		{alive(membership.Attributes{Draining: true}), "cordoned [node.kubernetes.io/unschedulable:NoExecute]"},
		{alive(membership.Attributes{Taints: []string{"gpu=a:NoSchedule"}}), "[gpu=a:NoSchedule]"},
		{alive(membership.Attributes{Taints: []string{"gpu"}}), "cordoned []"},
		{alive(membership.Attributes{Conditions: map[string]string{"DiskPressure": ""}}), "[node.kubernetes.io/disk-pressure:NoSchedule]"},
		{alive(membership.Attributes{Conditions: map[string]string{"too hot": "", "too wet": ""}}), "[node.kubernetes.io/condition:NoSchedule]"},
		{membership.Member{State: membership.Suspect, Agreed: true}, unreachable},
		{membership.Member{State: membership.Failed}, unreachable},
		{membership.Member{State: membership.Failed, Agreed: true, Degraded: true}, unreachable},
		{membership.Member{State: membership.Failed, Agreed: true}, "missing"},
		{membership.Member{State: membership.Stopped}, "missing"},
		{membership.Member{State: membership.Left}, "missing"},
	} {
		c.member.Name = "n1"
		nodes := glue.SchedulerNodes(clusterparts.Of(membership.Member.Key, c.member))

		got := "missing"
		for _, node := range must(clusterparts.Collect(t.Context(), nodes)) {
			check(node.Validate())
			got = fmt.Sprint(node.Taints)
			if node.Unschedulable {
				got = "cordoned " + got
			}
		}

		if got != c.want {
			t.Errorf("case %d: the node is %s, want %s", i, got, c.want)
		}
	}
}

func TestNetworkNodes(t *testing.T) {
	gossip, other := netip.MustParseAddrPort("10.0.0.1:7946"), netip.MustParseAddr("fd00::1")
	labels := clusterparts.Labels{clusterparts.LabelZone: "a"}

	members := clusterparts.Of(membership.Member.Key,
		membership.Member{Name: "left", State: membership.Left, Addr: gossip},
		membership.Member{Name: "never-met", State: membership.Stopped},
		membership.Member{Name: "failed", State: membership.Failed, Addr: gossip,
			Attributes: membership.Attributes{Labels: labels, Addrs: []netip.Addr{other}}})

	got := must(clusterparts.Collect(t.Context(), glue.NetworkNodes(members)))
	want := map[string]clusterparts.Node{
		"failed": {Name: "failed", Labels: labels, Addrs: []netip.Addr{gossip.Addr(), other}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the nodes are %v, want %v", got, want)
	}
}
