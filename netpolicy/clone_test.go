package netpolicy

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
)

// expectCopied passes value to set, and checks that part has kept nothing that the caller can edit.
func expectCopied[T any](t *testing.T, part any, value T, set func(T) error) {
	t.Helper()
	must(t, set(value))
	if paths := aliastest.Shared(part, value); len(paths) > 0 {
		t.Errorf("%T: %v", value, paths)
	}
}

func TestObjectsAreCopied(t *testing.T) {
	for seed := range uint64(8) {
		all := new(clusterparts.Selector)
		networks := []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}
		block := &Block{CIDR: netip.MustParsePrefix("10.0.0.0/8"), Except: networks}
		rules := []Rule{{Peers: []Peer{{Namespaces: all, Pods: all}, {Block: block}}, Ports: []Port{{Port: 80}}}}
		pods := ClusterPeer{Namespaces: all, Pods: all}
		peers := []ClusterPeer{pods, {Nodes: all}, {Networks: networks}, {DomainNames: []string{"a.example"}}}

		pod := aliastest.Fill(clusterparts.Pod{Namespace: "n1", Name: "a"}, seed, clusterparts.Pod.Validate)
		node := aliastest.Fill(clusterparts.Node{Name: "node1"}, seed, validateNodeInput)
		namespace := clusterparts.Namespace{Name: "n1", Labels: clusterparts.Labels{namespaceNameLabel: "n1"}}
		policy := aliastest.Fill(
			NetworkPolicy{Namespace: "n1", Name: "a", PodSelector: all, Types: []Direction{Egress}, Egress: rules},
			seed, NetworkPolicy.Validate)
		clusterPolicy := aliastest.Fill(ClusterPolicy{Name: "a", Tier: Admin, Subject: pods,
			Ingress: []ClusterRule{{Action: Deny, Peers: peers[:1], Ports: []Port{{Port: 80}}}},
			Egress:  []ClusterRule{{Action: Accept, Peers: peers}},
		}, seed, ClusterPolicy.Validate)
		if seed%2 == 0 {
			pod.Unread = nil // such a pod is deferred
			node.Labels = clusterparts.Labels{clusterparts.LabelHostname: "a"}
		}

		tr := newTracker(t, TrackerConfig{})
		expectCopied(t, tr, pod, tr.SetPod)
		expectCopied(t, tr, node, tr.SetNode)
		expectCopied(t, tr, namespace, tr.SetNamespace)
		expectCopied(t, tr, policy, tr.SetPolicy)
		expectCopied(t, tr, clusterPolicy, tr.SetClusterPolicy)

		w := World{[]clusterparts.Namespace{namespace}, []clusterparts.Pod{pod}, []clusterparts.Node{node}}
		o := Objects{Policies: []NetworkPolicy{policy}, ClusterPolicies: []ClusterPolicy{clusterPolicy}}
		if paths := aliastest.Shared(newPolicies(t, w, o), []any{w, o}); len(paths) > 0 {
			t.Errorf("New: %v", paths)
		}
	}
}

func TestEditedAndSetAgain(t *testing.T) {
	addr := netip.MustParseAddr("10.0.0.2")
	pod := clusterparts.Pod{
		Namespace: "n1", Name: "db", Labels: clusterparts.Labels{"app": "db"}, Addrs: []netip.Addr{addr},
	}
	policy := NetworkPolicy{
		Namespace: "n1", Name: "a", PodSelector: mustSelector(t, "app=quarantine"),
		Ingress: []Rule{{Ports: []Port{{Port: 22}}}},
	}

	tr := newTracker(t, TrackerConfig{})
	expect := func(when string, want bool) {
		t.Helper()
		flow := Flow{Src: netip.MustParseAddrPort("10.0.0.3:1"), Dst: netip.AddrPortFrom(addr, 80)}
		if got := tr.Policies().Allowed(flow).Allow; got != want {
			t.Errorf("%s: allowed is %v", when, got)
		}
	}

	must(t, tr.SetPod(pod), tr.SetPolicy(policy))
	expect("at first", true)

	pod.Labels["app"] = "quarantine"
	must(t, tr.SetPod(pod))
	expect("after SetPod", false)

	policy.Ingress[0].Ports[0].Port = 80
	expect("before SetPolicy", false)
	must(t, tr.SetPolicy(policy))
	expect("after SetPolicy", true)
}
