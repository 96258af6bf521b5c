package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
)

const (
	policyPeers    = 10
	policyPortA    = 80
	policyPortB    = 8080
	policyPortNone = 81 // no policy allows it
)

// policyShape describes a workload. Policy p is in namespace p % spaces, selects each pod i with i % policies == p, and
// allows policyPeers pods of its namespace on two ports. pods is a multiple of policies, which is a multiple of spaces.
type policyShape struct {
	policies, pods, spaces int
	both                   bool // both directions, and both families: pods have an IPv6 address too
}

func (s policyShape) String() string {
	return formatThousands(s.policies) + " policies and " + formatThousands(s.pods) + " pods"
}

// peerPodIndex returns a policy's n-th ingress peer. The server is the last pod, and the client is one of its peers.
func (s policyShape) peerPodIndex(policy, n int) int { return (policy + s.spaces*(13*n+1)) % s.pods }

// targetPodIndex returns a policy's n-th egress peer, used if both is set.
func (s policyShape) targetPodIndex(policy, n int) int {
	return (policy - s.spaces*(13*n+1)%s.pods + s.pods) % s.pods
}

func (s policyShape) serverPodIndex() int { return s.pods - 1 }
func (s policyShape) clientPodIndex() int { return s.peerPodIndex(s.policies-1, 0) }

func (s policyShape) namespaceName(i int) string { return fmt.Sprint("n", i%s.spaces) }

func policyAddr(pod int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(100 + pod>>16), byte(pod >> 8), byte(pod)})
}

func toIPv6(a netip.Addr) netip.Addr {
	b := a.As4()
	return netip.AddrFrom16([16]byte{0: 0xfd, 12: b[0], b[1], b[2], b[3]})
}

// buildPod returns pod i with the peer label of pod like.
func (s policyShape) buildPod(i, like int) clusterparts.Pod {
	p := clusterparts.Pod{Namespace: s.namespaceName(i), Name: fmt.Sprint("p", i), Addrs: []netip.Addr{policyAddr(i)},
		Labels: clusterparts.Labels{"app": fmt.Sprint("a", i%s.policies), "peer": fmt.Sprint("p", like)}}
	if s.both {
		p.Addrs = append(p.Addrs, toIPv6(p.Addrs[0]))
	}
	return p
}

func (s policyShape) buildPolicy(p int) (netpolicy.NetworkPolicy, error) {
	rules := func(end func(policy, n int) int) ([]netpolicy.Rule, error) {
		var ends []string
		for n := range policyPeers {
			ends = append(ends, fmt.Sprint("p", end(p, n)))
		}

		pods, err := clusterparts.NewSelector(nil, clusterparts.Requirement{
			Key:      "peer",
			Operator: clusterparts.OpIn,
			Values:   ends,
		})

		return []netpolicy.Rule{
			{Peers: []netpolicy.Peer{{Pods: pods}}, Ports: []netpolicy.Port{{Port: policyPortA}, {Port: policyPortB}}},
		}, err
	}

	selects, err1 := clusterparts.NewSelector(clusterparts.Labels{"app": fmt.Sprint("a", p)})
	in, err2 := rules(s.peerPodIndex)

	o := netpolicy.NetworkPolicy{Namespace: s.namespaceName(p), Name: fmt.Sprint("policy", p), PodSelector: selects,
		Types: []netpolicy.Direction{netpolicy.Ingress}, Ingress: in}
	if !s.both {
		return o, errors.Join(err1, err2)
	}

	out, err3 := rules(s.targetPodIndex)
	o.Types, o.Egress = append(o.Types, netpolicy.Egress), out
	return o, errors.Join(err1, err2, err3)
}

// buildObjects returns all objects of the workload.
func (s policyShape) buildObjects() (w netpolicy.World, o netpolicy.Objects, err error) {
	for i := range s.spaces {
		w.Namespaces = append(w.Namespaces, clusterparts.Namespace{Name: s.namespaceName(i)})
	}

	for i := range s.pods {
		w.Pods = append(w.Pods, s.buildPod(i, i))
	}

	for p := range s.policies {
		policy, e := s.buildPolicy(p)
		o.Policies, err = append(o.Policies, policy), errors.Join(err, e)
	}

	return w, o, err
}

// knownPolicies caches compiled policies across rounds and rows.
var knownPolicies sync.Map

// compiledPolicies returns the workload's policies with selectors matched. They are computed once per process.
func (s policyShape) compiledPolicies() (*netpolicy.Policies, error) {
	if p, ok := knownPolicies.Load(s); ok {
		return p.(*netpolicy.Policies), nil
	}

	w, o, err := s.buildObjects()
	if err != nil {
		return nil, err
	}

	p, err := netpolicy.New(w, o)
	if err == nil {
		knownPolicies.Store(s, p)
	}

	return p, err
}

// newPolicyTracker returns a tracker loaded with the given objects.
func newPolicyTracker(w netpolicy.World, o netpolicy.Objects) (*netpolicy.Tracker, error) {
	t, err := netpolicy.NewTracker(netpolicy.TrackerConfig{})
	if err != nil {
		return nil, err
	}

	for _, n := range w.Namespaces {
		err = errors.Join(err, t.SetNamespace(n))
	}

	for _, p := range w.Pods {
		err = errors.Join(err, t.SetPod(p))
	}

	for _, p := range o.Policies {
		err = errors.Join(err, t.SetPolicy(p))
	}

	for _, p := range o.ClusterPolicies {
		err = errors.Join(err, t.SetClusterPolicy(p))
	}

	if err = errors.Join(err, t.Sync(0)); err == nil {
		t.Policies() // force the computation
	}

	return t, err
}

