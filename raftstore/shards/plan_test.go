package shards

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var planNames = []string{"a", "b", "c", "d", "e"}

// drawView returns one with random members, limits, kept shards and owners.
func drawView(random *rand.Rand) *view {
	d := newView(1 + random.IntN(20)).beginDraft()
	rules, hasLimits := random.IntN(2)*currentRules, random.IntN(2) == 0
	for _, name := range planNames[:1+random.IntN(len(planNames))] {
		row := memberRow{Name: name, Rules: rules, IsLeaving: random.IntN(6) == 0}
		if hasLimits {
			row.MaxShards = random.IntN(6)
		}
		d.members[name] = &stored[memberRow]{row: row}
	}

	if random.IntN(3) == 0 {
		kept := random.Perm(d.shards)[:random.IntN(d.shards)]
		d.kept[planNames[random.IntN(len(planNames))]] = &stored[keptRow]{row: keptRow{kept}}
	}

	for shard := range d.shards {
		if member := d.members[planNames[random.IntN(len(planNames))]]; member != nil {
			d.setOwner(shard, &stored[memberRow]{row: member.row, created: 1 + random.Uint64N(9)})
		}
	}
	return d.finish(10)
}

// withOwner returns the next view, in which a shard has another owner, or none for "".
func withOwner(v *view, shard int, name string) *view {
	d := v.beginDraft()
	d.setOwner(shard, nil)
	if name != "" {
		d.setOwner(shard, &stored[memberRow]{row: memberRow{Name: name}, created: v.revision + 1})
	}
	return d.finish(v.revision + 1)
}

// Members act on different views, so the plan must not change while any part of it is carried out.
func TestPlanStaysTheSameOnTheWay(t *testing.T) {
	for seed := range scale.Seeds(t, 5000) {
		random := rand.New(rand.NewPCG(seed, 0))
		v := drawView(random)
		clear(v.kept)
		v.plan = v.makePlan()

		want := v.plan
		for range 3 * v.shards {
			shard := random.IntN(v.shards)
			if owner := v.owner(shard); owner == nil {
				v = withOwner(v, shard, want.targets[shard])
			} else if owner.row.Name != want.targets[shard] {
				v = withOwner(v, shard, "")
			}

			if got := v.makePlan().targets; !slices.Equal(got, want.targets) || v.plan != want {
				t.Fatalf("seed %d: the plan %v has become %v, or was made again", seed, want.targets, got)
			}
		}
	}
}

// A member that has just opened the group makes a new plan, and so does each of v0.8.0.
func TestAPlanThatIsKeptEqualsANewOne(t *testing.T) {
	for seed := range scale.Seeds(t, 5000) {
		random := rand.New(rand.NewPCG(seed, 0))
		v := drawView(random)

		for range 3 * v.shards {
			shard := random.IntN(v.shards)
			names := []string{"", "", v.plan.targets[shard], v.plan.targets[shard], planNames[random.IntN(3)]}
			v = withOwner(v, shard, names[random.IntN(len(names))])
			if want := v.makePlan().targets; !slices.Equal(v.plan.targets, want) {
				t.Fatalf("seed %d: the plan is %v, want %v", seed, v.plan.targets, want)
			}
		}
	}
}

func TestNewRulesWaitForAllMembers(t *testing.T) {
	for rules, want := range map[int][]string{0: {"a", "a", "b", "b"}, currentRules: {"b", "b", "b", "a"}} {
		d := newView(4).beginDraft()
		d.members["a"] = &stored[memberRow]{row: memberRow{Name: "a", Rules: currentRules, MaxShards: 1}}
		d.members["b"] = &stored[memberRow]{row: memberRow{Name: "b", Rules: rules}}
		for shard := range d.shards {
			d.setOwner(shard, &stored[memberRow]{row: memberRow{Name: "a"}, created: uint64(9 - shard)})
		}

		if got := d.finish(10).plan.targets; !slices.Equal(got, want) {
			t.Errorf("with rules %d the plan is %v, want %v", rules, got, want)
		}
	}
}
