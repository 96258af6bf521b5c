package netpolicy

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// tableAddrs maps the names used in ruleTable to addresses.
var tableAddrs = map[string]string{
	"x": "10.0.0.1", "y": "10.0.0.2", "z": "10.0.0.3", // namespace a
	"bx": "10.0.1.1", "by": "10.0.1.2", // namespace b
	"h":  "192.168.0.1", // on node n1's network, so it is n1
	"n1": "192.168.0.1", "n2": "192.168.0.2", "out": "8.8.8.8",
	"x6": "fd00::1", "y6": "fd00::2",
}

func tableWorld() World {
	pod := func(ns, name, node string, labels clusterparts.Labels, ports ...clusterparts.PodPort) clusterparts.Pod {
		key := name
		if ns == "b" {
			key = "b" + name
		}

		p := clusterparts.Pod{
			Namespace: ns,
			Name:      name,
			Node:      node,
			Labels:    labels,
			Ports:     ports,
			Addrs:     []netip.Addr{netip.MustParseAddr(tableAddrs[key])},
		}
		if a, ok := tableAddrs[key+"6"]; ok {
			p.Addrs = append(p.Addrs, netip.MustParseAddr(a))
		}

		return p
	}

	host := pod("a", "h", "n1", clusterparts.Labels{"app": "h"})
	host.HostNetwork = true
	return World{
		Namespaces: []clusterparts.Namespace{
			{Name: "a", Labels: clusterparts.Labels{"team": "red"}},
			{Name: "b", Labels: clusterparts.Labels{"team": "blue"}},
		},
		Pods: []clusterparts.Pod{
			pod("a", "x", "n1", clusterparts.Labels{"app": "x", "k": ""}, clusterparts.PodPort{Name: "web", Port: 8080},
				clusterparts.PodPort{Name: "dns", Port: 53}, clusterparts.PodPort{
					Name:     "dns",
					Protocol: "UDP",
					Port:     5353,
				}),
			pod("a", "y", "n1", clusterparts.Labels{"app": "y", "k": "v"}, clusterparts.PodPort{
				Name: "web",
				Port: 9090,
			}),
			pod("a", "z", "n2", clusterparts.Labels{"app": "z"}),
			pod("b", "x", "n2", clusterparts.Labels{"app": "x"}, clusterparts.PodPort{Name: "web", Port: 7070}),
			pod("b", "y", "n2", clusterparts.Labels{"app": "y"}),
			host,
		},
		Nodes: []clusterparts.Node{
			{Name: "n1", Addrs: []netip.Addr{netip.MustParseAddr("192.168.0.1")}},
			{Name: "n2", Addrs: []netip.Addr{netip.MustParseAddr("192.168.0.2")}},
		},
	}
}

