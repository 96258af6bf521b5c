package netpolicy

import (
	"fmt"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// Of the steps that change IP blocks, only the middle one alters verdicts, and the last leaves the table of the new
// policies.
func TestStepsOfBlocksKeepVerdicts(t *testing.T) {
	for seed := range scale.Seeds(t, 200) {
		g := newGenerator(seed)
		w := g.world()
		var states [2]snapshot
		for i := range states {
			p, err := New(w, g.objects())
			must(t, err)
			states[i] = *snapshotOf(p)
		}

		plan, index := states[0].compileUnsorted(rules.Target{}, rules.WithPolicies)
		_, steps := index.advanceInSteps(states[1])
		if steps == nil {
			continue
		}

		flows := make([]Flow, 200)
		for i := range flows {
			flows[i] = g.flow()
		}

		verdicts := func() (all []string) {
			kernel := newSim(sortPlan(plan))
			for _, f := range flows {
				kernel.packet(f.Src.Addr(), f.Dst.Addr(), protocolNumberOf(f), f.Dst.Port())
				pass, _ := kernel.hook(rules.ChainForward)
				all = append(all, fmt.Sprint(pass, kernel.rates))
			}
			return all
		}

		before := verdicts()
		for i, step := range steps {
			for _, d := range step {
				set := plan.Set(d.Set.Name)
				for _, e := range d.Del {
					set.Elements = slices.DeleteFunc(set.Elements, func(x nft.Element) bool { return x.Key == e.Key })
				}
				set.Elements = append(set.Elements, d.Add...)
			}

			after := verdicts()
			must(t, plan.Validate())
			if i != len(steps)/2 && !slices.Equal(before, after) {
				t.Fatalf("seed %d: step %d alters a verdict", seed, i)
			}

			before = after
		}

		if d := nft.Diff(plan, states[1].compilePlan(rules.Target{}, rules.WithPolicies)); !d.Empty() {
			t.Fatalf("seed %d: the steps leave undone:\n%s", seed, d)
		}
	}
}
