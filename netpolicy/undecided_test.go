package netpolicy

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// The namespace a is not set, and b is. Each case is tried with the selector as the subject and as the peer.
func TestNamespaceThatIsNotSet(t *testing.T) {
	inB := testPod("y", "y", "10.0.0.2")
	inB.Namespace = "b"
	w := World{
		Namespaces: []clusterparts.Namespace{{Name: "b"}},
		Pods:       []clusterparts.Pod{testPod("x", "x", "10.0.0.1"), inB},
	}
	flow := Flow{Src: addrPort("10.0.0.1:1"), Dst: addrPort("10.0.0.2:80")}
	all := ClusterPeer{Namespaces: mustSelector(t, "")}

	for _, c := range []struct {
		selector     string
		action, next Action // next is the action of a later policy for all pods
		allow        bool
	}{
		{"", Deny, Accept, false},
		{"", Accept, Deny, true},
		{namespaceNameLabel + "=a", Deny, Accept, false},
		{namespaceNameLabel + "=a", Accept, Deny, true},
		{namespaceNameLabel + "=a", Pass, Deny, true},
		{namespaceNameLabel + "=c", Deny, Accept, true},
		{namespaceNameLabel + "=c,env=prod", Deny, Accept, true},
		{namespaceNameLabel + "=a,env=prod", Deny, Accept, false},
		{"env=prod", Deny, Accept, false},
		{"env=prod", Pass, Accept, false},
		{"env!=prod", Accept, Deny, false},
		{"env=prod", Accept, Accept, true},
	} {
		chosen := ClusterPeer{Namespaces: mustSelector(t, c.selector)}
		rules := func(action Action, peer ClusterPeer) []ClusterRule {
			return []ClusterRule{{Action: action, Peers: []ClusterPeer{peer}}}
		}

		for role, policies := range map[string][]ClusterPolicy{
			"subject": {
				{Name: "first", Tier: Admin, Subject: chosen, Egress: rules(c.action, all)},
				{Name: "next", Tier: Admin, Priority: 1, Subject: all, Egress: rules(c.next, all)},
			},
			"peer": {
				{Name: "first", Tier: Admin, Subject: all, Ingress: rules(c.action, chosen)},
				{Name: "next", Tier: Admin, Priority: 1, Subject: all, Ingress: rules(c.next, all)},
			},
		} {
			p := newPolicies(t, w, Objects{ClusterPolicies: policies})
			if p.Allowed(flow).Allow != c.allow {
				t.Errorf("%s with the %s %q, then %s:\n%s", c.action, role, c.selector, c.next, p.Explain(flow))
			}
		}
	}
}

func TestRulesForUndecidedPeersKeepTheNumbersOfRules(t *testing.T) {
	all, prod := ClusterPeer{Namespaces: mustSelector(t, "")}, ClusterPeer{Namespaces: mustSelector(t, "env=prod")}
	w := World{Pods: []clusterparts.Pod{testPod("x", "x", "10.0.0.1"), testPod("y", "y", "10.0.0.2")}}
	p := newPolicies(t, w, Objects{ClusterPolicies: []ClusterPolicy{{
		Name: "p", Tier: Admin, Subject: all, Ingress: []ClusterRule{
			{Action: Pass, Peers: []ClusterPeer{prod}, Ports: []Port{{Port: 80}}},
			{Action: Deny, Peers: []ClusterPeer{all}},
		},
	}}})

	for rule, dst := range []string{"10.0.0.2:80", "10.0.0.2:81"} {
		flow := Flow{Src: addrPort("10.0.0.1:1"), Dst: addrPort(dst)}
		if step := p.Allowed(flow).Ingress; step.Why != Refused || step.By()[0].Rule != rule {
			t.Errorf("want rule %d:\n%s", rule, p.Explain(flow))
		}
	}
}

func TestUndecidedSubjectRestrictsDNS(t *testing.T) {
	world := []ClusterPeer{{Networks: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}}}
	w := World{Pods: []clusterparts.Pod{testPod("x", "x", "10.0.0.1")}}
	p := newPolicies(t, w, Objects{ClusterPolicies: []ClusterPolicy{
		{
			Name: "names", Tier: Admin, Subject: ClusterPeer{Namespaces: mustSelector(t, "env=prod")},
			RestrictDNS: true, PublicDNS: true,
		},
		{
			Name: "out", Tier: Admin, Subject: ClusterPeer{Namespaces: mustSelector(t, "")},
			Egress: []ClusterRule{{Action: Accept, Peers: world}},
		},
	}})

	names := p.Names(netip.MustParseAddr("10.0.0.1"), nil)
	if names == nil || names.Allows("www.example.org") || names.AllowsNamespace("a") {
		t.Error("the pod resolves more than it may under some labels of its namespace")
	}
}
