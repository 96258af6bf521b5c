package netpolicy_test

import (
	"encoding/json"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
)

func TestTrackerReportsPodsWithoutNamespace(t *testing.T) {
	for _, isIndexed := range []bool{false, true} {
		var log strings.Builder
		tracker, _ := netpolicy.NewTracker(netpolicy.TrackerConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		if isIndexed {
			tracker.Policies()
		}

		expect := func(err error, pods, lines int) {
			t.Helper()
			got := tracker.Stats().WithoutNamespace
			if err != nil || got != pods || strings.Count(log.String(), "Namespace shop") != lines {
				t.Fatalf("%v, %d pods, want %d pods and %d lines:\n%s", err, got, pods, lines, &log)
			}
		}

		expect(tracker.SetPod(clusterparts.Pod{Namespace: "shop", Name: "a"}), 1, 0)
		expect(tracker.Sync(0), 1, 1)
		expect(tracker.SetPod(clusterparts.Pod{Namespace: "shop", Name: "b"}), 2, 1)
		expect(tracker.SetNamespace(clusterparts.Namespace{Name: "shop"}), 0, 1)
		expect(tracker.DeleteNamespace("shop"), 2, 2)
		expect(errors.Join(tracker.DeletePod("shop/a"), tracker.DeletePod("shop/b")), 0, 2)
		expect(tracker.SetPod(clusterparts.Pod{Namespace: "shop", Name: "a"}), 1, 3)
	}
}

func TestNodesAndNamespacesAreSelectedByTheirNames(t *testing.T) {
	pod, node := netip.MustParseAddrPort("10.0.0.1:1"), netip.MustParseAddrPort("10.1.0.1:22")
	shop, _ := clusterparts.ParseSelector(clusterparts.LabelNamespaceName + "=shop")
	n2, _ := clusterparts.ParseSelector(clusterparts.LabelHostname + "=n2")

	policies, err := netpolicy.New(netpolicy.World{
		Namespaces: []clusterparts.Namespace{
			{Name: "shop", Labels: clusterparts.Labels{clusterparts.LabelNamespaceName: "other"}},
		},
		Pods:  []clusterparts.Pod{{Namespace: "shop", Name: "a", Addrs: []netip.Addr{pod.Addr()}}},
		Nodes: []clusterparts.Node{{Name: "n2", Addrs: []netip.Addr{node.Addr()}}},
	}, netpolicy.Objects{ClusterPolicies: []netpolicy.ClusterPolicy{{
		Name: "a", Tier: netpolicy.Admin, Subject: netpolicy.ClusterPeer{Namespaces: shop},
		Egress: []netpolicy.ClusterRule{{Action: netpolicy.Deny, Peers: []netpolicy.ClusterPeer{{Nodes: n2}}}},
	}}})

	if err != nil || policies.Allowed(netpolicy.Flow{Src: pod, Dst: node}).Allow {
		t.Errorf("the flow is not denied: %v", err)
	}
}

func TestJSONDoesNotMakeAnInvalidPolicyValid(t *testing.T) {
	all := netpolicy.ClusterPeer{Namespaces: new(clusterparts.Selector)}
	for _, policy := range []any{
		netpolicy.NetworkPolicy{Name: "a", Ingress: []netpolicy.Rule{{}}},
		netpolicy.ClusterPolicy{Name: "a", Tier: netpolicy.Admin, Subject: all, Ingress: []netpolicy.ClusterRule{
			{Action: netpolicy.Accept, Peers: []netpolicy.ClusterPeer{all}, Ports: []netpolicy.Port{}},
		}},
	} {
		if data, err := json.Marshal(policy); !errors.As(err, new(*clusterparts.FieldError)) {
			t.Errorf("got %s, %v", data, err)
		}
	}

	if _, err := json.Marshal(netpolicy.NetworkPolicy{Name: "a", PodSelector: all.Namespaces}); err != nil {
		t.Errorf("a manifest without a namespace: %v", err)
	}
}
