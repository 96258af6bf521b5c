package netpolicy

import (
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Snapshots are immutable, and a change is found by comparing an object with the stored one. Neither works if the
// caller can still edit what is stored, so each object is copied on its way in. Nil and empty lists stay apart.

func clonePod(p clusterparts.Pod) clusterparts.Pod {
	p.Labels = maps.Clone(p.Labels)
	p.Addrs, p.Ports, p.Unread = slices.Clone(p.Addrs), slices.Clone(p.Ports), slices.Clone(p.Unread)
	return p
}

func (p NetworkPolicy) clone() NetworkPolicy {
	p.Labels, p.Annotations = maps.Clone(p.Labels), maps.Clone(p.Annotations)
	p.PodSelector, p.Types = cloneSelector(p.PodSelector), slices.Clone(p.Types)
	p.Ingress, p.Egress = cloneEach(p.Ingress, Rule.clone), cloneEach(p.Egress, Rule.clone)
	return p
}

func (r Rule) clone() Rule {
	r.Peers, r.Ports = cloneEach(r.Peers, Peer.clone), slices.Clone(r.Ports)
	return r
}

func (q Peer) clone() Peer {
	q.Namespaces, q.Pods = cloneSelector(q.Namespaces), cloneSelector(q.Pods)
	if q.Block != nil {
		q.Block = &Block{CIDR: q.Block.CIDR, Except: slices.Clone(q.Block.Except)}
	}
	return q
}

func (p ClusterPolicy) clone() ClusterPolicy {
	p.Labels, p.Annotations = maps.Clone(p.Labels), maps.Clone(p.Annotations)
	p.Subject = p.Subject.clone()
	p.Ingress, p.Egress = cloneEach(p.Ingress, ClusterRule.clone), cloneEach(p.Egress, ClusterRule.clone)
	return p
}

func (r ClusterRule) clone() ClusterRule {
	r.Peers, r.Ports = cloneEach(r.Peers, ClusterPeer.clone), slices.Clone(r.Ports)
	return r
}

func (q ClusterPeer) clone() ClusterPeer {
	q.Namespaces, q.Pods, q.Nodes = cloneSelector(q.Namespaces), cloneSelector(q.Pods), cloneSelector(q.Nodes)
	q.Networks, q.DomainNames = slices.Clone(q.Networks), slices.Clone(q.DomainNames)
	return q
}

// cloneSelector needs no deep copy: a selector can be overwritten, but not edited.
func cloneSelector(s *clusterparts.Selector) *clusterparts.Selector {
	if s == nil {
		return nil
	}
	return new(*s)
}

func cloneEach[T any](list []T, clone func(T) T) []T {
	list = slices.Clone(list)
	for i := range list {
		list[i] = clone(list[i])
	}
	return list
}
