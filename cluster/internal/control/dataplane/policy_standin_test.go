package dataplane

import (
	"encoding/json"
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
)

var (
	resolverAddrs = []netip.Addr{netip.MustParseAddr("169.254.53.53"), netip.MustParseAddr("fd8c:7a31:5e0b::53")}
	clientAddrs   = []netip.Addr{netip.MustParseAddr("10.244.0.2"), netip.MustParseAddr("fd00::2")}
)

const (
	inSystem   = `"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}}`
	dnsPods    = inSystem + `, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}`
	anywhere   = `"namespaceSelector": {}`
	bothPorts  = `{"port": 53, "protocol": "UDP"}, {"port": 53}`
	denyAllOut = `{"action": "Deny", "to": [{"networks": ["0.0.0.0/0", "::/0"]}]}`
)

func check(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// feederWithClient has one pod, in the namespace "team".
func feederWithClient(t *testing.T) *policyFeeder {
	tracker, err := netpolicy.NewTracker(netpolicy.TrackerConfig{})
	check(t, err)

	f := newPolicyFeeder(&Planes{Policy: tracker, Resolvers: resolverAddrs}, 0)
	client := clusterparts.Pod{Namespace: "team", Name: "client", Addrs: clientAddrs}
	check(t, f.feedNamespace(implicitNamespace("team")), tracker.SetPod(client))
	return f
}

func egressPolicy(t *testing.T, peer, ports string) (p netpolicy.NetworkPolicy) {
	check(t, json.Unmarshal([]byte(`{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
		"metadata": {"namespace": "team", "name": "p"},
		"spec": {"podSelector": {}, "egress": [{"to": [{`+peer+`}], "ports": [`+ports+`]}]}}`), &p))
	return p
}

// wantOpen compares what the client reaches at each address of the resolver: "udp" and "tcp" on port 53, and "ssh".
func wantOpen(t *testing.T, f *policyFeeder, want string) {
	t.Helper()
	for i, addr := range resolverAddrs {
		var open []string
		try := func(name string, protocol clusterparts.Protocol, port uint16) {
			from := netip.AddrPortFrom(clientAddrs[i], 40000)
			if f.Policy.Admit(t.Context(), from, netip.AddrPortFrom(addr, port), protocol) == nil {
				open = append(open, name)
			}
		}

		check(t, f.Policy.Sync(1))
		try("udp", clusterparts.UDP, 53)
		try("tcp", clusterparts.TCP, 53)
		try("ssh", clusterparts.TCP, 22)
		if got := strings.Join(open, " "); got != want {
			t.Errorf("%v has %q open; want %q", addr, got, want)
		}
	}
}

func TestRuleForDNSPodsAdmitsTheResolver(t *testing.T) {
	for name, c := range map[string]struct{ peer, ports, want string }{
		"the usual rule":      {dnsPods, bothPorts, "udp tcp"},
		"only UDP":            {inSystem, `{"port": 53, "protocol": "UDP"}`, "udp"},
		"all of all pods":     {anywhere, "", "udp tcp"},
		"all of TCP":          {anywhere, `{"protocol": "TCP"}`, "tcp"},
		"a range":             {anywhere, `{"port": 1, "endPort": 100}`, "tcp"},
		"one more port":       {dnsPods, bothPorts + `, {"port": 22}`, "udp tcp"},
		"named ports":         {dnsPods, `{"port": "dns", "protocol": "UDP"}, {"port": "dns-tcp"}`, "udp tcp"},
		"a name, but not UDP": {dnsPods, `{"port": "dns"}`, ""},
		"another port":        {dnsPods, `{"port": 22}`, ""},
		"its own namespace":   {`"podSelector": {}`, bothPorts, ""},
		"other pods":          {inSystem + `, "podSelector": {"matchLabels": {"k8s-app": "x"}}`, bothPorts, ""},
		"other addresses":     {`"ipBlock": {"cidr": "10.0.0.0/8"}`, bothPorts, ""},
	} {
		t.Run(name, func(t *testing.T) {
			f := feederWithClient(t)
			check(t, f.feedPolicy(egressPolicy(t, c.peer, c.ports)))
			wantOpen(t, f, c.want)
		})
	}
}

func TestResolverFollowsTheLabelsOfItsNamespace(t *testing.T) {
	f := feederWithClient(t)
	check(t, f.feedPolicy(egressPolicy(t, `"namespaceSelector": {"matchLabels": {"role": "system"}}`, bothPorts)))
	wantOpen(t, f, "")

	system := clusterparts.Namespace{Name: "kube-system", Labels: clusterparts.Labels{"role": "system"}}
	check(t, f.feedNamespace(system))
	wantOpen(t, f, "udp tcp")

	check(t, f.withdrawNamespace(system.Name))
	wantOpen(t, f, "")

	// A policy that is gone does not come back with the next labels.
	check(t, f.withdrawPolicy("team/p"))
	check(t, f.feedNamespace(system))
	wantOpen(t, f, "udp tcp ssh")
}

func TestClusterRuleForDNSPodsAdmitsTheResolver(t *testing.T) {
	const toDNS = `"to": [{"pods": {` + dnsPods + `}}]`
	for name, c := range map[string]struct{ rules, want string }{
		"accept its port": {
			`{"action": "Accept", ` + toDNS + `, "protocols": [{"udp": {"destinationPort": {"number": 53}}}]}, ` +
				denyAllOut,
			"udp",
		},
		"accept by name": {
			`{"action": "Accept", ` + toDNS + `, "protocols": [{"destinationNamedPort": "dns"}]}, ` + denyAllOut,
			"udp",
		},
		"pass all pods": {
			`{"action": "Pass", "to": [{"namespaces": {}}]}, ` + denyAllOut,
			"",
		},
		"room for one more rule": {strings.Repeat(`{"action": "Accept", `+toDNS+`}, `, 23) + denyAllOut, "udp tcp"},
		"no room, and valid":     {strings.Repeat(`{"action": "Accept", `+toDNS+`}, `, 24) + denyAllOut, ""},
		"accept late":            {denyAllOut + `, {"action": "Accept", ` + toDNS + `}`, ""},
		"deny all pods":          {`{"action": "Deny", "to": [{"namespaces": {}}]}`, "udp tcp ssh"},
	} {
		t.Run(name, func(t *testing.T) {
			var p netpolicy.ClusterPolicy
			check(t, json.Unmarshal([]byte(`{"apiVersion": "policy.networking.k8s.io/v1alpha2",
				"kind": "ClusterNetworkPolicy", "metadata": {"name": "p"},
				"spec": {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}},
				"egress": [`+c.rules+`]}}`), &p))

			f := feederWithClient(t)
			check(t, f.feedClusterPolicy(p))
			wantOpen(t, f, c.want)
		})
	}
}
