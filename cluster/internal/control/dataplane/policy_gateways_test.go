package dataplane

import (
	"encoding/json"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/netpolicy"
)

func nodeWithGateway(namespace string) state.NodeInfo {
	return state.NodeInfo{Name: "edge", Status: state.NodeStatus{
		Prefixes:       []netip.Prefix{netip.MustParsePrefix("10.244.7.0/24")},
		Gateway:        &state.GatewayPod{Namespace: namespace, Labels: clusterparts.Labels{"app": "gateway"}},
		NodeAttributes: state.NodeAttributes{Addrs: []netip.Addr{netip.MustParseAddr("192.168.0.7")}},
	}}
}

// feederAdmitting has a pod that admits only the peer.
func feederAdmitting(t *testing.T, peer string) *policyFeeder {
	var p netpolicy.NetworkPolicy
	check(t, json.Unmarshal([]byte(`{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
		"metadata": {"namespace": "team", "name": "p"},
		"spec": {"podSelector": {}, "ingress": [{"from": [{`+peer+`}]}]}}`), &p))

	f := feederWithClient(t)
	f.SeeGateway = func([]netip.Addr) {}
	check(t, f.feedPolicy(p))
	return f
}

func admits(t *testing.T, f *policyFeeder, from string) bool {
	check(t, f.syncPolicies(1))
	source, target := netip.AddrPortFrom(netip.MustParseAddr(from), 0), netip.AddrPortFrom(clientAddrs[0], 80)
	return f.Policy.Admit(t.Context(), source, target, clusterparts.TCP) == nil
}

func TestRulesThatAdmitAGateway(t *testing.T) {
	const inEdge = `"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "edge"}}`
	for peer, want := range map[string]struct{ gateway, machine bool }{
		inEdge:   {gateway: true},
		anywhere: {gateway: true},
		anywhere + `, "podSelector": {"matchLabels": {"app": "gateway"}}`: {gateway: true},
		inEdge + `, "podSelector": {"matchLabels": {"app": "other"}}`:     {},
		inSystem:                                {},
		`"podSelector": {}`:                     {},
		`"ipBlock": {"cidr": "192.168.0.0/24"}`: {gateway: true, machine: true},
		`"ipBlock": {"cidr": "10.244.7.1/32"}`:  {gateway: true},
		`"ipBlock": {"cidr": "192.168.0.0/24", "except": ["192.168.0.7/32"]}`: {},
		`"ipBlock": {"cidr": "192.168.1.0/24"}`:                               {},
	} {
		f := feederAdmitting(t, peer)
		check(t, f.feedNode(t.Context(), nodeWithGateway("edge")))
		gateway, machine := admits(t, f, "10.244.7.255"), admits(t, f, "192.168.0.7")
		if gateway != want.gateway || machine != want.machine {
			t.Errorf("%s admits the gateway: %v, its machine: %v; want %+v", peer, gateway, machine, want)
		}

		check(t, f.withdrawNode("edge"))
		if admits(t, f, "10.244.7.255") || len(f.podsIn) > 0 {
			t.Errorf("%s admits the gateway of a node that is gone, or pods are left: %v", peer, f.podsIn)
		}
	}
}

func TestAGatewayChangesItsNamespace(t *testing.T) {
	f := feederAdmitting(t, `"namespaceSelector": {"matchLabels": {"role": "edge"}}`)
	check(t, f.feedNamespace(clusterparts.Namespace{Name: "a", Labels: clusterparts.Labels{"role": "edge"}}))

	for _, namespace := range []string{"a", "b", "a"} {
		check(t, f.feedNode(t.Context(), nodeWithGateway(namespace)))
		if got := admits(t, f, "10.244.7.255"); got != (namespace == "a") {
			t.Errorf("the gateway in %s is admitted: %v", namespace, got)
		}
	}
}

func TestAWorkerBehindATunnelGainsNothingByItsAddress(t *testing.T) {
	for _, c := range []struct {
		isWorker   bool
		tunnel     string
		block      string
		isAdmitted bool
	}{
		{true, "key", "192.168.0.0/24", false},
		{true, "key", "10.244.7.1/32", true},
		{true, "", "192.168.0.0/24", true},
		{false, "key", "192.168.0.0/24", true},
	} {
		node := nodeWithGateway("edge")
		node.Status.Worker, node.Status.Tunnel = c.isWorker, c.tunnel

		f := feederAdmitting(t, `"ipBlock": {"cidr": "`+c.block+`"}`)
		check(t, f.feedNode(t.Context(), node))
		if got := admits(t, f, "10.244.7.255"); got != c.isAdmitted {
			t.Errorf("%+v: the gateway is admitted: %v", c, got)
		}
	}
}
