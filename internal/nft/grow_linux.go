package nft

import (
	"context"
	"slices"
)

// growSets loads p as a new generation, in which its Presized sets have room again. Rules keep their counts, because
// the change that filled a set may be a small one.
func (c *Conn) growSets(ctx context.Context, p *Plan) error {
	old, err := c.readLayout(ctx)
	if err != nil {
		return err
	}

	counting := *p
	counting.Chains = slices.Clone(p.Chains)
	for _, was := range old.chainsOrNil() {
		if chain := counting.Chain(was.Name); chain != nil {
			chain.Rules = withRuleCounts(chain.Rules, was.Rules)
		}
	}

	return c.switchGeneration(ctx, &counting)
}

// withRuleCounts returns a copy of rules whose counters start at the values of the rules with the same IDs in counted.
func withRuleCounts(rules, counted []Rule) []Rule {
	rules = slices.Clone(rules)
	for i := range rules {
		r := &rules[i]
		at := slices.Index(r.Exprs, Expr(Count))
		from := slices.IndexFunc(counted, func(o Rule) bool { return o.ID == r.ID })
		if at >= 0 && from >= 0 {
			r.storedDigest, r.Exprs = r.exprDigest(), slices.Clone(r.Exprs)
			r.Exprs[at] = &Counter{Packets: counted[from].Packets, Bytes: counted[from].Bytes}
		}
	}

	return rules
}