// ruleTable covers the semantics of NetworkPolicy v1. A case is the spec of one policy in namespace a, which selects
// pod y by default, and flows as "from>to protocol/port" with + (allowed) or - (denied).
var ruleTable = []struct{ rule, spec, flows string }{
	{"types absent: ingress only", `"ingress":[]`, "x>y TCP/80 -, y>x TCP/80 +"},
	{"types absent, egress empty: egress stays open", `"egress":[]`, "y>x TCP/80 +, x>y TCP/80 -"},
	{"types absent, egress null", `"egress":null`, "y>x TCP/80 +"},
	{"types empty list", `"policyTypes":[],"egress":[]`, "y>x TCP/80 +, x>y TCP/80 -"},
	{"types absent, one egress rule: both", `"egress":[{"to":[{"podSelector":{"matchLabels":{"app":"x"}}}]}]`, "y>x TCP/80 +, y>z TCP/80 -, x>y TCP/80 -"},
	{"types Egress, egress absent: nothing goes out", `"policyTypes":["Egress"]`, "y>x TCP/80 -, x>y TCP/80 +"},
	{"types Egress, egress empty", `"policyTypes":["Egress"],"egress":[]`, "y>x TCP/80 -, x>y TCP/80 +"},

	{"rules of a direction not in types are ignored", `"policyTypes":["Egress"],"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":"z"}}}]}],"egress":[{}]`, "x>y TCP/80 +, y>x TCP/80 +"},
	{"the other way round", `"policyTypes":["Ingress"],"ingress":[{}],"egress":[]`, "x>y TCP/80 +, y>x TCP/80 +"},

	{"ingress absent: nothing", `"policyTypes":["Ingress"]`, "x>y TCP/80 -, out>y TCP/80 -"},
	{"ingress null: nothing", `"policyTypes":["Ingress"],"ingress":null`, "x>y TCP/80 -"},
	{"ingress empty: nothing", `"policyTypes":["Ingress"],"ingress":[]`, "x>y TCP/80 -"},
	{"one empty rule: everything", `"ingress":[{}]`, "x>y TCP/80 +, bx>y UDP/1 +, out>y SCTP/9 +, x>y ICMP/0 +"},
	{"one empty egress rule: everything", `"policyTypes":["Egress"],"egress":[{}]`, "y>x TCP/80 +, y>out UDP/53 +, y>n2 ICMP/0 +"},

	{"from absent", `"ingress":[{"ports":[{"port":80}]}]`, "x>y TCP/80 +, out>y TCP/80 +, x>y TCP/81 -"},
	{"from empty", `"ingress":[{"from":[],"ports":[{"port":80}]}]`, "x>y TCP/80 +, out>y TCP/80 +, x>y TCP/81 -"},
	{"ports absent", `"ingress":[{"from":[{"podSelector":{}}]}]`, "x>y TCP/80 +, x>y UDP/81 +, x>y ICMP/0 +, bx>y TCP/80 -"},
	{"ports empty", `"ingress":[{"from":[{"podSelector":{}}],"ports":[]}]`, "x>y TCP/80 +, x>y UDP/81 +, bx>y TCP/80 -"},
	{"to empty", `"policyTypes":["Egress"],"egress":[{"to":[],"ports":[{"port":80}]}]`, "y>x TCP/80 +, y>out TCP/80 +, y>x TCP/81 -"},

	{"podSelector alone: the policy's own namespace", `"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":"x"}}}]}]`, "x>y TCP/80 +, bx>y TCP/80 -"},
	{"namespaceSelector alone: all its pods", `"ingress":[{"from":[{"namespaceSelector":{"matchLabels":{"team":"blue"}}}]}]`, "bx>y TCP/80 +, by>y TCP/80 +, x>y TCP/80 -"},
	{"both in one item: and", `"ingress":[{"from":[{"namespaceSelector":{"matchLabels":{"team":"blue"}},"podSelector":{"matchLabels":{"app":"x"}}}]}]`, "bx>y TCP/80 +, by>y TCP/80 -, x>y TCP/80 -"},
	{"two items: or", `"ingress":[{"from":[{"namespaceSelector":{"matchLabels":{"team":"blue"}}},{"podSelector":{"matchLabels":{"app":"x"}}}]}]`, "bx>y TCP/80 +, by>y TCP/80 +, x>y TCP/80 +, z>y TCP/80 -"},
	{"two rules: or", `"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":"x"}}}],"ports":[{"port":80}]},{"from":[{"podSelector":{"matchLabels":{"app":"z"}}}],"ports":[{"port":81}]}]`, "x>y TCP/80 +, x>y TCP/81 -, z>y TCP/81 +, z>y TCP/80 -"},
	{"a namespace's name is a label of it", `"ingress":[{"from":[{"namespaceSelector":{"matchLabels":{"kubernetes.io/metadata.name":"b"}}}]}]`, "bx>y TCP/80 +, x>y TCP/80 -"},

	{"an empty namespaceSelector is all pods, not the world", `"ingress":[{"from":[{"namespaceSelector":{}}]}]`, "x>y TCP/80 +, bx>y TCP/80 +, out>y TCP/80 -, n2>y TCP/80 -"},
	{"an empty podSelector is the namespace, not the world", `"ingress":[{"from":[{"podSelector":{}}]}]`, "x>y TCP/80 +, out>y TCP/80 -, n2>y TCP/80 -"},
	{"outside and nodes match blocks", `"ingress":[{"from":[{"ipBlock":{"cidr":"8.0.0.0/8"}},{"ipBlock":{"cidr":"192.168.0.2/32"}}]}]`, "out>y TCP/80 +, n2>y TCP/80 +, x>y TCP/80 -"},

	{"NotIn matches an absent key", `"ingress":[{"from":[{"podSelector":{"matchExpressions":[{"key":"k","operator":"NotIn","values":["v"]}]}}]}]`, "z>y TCP/80 +, x>y TCP/80 +, y6>y6 TCP/1 +"},
	{"DoesNotExist", `"ingress":[{"from":[{"podSelector":{"matchExpressions":[{"key":"k","operator":"DoesNotExist"}]}}]}]`, "z>y TCP/80 +, x>y TCP/80 -"},
	{"an empty value needs the key", `"ingress":[{"from":[{"podSelector":{"matchLabels":{"k":""}}}]}]`, "x>y TCP/80 +, z>y TCP/80 -"},

	{"protocol absent: TCP", `"ingress":[{"ports":[{"port":80}]}]`, "x>y TCP/80 +, x>y UDP/80 -, x>y SCTP/80 -, x>y ICMP/0 -"},
	{"port absent: all of the protocol", `"ingress":[{"ports":[{"protocol":"UDP"}]}]`, "x>y UDP/1 +, x>y UDP/65535 +, x>y TCP/1 -"},
	{"ports with an empty item: all TCP", `"ingress":[{"ports":[{}]}]`, "x>y TCP/1 +, x>y TCP/65535 +, x>y UDP/1 -, x>y ICMP/0 -"},
	{"SCTP", `"ingress":[{"ports":[{"protocol":"SCTP","port":7777}]}]`, "x>y SCTP/7777 +, x>y TCP/7777 -"},

	{"named port, ingress: of the target", `"ingress":[{"ports":[{"port":"web"}]}]`, "x>y TCP/9090 +, x>y TCP/8080 -, x>y TCP/80 -"},
	{"named port, egress: of the peer, each its own", `"policyTypes":["Egress"],"egress":[{"ports":[{"port":"web"}]}]`, "y>x TCP/8080 +, y>bx TCP/7070 +, y>x TCP/7070 -, y>bx TCP/8080 -, y>out TCP/8080 -, y>out TCP/9090 -, y>z TCP/8080 -"},
	{"named port, egress to a block: still a pod's", `"policyTypes":["Egress"],"egress":[{"to":[{"ipBlock":{"cidr":"0.0.0.0/0"}}],"ports":[{"port":"web"}]}]`, "y>x TCP/8080 +, y>out TCP/8080 -, y>x TCP/9090 -"},
	{"one name, two protocols", `"podSelector":{"matchLabels":{"app":"x"}},"ingress":[{"ports":[{"port":"dns"},{"port":"dns","protocol":"UDP"}]}]`, "y>x TCP/53 +, y>x UDP/5353 +, y>x UDP/53 -, y>x TCP/5353 -"},
	{"a name that the pod does not have", `"ingress":[{"ports":[{"port":"dns"}]}]`, "x>y TCP/53 -"},

	{"endPort is inclusive", `"ingress":[{"ports":[{"port":80,"endPort":82}]}]`, "x>y TCP/79 -, x>y TCP/80 +, x>y TCP/82 +, x>y TCP/83 -"},
	{"endPort may equal port", `"ingress":[{"ports":[{"port":80,"endPort":80}]}]`, "x>y TCP/80 +, x>y TCP/81 -"},

	{"except is a hole", `"ingress":[{"from":[{"ipBlock":{"cidr":"8.0.0.0/8","except":["8.8.8.0/24"]}}]}]`, "out>y TCP/80 -"},
	{"except is a hole in that item only", `"ingress":[{"from":[{"ipBlock":{"cidr":"8.0.0.0/8","except":["8.8.8.0/24"]}},{"ipBlock":{"cidr":"8.8.0.0/16"}}]}]`, "out>y TCP/80 +"},
	{"a block is of one family", `"ingress":[{"from":[{"ipBlock":{"cidr":"0.0.0.0/0"}}]}]`, "x>y TCP/80 +, x6>y6 TCP/80 -"},
	{"pods match blocks too", `"ingress":[{"from":[{"ipBlock":{"cidr":"10.0.0.1/32"}}]}]`, "x>y TCP/80 +, z>y TCP/80 -"},

	{"a node reaches its own pods, other nodes do not", `"policyTypes":["Ingress"]`, "n1>y TCP/80 +, n2>y TCP/80 -"},
	{"ingress alone: what a pod sends to its node is policy", `"policyTypes":["Egress"]`, "y>n1 TCP/80 -"},
	{"a host-network pod is its node", `"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":"h"}}}]}]`, "n1>y TCP/80 +, n2>y TCP/80 -"},
	{"a host-network pod is selected by nothing", `"podSelector":{},"policyTypes":["Ingress"]`, "x>h TCP/80 +, out>h TCP/80 +"},
	{"a host-network pod as a peer", `"podSelector":{"matchLabels":{"app":"z"}},"ingress":[{"from":[{"podSelector":{"matchLabels":{"app":"h"}}}]}]`, "h>z TCP/80 -"},

	{"a pod to itself", `"policyTypes":["Ingress","Egress"]`, "y>y TCP/80 +, y6>y6 UDP/1 +"},
}

