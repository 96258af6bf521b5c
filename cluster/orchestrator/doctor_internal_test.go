package orchestrator

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/doctor"
	"github.com/clusterparts/clusterparts/cluster/state"
)

func TestDoctorRepeatsEachProblemOfItsNode(t *testing.T) {
	for _, c := range []struct {
		code, node string
		want       doctor.Severity
	}{
		{"OfALaterVersion", "a", doctor.Problem},
		{codeUnhealthyVoter, "a", doctor.Problem},
		{codeBackupsFail, "", doctor.Problem},
		{state.PodsUnreachable, "b", doctor.Warning},
		{codeTooFewServers, "", doctor.OK},
	} {
		report := &statusReport{Node: "a"}
		report.addProblem(c.code, c.node, "why")

		findings := new(runningNode).repeatProblems(report)
		if findings[len(findings)-1].Severity != c.want {
			t.Errorf("%+v: got %+v", c, findings)
		}
	}
}

func TestDoctorComparesTheRowsOfNodes(t *testing.T) {
	always := state.VXLAN{Mode: state.VXLANAlways, Port: 4789}
	for want, spoil := range map[string]func(a, b *state.NodeStatus){
		"network.wireguard.enabled is false on a, and true on b.": func(_, b *state.NodeStatus) { b.Tunnel = "key" },
		"network.vxlan is Always on a, and unset on b.":           func(a, _ *state.NodeStatus) { a.VXLAN = always },
		"network.vxlanPort is 4789 on a, and 1 on b.": func(a, b *state.NodeStatus) {
			a.VXLAN, b.VXLAN = always, state.VXLAN{Mode: always.Mode, Port: 1}
		},
		"no IPv6 address on b.":  func(_, b *state.NodeStatus) { b.Addrs = b.Addrs[:1] },
		"no IPv6 address on a,":  func(a, _ *state.NodeStatus) { a.Addrs = a.Addrs[:1] },
		"no IP family in common": func(a, b *state.NodeStatus) { a.Addrs, b.Addrs = a.Addrs[:1], b.Addrs[1:] },
	} {
		status := state.NodeStatus{Prefixes: []netip.Prefix{netip.MustParsePrefix("fd00:244::/120")}}
		status.Addrs = []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1")}
		own, others := cluster.NodeInfo{Name: "a", Status: status}, []cluster.NodeInfo{{Name: "b", Status: status}}
		if got := compareRows(own, others); len(got) > 0 {
			t.Fatalf("equal nodes give %+v", got)
		}

		spoil(&own.Status, &others[0].Status)
		if got := compareRows(own, others); len(got) != 1 || !strings.Contains(got[0].Text, want) {
			t.Errorf("got %+v; want %q", got, want)
		}
	}
}

func TestDoctorSaysWhatToDoNext(t *testing.T) {
	report := &statusReport{Node: "a"}
	report.addProblem(codeBackupsFail, "", "why")
	for _, node := range []string{"a", "b", "c"} {
		report.addProblem(state.DiskPressure, node, "why")
	}

	said := fmt.Sprint(new(runningNode).repeatProblems(report))
	expectWords(t, said, "runbooks.md", "Make room", `of b, c. Run "doctor" there.`)
}
