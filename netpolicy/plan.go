package netpolicy

import (
	"cmp"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// Target describes where a Plan is to be enforced.
type Target struct {
	// Node is the node whose pods are guarded; other nodes guard their own. Empty: all pods.
	Node string
	// Pods lists, as namespace/name, the pods whose own network namespace the plan is for; see Config.Pods. Empty: the
	// plan is for a node.
	Pods []string
	// Table is the name of the nftables table. Empty: clusterparts-policy.
	Table string
	// PodPrefixes are this node's networks for pods. Packets from or to an address in them that no pod has are dropped;
	// see Config.PodPrefixes.
	PodPrefixes []netip.Prefix
	// PodLinks are the names of the links that lead to pods alone; see Config.PodLinks.
	PodLinks []string
	// AllowDHCP exempts DHCP on a pod's link from the policies; see Config.AllowDHCP.
	AllowDHCP bool
	// LogDenied sends denied packets to nflog.
	LogDenied bool
	// DryRun lets denied packets pass, but still counts and logs them.
	DryRun bool
}

// Plan is the nftables table that enforces policies on a Target. The rules and sets are the same for any number of
// policies; only set elements are added. A Plan is immutable.
//
// The lookup is decomposed (Gupta and McKeown, "Packet Classification on Multiple Fields", SIGCOMM 1999). For each
// tier, a map gives the pod's class, which stands for the policies that apply to it. A second map gives the peer's
// identity, which stands for the selectors that match it. A third map leads from (class, identity) to a port set, and a
// last lookup tests (port set, protocol, port).
type Plan struct{ table nft.Plan }

// String prints the plan. Equal policies give equal text.
func (p *Plan) String() string { return p.table.String() }

// Diff lists the changes from p to next, one per line, with '-' for a removal and '+' for an addition. The result is
// empty for equal plans.
func (p *Plan) Diff(next *Plan) string { return nft.Diff(&p.table, &next.table).String() }

// Elements returns the total number of set elements.
func (p *Plan) Elements() int {
	n := 0
	for i := range p.table.Sets {
		n += len(p.table.Sets[i].Elements)
	}
	return n
}

// Compile builds the plan for t. Compile does no I/O, and takes time proportional to the plan's size. An Enforcer's
// table also holds the networks on which DHCP passes, and the owners of its addresses. Before Linux 5.19, its
// check for spoofed sources has a chain of its own.
func (p *Policies) Compile(t Target) *Plan {
	plan := snapshotOf(p).compilePlan(rules.Target(t), rules.WithPolicies)
	return &Plan{*plan}
}

// compilePlan returns the complete table.
func (s snapshot) compilePlan(t rules.Target, check rules.SourceCheck) *nft.Plan {
	plan, _ := s.compileUnsorted(t, check)
	return sortPlan(plan)
}

// compileUnsorted is compilePlan with the elements in any order. It also returns the index from which later changes are
// computed.
func (s snapshot) compileUnsorted(t rules.Target, check rules.SourceCheck) (*nft.Plan, *elementIndex) {
	plan := &nft.Plan{Table: cmp.Or(t.Table, nft.PolicyTable), Chains: rules.Chains(t, check), Sets: rules.Sets()}
	tables := newElementIndex(t)
	for _, d := range tables.advanceTo(s) {
		plan.Set(d.Set.Name).Elements = d.Add
	}
	return plan, tables
}

func sortPlan(plan *nft.Plan) *nft.Plan {
	for i := range plan.Sets {
		nft.SortElements(plan.Sets[i].Elements)
	}
	return plan
}