func TestRuleTable(t *testing.T) {
	for _, c := range ruleTable {
		t.Run(c.rule, func(t *testing.T) {
			spec := c.spec
			if !strings.HasPrefix(spec, `"podSelector"`) {
				spec = `"podSelector":{"matchLabels":{"app":"y"}},` + spec
			}

			o, err := Decode(
				strings.NewReader(
					`{"apiVersion":"networking.k8s.io/v1","kind":"NetworkPolicy","metadata":{"name":"p","namespace":"a"},"spec":{` + spec + `}}`,
				),
			)
			if err != nil {
				t.Fatal(err)
			}

			w := tableWorld()
			p := mustNew(t, w, o.Policies...)
			twin := oracle{w: w, o: o}
			for _, line := range strings.Split(c.flows, ", ") {
				ends, rest, _ := strings.Cut(line, " ")
				src, dst, _ := strings.Cut(ends, ">")

				port, want, _ := strings.Cut(rest, " ")
				proto, port, _ := strings.Cut(port, "/")
				addr := func(name, port string) netip.AddrPort {
					return netip.AddrPortFrom(netip.MustParseAddr(tableAddrs[name]),
						netip.MustParseAddrPort("0.0.0.0:"+port).Port())
				}

				f := Flow{Src: addr(src, "0"), Dst: addr(dst, port), Proto: clusterparts.Protocol(proto)}
				if d := p.Allowed(f); d.Allow != (want == "+") {
					t.Errorf("%s: got\n%s", line, p.Explain(f))
				}
				if e, i := twin.allowed(f); (e && i) != (want == "+") {
					t.Errorf("%s: the oracle says egress %v, ingress %v", line, e, i)
				}
			}
		})
	}
}

