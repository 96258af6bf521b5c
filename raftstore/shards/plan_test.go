package shards

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/scale"
)

// Members act on different views, so the plan must not change while any part of it is carried out.
func TestPlanStaysTheSameOnTheWay(t *testing.T) {
	names := []string{"a", "b", "c", "d", "e"}
	for seed := range scale.Seeds(t, 5000) {
		random := rand.New(rand.NewPCG(seed, 0))
		v := newView(1 + random.IntN(20))
		for _, name := range names[:1+random.IntN(len(names))] {
			v.members[name] = &stored[memberRow]{row: memberRow{Name: name}}
		}
		for shard := range v.owners {
			v.owners[shard] = v.members[names[random.IntN(len(names))]]
		}

		want := v.plan().targets
		for range 3 * len(v.owners) {
			shard := random.IntN(len(v.owners))
			if target := v.members[want[shard]]; v.owners[shard] == nil {
				v.owners[shard] = target
			} else if v.owners[shard] != target {
				v.owners[shard] = nil
			}

			if got := v.plan().targets; !slices.Equal(got, want) {
				t.Fatalf("seed %d: the plan %v has become %v", seed, want, got)
			}
		}
	}
}