const (
	stressPods     = 10_000
	stressKinds    = 2_000
	stressPolicies = 1_000
	stressBlocks   = 200
	stressServer   = stressPods - 1
	stressClient   = stressPods - 2
)

// stressWorkload returns a deliberately hard workload: 10,000 pods of 2,000 kinds; 1,000 policies that each allow a
// fifth of all kinds in any namespace and one of 200 overlapping CIDR blocks with exceptions; and cluster policies
// before and after them, for all pods and both directions.
func stressWorkload() (w netpolicy.World, o netpolicy.Objects, err error) {
	selector := func(labels clusterparts.Labels, in ...clusterparts.Requirement) *clusterparts.Selector {
		s, e := clusterparts.NewSelector(labels, in...)
		err = errors.Join(err, e)
		return s
	}

	for p := range stressPolicies {
		o.Policies = append(o.Policies, stressPolicy(p, selector))
	}
	o.ClusterPolicies = stressClusterPolicies(selector)

	return stressWorld(), o, err
}

// selectorFunc is clusterparts.NewSelector with the error recorded elsewhere.
type selectorFunc func(clusterparts.Labels, ...clusterparts.Requirement) *clusterparts.Selector

func stressWorld() (w netpolicy.World) {
	for i := range 100 {
		w.Namespaces = append(w.Namespaces, clusterparts.Namespace{
			Name:   fmt.Sprint("n", i),
			Labels: clusterparts.Labels{"team": fmt.Sprint(i % 10)},
		})
	}

	for i := range stressPods {
		w.Pods = append(w.Pods, clusterparts.Pod{
			Namespace: fmt.Sprint("n", i%100),
			Name:      fmt.Sprint("p", i),
			Addrs:     []netip.Addr{policyAddr(i)},
			Labels: clusterparts.Labels{
				"app":  fmt.Sprint("a", i%stressPolicies),
				"kind": fmt.Sprint("k", i%stressKinds),
			},
		})
	}

	return w
}

func stressPolicy(p int, selector selectorFunc) netpolicy.NetworkPolicy {
	// A random fifth of all kinds, and the client's kind if the policy selects the server.
	r := rand.New(rand.NewPCG(1, uint64(p)))
	selectsServer := p == stressServer%stressPolicies
	var kinds []string
	for k := range stressKinds {
		if r.IntN(5) == 0 || selectsServer && k == stressClient%stressKinds {
			kinds = append(kinds, fmt.Sprint("k", k))
		}
	}
	from := selector(nil, clusterparts.Requirement{Key: "kind", Operator: clusterparts.OpIn, Values: kinds})

	// A block has 512 to a million addresses.
	b := p % stressBlocks
	block := netip.PrefixFrom(netip.AddrFrom4([4]byte{172, byte(16 + b%8), byte(b), 0}), 12+b%12).Masked()
	hole := netip.PrefixFrom(netip.AddrFrom4([4]byte{172, byte(16 + b%8), byte(b), 64}), 26)

	return netpolicy.NetworkPolicy{
		Namespace:   fmt.Sprint("n", p%100),
		Name:        fmt.Sprint("policy", p),
		PodSelector: selector(clusterparts.Labels{"app": fmt.Sprint("a", p)}),
		Types:       []netpolicy.Direction{netpolicy.Ingress},
		Ingress: []netpolicy.Rule{{
			Ports: []netpolicy.Port{{Port: policyPortA}, {Port: policyPortB}},
			Peers: []netpolicy.Peer{
				{Namespaces: selector(nil), Pods: from},
				{Block: &netpolicy.Block{CIDR: block, Except: []netip.Prefix{hole}}},
			},
		}},
	}
}

func stressClusterPolicies(selector selectorFunc) []netpolicy.ClusterPolicy {
	team := func(n int) []netpolicy.ClusterPeer {
		return []netpolicy.ClusterPeer{{Namespaces: selector(clusterparts.Labels{"team": fmt.Sprint(n)})}}
	}

	every := netpolicy.ClusterPeer{Namespaces: selector(nil)}
	return []netpolicy.ClusterPolicy{
		{Name: "admin", Tier: netpolicy.Admin, Subject: every,
			Ingress: []netpolicy.ClusterRule{
				{Action: netpolicy.Accept, Peers: team(0), Ports: []netpolicy.Port{{Port: 9100}}},
				{Action: netpolicy.Deny, Peers: team(1), Ports: []netpolicy.Port{{Port: 1, EndPort: 1023}}},
				{Action: netpolicy.Pass, Peers: team(2)},
			},
			Egress: []netpolicy.ClusterRule{
				{Action: netpolicy.Accept, Peers: team(0), Ports: []netpolicy.Port{{Port: 53, Protocol: clusterparts.UDP}}},
				{Action: netpolicy.Deny, Peers: []netpolicy.ClusterPeer{{Networks: []netip.Prefix{netip.MustParsePrefix("169.254.169.254/32")}}}},
			}},
		{Name: "baseline", Tier: netpolicy.Baseline, Subject: every,
			Ingress: []netpolicy.ClusterRule{{Action: netpolicy.Deny, Peers: []netpolicy.ClusterPeer{every}}},
			Egress: []netpolicy.ClusterRule{
				{Action: netpolicy.Deny, Peers: team(3), Ports: []netpolicy.Port{{Port: 22}}},
			}},
	}
}
