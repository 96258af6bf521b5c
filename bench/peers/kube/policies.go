package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"

	"github.com/mattfenwick/cyclonus/pkg/matcher"
	v1 "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// policies prints random policies, Cyclonus' verdict on every flow, and Kubernetes' validation errors for a mutated
// copy of the last policy.
func policies(out io.Writer, seed uint64) error {
	p := newPolicing(seed)
	line := struct {
		Seed    uint64       `json:"seed"`
		Objects []any        `json:"objects"`
		Ends    []netip.Addr `json:"ends"`
		Ports   []port       `json:"ports"`
		// Of flows between two ends of one family, by source, destination and port.
		Answers  string          `json:"answers"`
		Manifest json.RawMessage `json:"manifest"`
		Faults   []string        `json:"faults"`
	}{Seed: seed, Objects: p.objects, Ends: p.ends, Ports: p.ports, Answers: p.cyclonus()}

	for _, n := range p.policies {
		line.Manifest = p.manifest(n)
		if faults := validate(line.Manifest); faults != nil {
			return fmt.Errorf("Kubernetes refuses %s: %q", line.Manifest, faults)
		}
		line.Objects = append(line.Objects, line.Manifest)
	}

	line.Manifest = p.spoil(line.Manifest)
	line.Faults = validate(line.Manifest)
	return json.NewEncoder(out).Encode(line)
}

type port struct {
	Protocol v1.Protocol `json:"protocol"`
	Port     int32       `json:"port"`
}

// policing holds a few namespaces and pods, their policies, and the flows to evaluate.
type policing struct {
	*draw
	objects  []any // namespaces and pods
	spaces   map[string]*v1.Namespace
	pods     map[netip.Addr]*v1.Pod
	policies []*networking.NetworkPolicy
	ends     []netip.Addr // of pods, and some outside
	ports    []port
}

func newPolicing(seed uint64) *policing {
	p := &policing{
		draw:   &draw{Rand: rand.New(rand.NewPCG(seed, 2))},
		spaces: map[string]*v1.Namespace{},
		pods:   map[netip.Addr]*v1.Pod{},
	}

	for _, name := range namespaces {
		n := &v1.Namespace{
			TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Namespace"},
			ObjectMeta: metav1.ObjectMeta{Name: name, Labels: p.labels()},
		}
		n.Labels[v1.LabelMetadataName] = name
		p.spaces[name], p.objects = n, append(p.objects, n)
	}

	for i := range 3 + p.IntN(4) {
		p.objects = append(p.objects, p.newPod(i+1))
	}

	p.ends = append(p.ends, netip.MustParseAddr("10.0.1.1"), netip.MustParseAddr("192.0.2.1"),
		netip.MustParseAddr("fd01::1"))
	p.ports = []port{{v1.ProtocolTCP, one[int32](p.draw, 53, 80)}, {v1.ProtocolTCP, one[int32](p.draw, 81, 82, 8080)},
		{v1.ProtocolUDP, one[int32](p.draw, 53, 80, 81, 82)}, {v1.ProtocolSCTP, 80}, {"ICMP", 0}}
	for i := range 1 + p.IntN(5) {
		p.policies = append(p.policies, p.policy(fmt.Sprint("policy", i)))
	}

	return p
}

func (p *policing) labels() map[string]string {
	l := map[string]string{}
	for _, k := range labelled {
		if p.chance(65) {
			l[k] = one(p.draw, "a", "b", "")
		}
	}
	return l
}

// newPod makes a pod with an address of one family, or of both.
func (p *policing) newPod(i int) *v1.Pod {
	pod := &v1.Pod{
		TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"},
		ObjectMeta: metav1.ObjectMeta{
			Namespace: one(p.draw, namespaces...),
			Name:      fmt.Sprint("p", i),
			Labels:    p.labels(),
		},
	}

	addrs := []string{fmt.Sprint("10.0.0.", i), fmt.Sprint("fd00::", i)}
	for _, a := range one(p.draw, addrs, addrs, addrs[:1], addrs[1:]) {
		end := netip.MustParseAddr(a)
		p.ends, p.pods[end], pod.Status.PodIPs = append(p.ends, end), pod, append(pod.Status.PodIPs, v1.PodIP{IP: a})
	}

	pod.Status.PodIP = pod.Status.PodIPs[0].IP
	var c v1.Container
	if p.chance(60) {
		c.Ports = append(c.Ports, v1.ContainerPort{
			Name:          "web",
			ContainerPort: one[int32](p.draw, 80, 81),
			Protocol:      one(p.draw, "", v1.ProtocolTCP, v1.ProtocolUDP),
		})
	}

	if p.chance(60) {
		c.Ports = append(c.Ports, v1.ContainerPort{
			Name:          "dns",
			ContainerPort: one[int32](p.draw, 53, 82),
			Protocol:      one(p.draw, v1.ProtocolTCP, v1.ProtocolUDP),
		})
	}

	pod.Spec.Containers = []v1.Container{c}
	return pod
}

