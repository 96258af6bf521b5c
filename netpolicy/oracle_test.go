package netpolicy

import (
	"net/netip"
	"slices"
	"sort"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// The oracle reads the texts of the APIs (k8s.io/api/networking/v1/types.go, and clusternetworkpolicy_types.go of
// network-policy-api's v1alpha2) as plainly as it can: loops over everything, no shared code with the evaluator but the
// types.

type oracle struct {
	w     World
	o     Objects
	names map[domainAddr]bool // what was resolved
}

// pod is the pod that has the address.
func (o oracle) pod(a netip.Addr) *clusterparts.Pod {
	var best *clusterparts.Pod
	for i := range o.w.Pods {
		p := &o.w.Pods[i]
		if p.HostNetwork || p.Finished || !slices.Contains(p.Addrs, a) {
			continue
		}
		if best == nil || best.Terminating && !p.Terminating ||
			best.Terminating == p.Terminating && p.Namespace+"/"+p.Name < best.Namespace+"/"+best.Name {
			best = p
		}
	}

	return best
}

func (o oracle) direction(
	d Direction, own, other *clusterparts.Pod, otherAddr netip.Addr, proto clusterparts.Protocol, port uint16,
) (isolated bool, allowed bool) {
	for _, p := range o.o.Policies {
		if p.Namespace != own.Namespace || !p.PodSelector.Matches(own.Labels) {
			continue
		}

		applies := false
		if len(p.Types) == 0 {
			applies = d == Ingress || d == Egress && len(p.Egress) > 0
		}

		for _, t := range p.Types {
			applies = applies || t == d
		}

		if !applies {
			continue
		}

		isolated = true
		rules := p.Ingress
		if d == Egress {
			rules = p.Egress
		}

		for _, r := range rules {
			target := own
			if d == Egress {
				target = other
			}
			if o.ports(r.Ports, target, proto, port) && o.peers(r.Peers, p.Namespace, other, otherAddr) {
				allowed = true
			}
		}
	}

	return isolated, allowed
}

func (o oracle) ports(ports []Port, target *clusterparts.Pod, proto clusterparts.Protocol, port uint16) bool {
	if len(ports) == 0 {
		return true
	}

	for _, q := range ports {
		want := q.Protocol
		if want == "" {
			want = "TCP"
		}
		if want != proto {
			continue
		}

		switch {
		case q.Name != "":
			if target == nil {
				continue
			}

			for _, c := range target.Ports {
				has := c.Protocol
				if has == "" {
					has = "TCP"
				}
				if c.Name == q.Name && has == proto && c.Port == port {
					return true
				}
			}
		case q.Port == 0:
			return true
		case q.EndPort != 0:
			if q.Port <= port && port <= q.EndPort {
				return true
			}
		case q.Port == port:
			return true
		}
	}

	return false
}

func (o oracle) peers(peers []Peer, namespace string, other *clusterparts.Pod, addr netip.Addr) bool {
	if len(peers) == 0 {
		return true
	}

	for _, q := range peers {
		if q.Block != nil {
			in := q.Block.CIDR.Contains(addr)
			for _, e := range q.Block.Except {
				in = in && !e.Contains(addr)
			}
			if in {
				return true
			}
			continue
		}

		if other == nil {
			continue
		}
		if q.Pods != nil && !q.Pods.Matches(other.Labels) {
			continue
		}

		if q.Namespaces == nil {
			if other.Namespace == namespace {
				return true
			}
			continue
		}

		if o.namespace(q.Namespaces, other.Namespace, false) {
			return true
		}
	}

	return false
}

// namespace returns ifUnknown where the answer depends on the labels of a namespace that is not in the world.
func (o oracle) namespace(s *clusterparts.Selector, name string, ifUnknown bool) bool {
	for _, n := range o.w.Namespaces {
		if n.Name != name {
			continue
		}

		l := clusterparts.Labels{"kubernetes.io/metadata.name": n.Name}
		for k, v := range n.Labels {
			l[k] = v
		}

		return s.Matches(l)
	}

	matches := true
	for _, r := range s.Requirements() {
		if r.Key != "kubernetes.io/metadata.name" {
			matches = matches && ifUnknown
			continue
		}

		one, _ := clusterparts.NewSelector(nil, r)
		matches = matches && one.Matches(clusterparts.Labels{r.Key: name})
	}

	return matches
}

// cluster is the action of the first rule of a tier that matches, or empty.
func (o oracle) cluster(
	tier Tier,
	d Direction,
	own, other *clusterparts.Pod,
	otherAddr netip.Addr,
	proto clusterparts.Protocol,
	port uint16,
) Action {
	policies := slices.Clone(o.o.ClusterPolicies)
	sort.Slice(policies, func(i, j int) bool {
		p, q := policies[i], policies[j]
		return p.Priority < q.Priority || p.Priority == q.Priority && p.Name < q.Name
	})

	for _, p := range policies {
		if p.Tier != tier || !o.clusterPeer(p.Subject, own, netip.Addr{}, true) {
			continue
		}

		rules, target := p.Ingress, own
		if d == Egress {
			rules, target = p.Egress, other
		}

		for _, r := range rules {
			surely, maybe := false, false
			for _, q := range r.Peers {
				surely = surely || o.clusterPeer(q, other, otherAddr, false)
				maybe = maybe || o.clusterPeer(q, other, otherAddr, true)
			}

			switch {
			case !o.protocols(r.Ports, target, proto, port):
			case surely && o.clusterPeer(p.Subject, own, netip.Addr{}, false):
				return r.Action
			case maybe && r.Action != Accept:
				return Deny
			}
		}
	}

	return ""
}

func (o oracle) clusterPeer(q ClusterPeer, pod *clusterparts.Pod, addr netip.Addr, ifUnknown bool) bool {
	if q.Namespaces != nil {
		return pod != nil && o.namespace(q.Namespaces, pod.Namespace, ifUnknown) &&
			(q.Pods == nil || q.Pods.Matches(pod.Labels))
	}

	for _, n := range o.w.Nodes {
		if q.Nodes != nil && q.Nodes.Matches(n.Labels) && slices.Contains(n.Addrs, addr) {
			return true
		}
	}

	for _, n := range q.Networks {
		if n.Contains(addr) {
			return true
		}
	}

	for _, want := range q.DomainNames {
		for n := range o.names {
			labels := strings.Split(n.domain, ".")
			for i := range labels {
				if n.addr == addr && (i == 0 && want == n.domain ||
					i > 0 && want == "*."+strings.Join(labels[i:], ".")) {
					return true
				}
			}
		}
	}

	return false
}

func (o oracle) protocols(ports []Port, target *clusterparts.Pod, proto clusterparts.Protocol, port uint16) bool {
	for _, q := range ports {
		if q.Name == "" {
			want := q.Protocol
			if want == "" {
				want = "TCP"
			}
			if want == proto && (q.Port == port || q.Port < port && port <= q.EndPort) {
				return true
			}
			continue
		}

		if target == nil {
			continue
		}

		for _, c := range target.Ports {
			if c.Name == q.Name && c.Port == port && (c.Protocol == proto || c.Protocol == "" && proto == "TCP") {
				return true
			}
		}
	}

	return ports == nil
}

// tiers evaluates the tiers for one direction. itself marks hairpin traffic, which no NetworkPolicy forbids.
func (o oracle) tiers(d Direction, own, other *clusterparts.Pod, otherAddr netip.Addr, f Flow, itself bool) bool {
	if action := o.cluster(Admin, d, own, other, otherAddr, f.Proto, f.Dst.Port()); action == Accept || action == Deny {
		return action == Accept
	}
	if isolated, ok := o.direction(d, own, other, otherAddr, f.Proto, f.Dst.Port()); isolated {
		return ok || itself
	}
	return o.cluster(Baseline, d, own, other, otherAddr, f.Proto, f.Dst.Port()) != Deny
}

// allowed decides both directions.
func (o oracle) allowed(f Flow) (egress, ingress bool) {
	src, dst := o.pod(f.Src.Addr()), o.pod(f.Dst.Addr())
	itself := src != nil && f.Src.Addr() == f.Dst.Addr()
	if itself && !f.Service {
		return true, true
	}

	egress = src == nil || o.tiers(Egress, src, dst, f.Dst.Addr(), f, itself)
	ingress = dst == nil || o.tiers(Ingress, dst, src, f.Src.Addr(), f, itself)
	if dst != nil && src == nil {
		for _, n := range o.w.Nodes {
			if n.Name == dst.Node && slices.Contains(n.Addrs, f.Src.Addr()) {
				ingress = true
			}
		}
	}

	return egress, ingress
}
