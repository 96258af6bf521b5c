package netpolicy

import (
	"cmp"
	"encoding/binary"
	"hash/fnv"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// peerGroup is an interned peerSelection. Rules with equal selections share it, so that a selector is evaluated once
// per pod however many policies use it.
type peerGroup struct {
	peerSelection
	id   contentID
	text string // canonical form: equal texts mean equal groups

	indexed    bool // it is in snapshot.groupIndex
	exactIndex bool // a hit in that index implies that the pod's labels match
}

func newPeerGroup(p peerSelection) *peerGroup {
	switch {
	case p.block != nil:
		except := slices.Clone(p.block.Except)
		slices.SortFunc(except, netip.Prefix.Compare)
		p.block = &Block{p.block.CIDR, slices.Compact(except)}
		text := p.block.CIDR.AppendTo([]byte("block "))
		for _, e := range p.block.Except {
			text = e.AppendTo(append(text, " but "...))
		}
		return &peerGroup{peerSelection: p, text: string(text)}
	case p.wholeNodes:
		return &peerGroup{peerSelection: p, text: "whole nodes " + p.nodes.String()}
	case p.nodes != nil:
		return &peerGroup{peerSelection: p, text: "nodes " + p.nodes.String()}
	case p.domain != "":
		return &peerGroup{peerSelection: p, text: "name " + p.domain}
	}

	text := "namespace " + p.pods.namespace
	if p.pods.namespaces != nil {
		text = "namespaces " + p.pods.namespaces.String()
	}
	if p.pods.labels != nil {
		text += " pods " + p.pods.labels.String()
	}
	if p.pods.undecided {
		text = "undecided " + text
	}

	return &peerGroup{peerSelection: p, text: text}
}

// identity is everything that rules can observe about an address: its groups, and its named ports that egress rules
// use. Indistinguishable addresses share one identity.
type identity struct {
	id     contentID
	groups []contentID // sorted
	ports  []namedPort // sorted
}

func (x *identity) contentHash() uint32 {
	h := idHasher{b: make([]byte, 0, 4*len(x.groups))}
	for _, g := range x.groups {
		h.writeUint32(uint32(g))
	}
	h.writePorts(x.ports)
	return h.sumID()
}

func (x *identity) equal(y *identity) bool {
	return slices.Equal(x.groups, y.groups) && slices.Equal(x.ports, y.ports)
}

// namedPort is a named port of a pod.
type namedPort struct {
	proto clusterparts.Protocol
	name  string
	port  uint16
}

func (p namedPort) compareTo(q namedPort) int {
	return cmp.Or(strings.Compare(string(p.proto), string(q.proto)), strings.Compare(p.name, q.name),
		cmp.Compare(p.port, q.port))
}

// policyClass is the policies of one tier that apply to a pod in one direction, plus, for ingress, the pod's numbers
// for their named ports. Pods share equal classes. Editing a policy creates a new policyClass value with the same ID.
type policyClass struct {
	id          contentID
	direction   directionIndex
	tier        tierIndex
	ports       []namedPort       // sorted
	policies    []*compiledPolicy // in evaluation order
	defaultDeny compiledRule      // stands in as the deciding rule when none matches
}

func (c *policyClass) contentHash() uint32 {
	h := idHasher{}
	h.writeUint32(uint32(c.direction)<<8 | uint32(c.tier))
	for _, p := range c.policies {
		h.writeString(p.key)
	}
	h.writePorts(c.ports)
	return h.sumID()
}

// equal reports whether c and d stand for the same policies, in any version.
func (c *policyClass) equal(d *policyClass) bool {
	return c.direction == d.direction && c.tier == d.tier && slices.Equal(c.ports, d.ports) &&
		slices.EqualFunc(c.policies, d.policies, func(p, q *compiledPolicy) bool { return p.key == q.key })
}

// forEachRule calls f for the rules of c in order, until f returns false.
func (c *policyClass) forEachRule(f func(r *compiledRule) bool) {
	for _, p := range c.policies {
		for i := range p.rules[c.direction] {
			if !f(&p.rules[c.direction][i]) {
				return
			}
		}
	}
}

// policyRefs names the policies of c.
func (c *policyClass) policyRefs() []RuleRef {
	refs := make([]RuleRef, len(c.policies))
	for i, p := range c.policies {
		refs[i] = p.policyRef(c.direction)
	}
	return refs
}

// idHasher derives IDs from content, so that a restarted process computes the IDs that are already in the kernel.
type idHasher struct{ b []byte }

func (h *idHasher) writeUint32(n uint32) { h.b = binary.BigEndian.AppendUint32(h.b, n) }

func (h *idHasher) writeString(s string) { h.writeUint32(uint32(len(s))); h.b = append(h.b, s...) }

func (h *idHasher) writePorts(ps []namedPort) {
	for _, p := range ps {
		h.writeString(string(p.proto))
		h.writeString(p.name)
		h.writeUint32(uint32(p.port))
	}
}

// sumID never returns 0, 1 or 2, which are reserved in the kernel's sets.
func (h *idHasher) sumID() uint32 {
	f := fnv.New64a()
	_, _ = f.Write(h.b)
	x := splitMix64(f.Sum64())
	return max(uint32(x>>32)^uint32(x), 3)
}