// The number of a named port changes when a pod is replaced by another of the same name.
func TestNamedPortMoves(t *testing.T) {
	tr, err := NewTracker(TrackerConfig{})
	if err != nil {
		t.Fatal(err)
	}

	web := func(port uint16) clusterparts.Pod {
		return clusterparts.Pod{
			Namespace: "a",
			Name:      "web",
			Addrs:     []netip.Addr{netip.MustParseAddr("10.0.0.1")},
			Ports:     []clusterparts.PodPort{{Name: "web", Port: port}},
		}
	}

	steps := []error{
		tr.SetNamespace(clusterparts.Namespace{Name: "a"}),
		tr.SetPolicy(NetworkPolicy{
			Namespace:   "a",
			Name:        "p",
			PodSelector: mustSelector(t, ""),
			Ingress:     []Rule{{Ports: []Port{{Name: "web"}}}},
		}),
		tr.SetPod(web(80)), tr.Sync(1),
	}

	before := tr.Policies()
	steps = append(steps, tr.SetPod(web(81)))
	if err := errors.Join(steps...); err != nil {
		t.Fatal(err)
	}

	f80 := Flow{Src: addrPort("8.8.8.8:1"), Dst: addrPort("10.0.0.1:80")}
	f81 := Flow{Src: addrPort("8.8.8.8:1"), Dst: addrPort("10.0.0.1:81")}

	now := tr.Policies()
	if !before.Allowed(f80).Allow || before.Allowed(f81).Allow || now.Allowed(f80).Allow || !now.Allowed(f81).Allow {
		t.Errorf("before: %s%snow: %s%s", before.Explain(f80), before.Explain(f81), now.Explain(f80), now.Explain(f81))
	}
}