func (p *policing) policy(name string) *networking.NetworkPolicy {
	n := &networking.NetworkPolicy{
		TypeMeta:   metav1.TypeMeta{APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicy"},
		ObjectMeta: metav1.ObjectMeta{Namespace: one(p.draw, namespaces...), Name: name},
	}

	n.Spec.PodSelector = *p.matching()
	n.Spec.PolicyTypes = one(p.draw, nil, []networking.PolicyType{"Ingress"}, []networking.PolicyType{"Egress"},
		[]networking.PolicyType{"Egress", "Ingress"})
	for range p.IntN(3) {
		n.Spec.Ingress = append(n.Spec.Ingress, networking.NetworkPolicyIngressRule{
			Ports: p.allowedPorts(),
			From:  p.peers(),
		})
	}

	for range p.IntN(3) {
		n.Spec.Egress = append(n.Spec.Egress, networking.NetworkPolicyEgressRule{
			Ports: p.allowedPorts(),
			To:    p.peers(),
		})
	}

	return n
}

// matching generates a selector over the generated labels.
func (p *policing) matching() *metav1.LabelSelector {
	s := &metav1.LabelSelector{}
	for range p.IntN(3) {
		k := one(p.draw, labelled...)
		op := one(p.draw, metav1.LabelSelectorOpIn, metav1.LabelSelectorOpNotIn, metav1.LabelSelectorOpExists,
			metav1.LabelSelectorOpDoesNotExist)
		switch {
		case p.chance(50):
			s.MatchLabels = map[string]string{k: one(p.draw, "a", "a", "b", "")}
		case op == metav1.LabelSelectorOpIn || op == metav1.LabelSelectorOpNotIn:
			s.MatchExpressions = append(s.MatchExpressions, metav1.LabelSelectorRequirement{
				Key:      k,
				Operator: op,
				Values:   one(p.draw, []string{"a"}, []string{"a", "b"}, []string{""}, []string{"b", ""}),
			})
		default:
			s.MatchExpressions = append(s.MatchExpressions, metav1.LabelSelectorRequirement{Key: k, Operator: op})
		}
	}

	return s
}

func (p *policing) allowedPorts() (ports []networking.NetworkPolicyPort) {
	for range max(0, p.IntN(5)-2) {
		q := networking.NetworkPolicyPort{
			Protocol: one(p.draw, nil, new(v1.ProtocolTCP), new(v1.ProtocolUDP), new(v1.ProtocolSCTP)),
		}
		if number := one(p.draw, 53, 80, 81); p.chance(50) {
			q.Port = new(intstr.FromInt(number))
			q.EndPort = some(p.draw, 50, int32(number)+one[int32](p.draw, 0, 1, 8000))
		} else if p.chance(60) {
			q.Port = new(intstr.FromString(one(p.draw, "web", "dns")))
		}

		ports = append(ports, q)
	}

	return ports
}

func (p *policing) peers() (peers []networking.NetworkPolicyPeer) {
	for range max(0, p.IntN(5)-1) {
		var q networking.NetworkPolicyPeer
		switch p.IntN(5) {
		case 0, 1:
			q.PodSelector = p.matching()
		case 2:
			q.NamespaceSelector = p.matching()
		case 3:
			q.PodSelector = p.matching()
			q.NamespaceSelector = one(p.draw, p.matching(), &metav1.LabelSelector{
				MatchLabels: map[string]string{v1.LabelMetadataName: one(p.draw, namespaces...)},
			})
		case 4:
			q.IPBlock = p.block()
		}

		peers = append(peers, q)
	}

	return peers
}

// block generates a CIDR block that contains one of the addresses, with exceptions around others.
func (p *policing) block() *networking.IPBlock {
	near := func(addr netip.Addr, least int) netip.Prefix {
		return netip.PrefixFrom(addr,
			min(addr.BitLen(), max(least, addr.BitLen()-one(p.draw, 0, 1, 2, 3, 8, 16, 128)))).Masked()
	}

	cidr := near(one(p.draw, p.ends...), 0)
	b := &networking.IPBlock{CIDR: cidr.String()}
	for range p.IntN(3) {
		hole := near(one(p.draw, p.ends...), cidr.Bits()+1)
		if hole.Bits() > cidr.Bits() && cidr.Contains(hole.Addr()) {
			b.Except = append(b.Except, hole.String())
		}
	}

	return b
}

// cyclonus evaluates all flows: 0 is denied by both sides, 1 allowed by egress only, 2 by ingress only, 3 allowed.
// Flows from a pod to itself are omitted, because the matcher does not know that they are always allowed.
func (p *policing) cyclonus() string {
	var rules []*networking.NetworkPolicy
	for _, n := range p.policies {
		n = n.DeepCopy()
		setDefaults(n)
		around(&n.Spec.PodSelector)

		for _, r := range n.Spec.Ingress {
			aroundPeers(r.From)
		}

		for _, r := range n.Spec.Egress {
			aroundPeers(r.To)
		}

		rules = append(rules, n)
	}

	m := matcher.BuildNetworkPolicies(false, rules)
	var answers []byte
	for _, src := range p.ends {
		for _, dst := range p.ends {
			if src.Is4() != dst.Is4() || src == dst {
				continue
			}

			for _, q := range p.ports {
				t := &matcher.Traffic{
					Source:           p.end(src),
					Destination:      p.end(dst),
					ResolvedPort:     int(q.Port),
					ResolvedPortName: p.portName(dst, q),
					Protocol:         q.Protocol,
				}

				r, answer := m.IsTrafficAllowed(t), byte('0')
				if r.Egress.IsAllowed() {
					answer++
				}
				if r.Ingress.IsAllowed() {
					answer += 2
				}

				answers = append(answers, answer)
			}
		}
	}

	return string(answers)
}

func (p *policing) end(addr netip.Addr) *matcher.TrafficPeer {
	end := &matcher.TrafficPeer{IP: addr.String()}
	if pod := p.pods[addr]; pod != nil {
		end.Internal = &matcher.InternalPeer{
			Namespace:       pod.Namespace,
			PodLabels:       shadowed(pod.Labels),
			NamespaceLabels: shadowed(p.spaces[pod.Namespace].Labels),
		}
	}
	return end
}

func (p *policing) portName(addr netip.Addr, q port) string {
	if pod := p.pods[addr]; pod != nil {
		for _, c := range pod.Spec.Containers[0].Ports {
			if c.ContainerPort == q.Port &&
				(c.Protocol == q.Protocol || c.Protocol == "" && q.Protocol == v1.ProtocolTCP) {
				return c.Name
			}
		}
	}
	return ""
}

// The matcher's selectors have two bugs: NotIn does not match an absent key, and an absent label matches an empty
// value. As a workaround, around tests for empty values with In, and applies NotIn to a shadow key that every object
// has.
const shadow = "-shadow"

var labelled = []string{"app", "tier"}

func around(s *metav1.LabelSelector) {
	if s == nil {
		return
	}

	for _, k := range slices.Sorted(maps.Keys(s.MatchLabels)) {
		if s.MatchLabels[k] == "" {
			delete(s.MatchLabels, k)
			s.MatchExpressions = append(s.MatchExpressions, metav1.LabelSelectorRequirement{
				Key:      k,
				Operator: metav1.LabelSelectorOpIn,
				Values:   []string{""},
			})
		}
	}

	for i, r := range s.MatchExpressions {
		if r.Operator == metav1.LabelSelectorOpNotIn {
			s.MatchExpressions[i].Key += shadow
		}
	}
}

func aroundPeers(peers []networking.NetworkPolicyPeer) {
	for _, q := range peers {
		around(q.PodSelector)
		around(q.NamespaceSelector)
	}
}

func shadowed(labels map[string]string) map[string]string {
	all := maps.Clone(labels)
	for _, k := range labelled {
		all[k+shadow] = "absent"
		if v, has := labels[k]; has {
			all[k+shadow] = v
		}
	}
	return all
}
