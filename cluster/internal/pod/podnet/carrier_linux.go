package podnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

var errNoCarrierRules = errors.New("the rules that keep the packets of pods in the tunnel are not written")

func carriedNode(name string, node knownNode) CarriedNode {
	return CarriedNode{name, node.Worker, node.Up, node.Addrs, node.Prefixes, node.Announcement}
}

// routeThroughCarrier needs one route for each family, since the carrier knows the nodes. Without its link they lead
// nowhere.
func (p *podNamespaces) routeThroughCarrier(
	c *rtnetlink.Conn, addrs []rtnetlink.Addr, want map[netip.Prefix]routeTarget,
) error {
	var standIn string
	for _, name := range p.listStandIns() {
		if standIn == "" && p.nodes[name].Announcement != "" {
			standIn = name
		}
	}

	var resolvers []netip.Prefix
	for _, pods := range p.network.Pods {
		if standIn != "" {
			resolvers = append(resolvers, hostPrefix(ResolverAddr(pods.Addr())))
		}
	}

	nodes := make([]CarriedNode, 0, len(p.nodes))
	for name, node := range p.nodes {
		if name == standIn {
			node.Prefixes = slices.Concat(node.Prefixes, resolvers)
		}
		if len(node.Prefixes) > 0 {
			nodes = append(nodes, carriedNode(name, node))
		}
	}

	applyErr := p.carrier.Apply(nodes, true)
	link, err := c.Link(CarrierLink)
	if err == nil {
		err = p.raiseGuardedLink(c, link, addrs)
	}

	for _, prefix := range slices.Concat(p.network.Pods, resolvers) {
		want[prefix] = routeTarget{link: link.Index}
	}

	if err = errors.Join(applyErr, err); err != nil {
		return fmt.Errorf("setting up the link %s: %w", CarrierLink, err)
	}

	return nil
}

// planCarrierRules keeps the packets between pods off all other links, whatever becomes of the routes. From outside,
// the addresses of pods and services get only answers. Through the carrier, other nodes reach only the pod network.
func planCarrierRules(plan *nft.Plan, network *state.PodNetwork) {
	const priorityUntranslated = -150 // after connection tracking, before any address is translated
	in := nft.Chain{Name: "plain-in", Type: nft.Filter, Hook: nft.Prerouting, Priority: priorityUntranslated}
	out := nft.Chain{Name: "plain-out", Type: nft.Filter, Hook: nft.Postrouting, Priority: nft.PriorityPostPolicy}

	// The other end accepts only this node's prefixes, but a program may have bound the machine's address.
	sources := nft.Chain{Name: "carried", Type: nft.Nat, Hook: nft.Postrouting, Priority: nft.PrioritySNAT + 2}
	accept, drop := []nft.Expr{nft.Accept}, []nft.Expr{nft.Count, nft.Drop}
	add := func(chain *nft.Chain, id string, exprs ...[]nft.Expr) {
		chain.Rules = append(chain.Rules, nft.Rule{ID: id, Exprs: nft.Concat(exprs...)})
	}

	inside := slices.Clone(network.Pods)
	for _, pods := range network.Pods {
		f := nft.FamilyOf(pods.Addr())
		inside = append(inside, hostPrefix(ResolverAddr(pods.Addr())))
		add(&sources, "machine"+f.Suffix, matchLink(nft.OIfName, CarrierLink), f.Match(),
			comparePrefix(f.SrcAddr, nft.Ne, pods), []nft.Expr{nft.Masquerade})
	}

	goesTo := func(prefix netip.Prefix) []nft.Expr {
		f := nft.FamilyOf(prefix.Addr())
		return append(f.Match(), comparePrefix(f.DstAddr, nft.Eq, prefix)...)
	}

	for i, prefix := range inside {
		add(&in, fmt.Sprint("carried-", i), matchLink(nft.IIfName, CarrierLink), goesTo(prefix), accept)
	}

	add(&in, "carried-elsewhere", matchLink(nft.IIfName, CarrierLink), drop)
	for chain, link := range map[*nft.Chain]nft.MetaKey{&in: nft.IIfName, &out: nft.OIfName} {
		for _, names := range []string{podLinkPrefix, nodeLink} {
			add(chain, names, []nft.Expr{nft.LoadMeta(link, nft.R0), nft.Compare(nft.Eq, nft.R0, names)}, accept)
		}
		add(chain, "lo", matchLink(link, "lo"), accept)
	}

	for i, prefix := range inside {
		f := nft.FamilyOf(prefix.Addr())
		add(&in, fmt.Sprint("from-", i), f.Match(), comparePrefix(f.SrcAddr, nft.Eq, prefix), drop)
		add(&out, fmt.Sprint("to-", i), goesTo(prefix), drop)
	}

	add(&in, "answer", nft.MatchCtBits(nft.CtState, nft.StateEstablished|nft.StateRelated), accept)
	for i, prefix := range slices.Concat(inside, network.Services) {
		add(&in, fmt.Sprint("to-", i), goesTo(prefix), drop)
	}

	plan.Chains = append(plan.Chains, in, out, sources)
}
