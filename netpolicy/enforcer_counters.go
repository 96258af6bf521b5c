package netpolicy

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// Count is a number of packets and their bytes. For an allowed flow it covers only the packets before the first reply;
// later packets are not evaluated.
type Count struct{ Packets, Bytes uint64 }

func (c *Count) add(d Count) { c.Packets += d.Packets; c.Bytes += d.Bytes }

// Counters holds the kernel's counts since the table was created, or last rebuilt because a change was too large for
// one transaction, or because a restart or repair found other IP blocks or PodPrefixes.
type Counters struct {
	Egress, Ingress DirectionCount
	// Unknown counts the packets that were dropped because they were from or to an address in PodPrefixes that no pod
	// has, used a pod's link without the pod's address or, inside a pod, were neither from nor to one of Config.Pods.
	Unknown    Count
	Spoofed    Count // dropped: from a pod's address, but not through the interface that routes to the pod
	Cut        Count // dropped or reset: flows that a new policy forbids
	ByPolicies []PolicyCount
}

// DirectionCount counts the packets of isolated pods in one direction.
type DirectionCount struct {
	Allowed, Denied Count
	Limited         Count // dropped for exceeding a rule's limit
}

// PolicyCount counts the packets that one combination of a tier's policies has denied, over all pods that it applies
// to. There are no counts per rule, because the kernel only holds the combined result; [Policies.Allowed] names the
// rule for a given flow.
type PolicyCount struct {
	Direction Direction
	Policies  []RuleRef
	Denied    Count
}

// Counters reads the counters back from the kernel. Before the first Apply, the counters come from an earlier process.
func (e *Enforcer) Counters(ctx context.Context) (Counters, error) {
	ctx, end, err := e.owner.BeginCall(ctx)
	if err != nil {
		return Counters{}, err
	}
	defer end()

	if err := e.owner.Lock(ctx); err != nil {
		return Counters{}, err
	}
	defer e.owner.Unlock()

	table, err := e.owner.Conn.ReadLayout(ctx)
	if err != nil {
		return Counters{}, fmt.Errorf("netpolicy: reading counters: %w", err)
	}

	var all Counters
	if table == nil {
		return all, nil
	}

	all.addRuleCounters(table)

	// The counters per combination of policies are elements of a set.
	denied := table.Set(rules.SetDenied)
	if e.elements == nil || denied == nil {
		return all, nil
	}

	elements, err := e.owner.Conn.ReadElements(ctx, denied)
	if err != nil {
		return all, fmt.Errorf("netpolicy: reading counters: %w", err)
	}

	for _, x := range elements {
		refs, ok := elementsOf(e).policiesOfCounter(x.Key)
		if !ok || x.Packets == 0 {
			continue
		}
		c := PolicyCount{Direction: refs[0].Direction, Policies: refs, Denied: Count{x.Packets, x.Bytes}}
		all.ByPolicies = append(all.ByPolicies, c)
	}

	slices.SortFunc(all.ByPolicies, comparePolicyCounts)
	return all, nil
}

func comparePolicyCounts(a, b PolicyCount) int {
	byObject := func(r, s RuleRef) int { return strings.Compare(r.Object, s.Object) }
	return cmp.Or(
		strings.Compare(string(a.Direction), string(b.Direction)),
		slices.CompareFunc(a.Policies, b.Policies, byObject),
	)
}

// addRuleCounters adds the counter of each rule of the table to the total that it belongs to.
func (c *Counters) addRuleCounters(table *nft.Plan) {
	for i := range table.Chains {
		for _, r := range table.Chains[i].Rules {
			n := Count{r.Packets, r.Bytes}
			what, direction := rules.CounterKindOf(table.Chains[i].Name, r.ID)

			d := &c.Egress
			if direction == dirIngress {
				d = &c.Ingress
			}

			switch what {
			case rules.CountsRevoked:
				c.Cut.add(n)
			case rules.CountsUnknown:
				c.Unknown.add(n)
			case rules.CountsSpoofed:
				c.Spoofed.add(n)
			case rules.CountsAllowed:
				d.Allowed.add(n)
			case rules.CountsDenied:
				d.Denied.add(n)
			case rules.CountsLimited:
				d.Limited.add(n)
			}
		}
	}
}
