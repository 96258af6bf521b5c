package shards

import (
	"cmp"
	"maps"
	"math"
	"slices"
)

// A plan says who should own each shard.
//
// A shard's holder is its owner, or else the member that it is kept for. A member's share is how many shards it is to
// have. Each member retains its oldest holdings up to its share, and the other shards go to those with room, in order.
//
// The plan depends on the view alone, so all members agree without a coordinator. It also stays the same while they
// carry it out, so a member that lags behind undoes nothing, and the plan need not be made again for each move.
//
// Say that a, b and c have 10 shards each, and a crashes. b and c then have 15. When a returns, each share is 10 again,
// and b and c give up their 5 youngest: those that were a's.
type plan struct {
	keepers []string // by shard: the member that it is kept for, or ""
	targets []string // by shard; "" if no member has room
}

// holding is a shard that a member holds.
type holding struct {
	shard int
	since uint64 // its token
}

// These are later than any token.
const (
	sinceKept  = math.MaxUint64 - 1 // a shard that is yet to be claimed costs nothing to give up
	sinceNever = math.MaxUint64
)

func (v *view) makePlan() *plan {
	members, hasCurrentRules := v.listMembers(), v.hasCurrentRules()
	p := &plan{keepers: v.listKeepers(), targets: make([]string, v.shards)}

	holdings := make(map[string][]holding, len(members))
	shared := v.shards
	for shard, keeper := range p.keepers {
		holder, since := keeper, uint64(sinceKept)
		if owner := v.owner(shard); owner != nil {
			holder, since = owner.row.Name, owner.created
		}
		if !hasCurrentRules { // compat: v0.8.0. The lowest shards count as the oldest.
			since = 0
		}

		if v.takesShards(holder) {
			holdings[holder] = append(holdings[holder], holding{shard, since})
		} else if holder != "" && holder == keeper { // an absent member keeps these, and gets no others
			p.targets[shard] = holder
			shared--
		}
	}

	limits := map[string]int{}
	for _, name := range members {
		slices.SortStableFunc(holdings[name], func(a, b holding) int { return cmp.Compare(a.since, b.since) })
		limits[name] = math.MaxInt
		if limit := v.members[name].row.MaxShards; limit > 0 && hasCurrentRules {
			limits[name] = limit
		}
	}

	p.deal(members, holdings, divide(shared, members, holdings, limits))
	return p
}

// hasCurrentRules leaves out damaged rows, which no member has written.
func (v *view) hasCurrentRules() bool {
	for name, member := range v.members {
		if member.row.Name == name && member.row.Rules < currentRules {
			return false
		}
	}
	return true
}

// listMembers returns the names of those that take shards, sorted.
func (v *view) listMembers() []string {
	names := slices.Sorted(maps.Keys(v.members))
	return slices.DeleteFunc(names, func(name string) bool { return !v.takesShards(name) })
}

// listKeepers returns the member that each shard is kept for, or "".
func (v *view) listKeepers() []string {
	keepers := make([]string, v.shards)
	for _, name := range slices.Sorted(maps.Keys(v.kept)) {
		for _, shard := range v.kept[name].row.Shards {
			if 0 <= shard && shard < len(keepers) {
				keepers[shard] = name
			}
		}
	}
	return keepers
}

// divide returns each member's share: its limit, or else an equal part of the rest.
func divide(shards int, members []string, holdings map[string][]holding, limits map[string]int) map[string]int {
	shares := make(map[string]int, len(members))
	open := slices.Clone(members)
	slices.SortFunc(open, func(a, b string) int { return cmp.Compare(limits[a], limits[b]) })
	for len(open) > 0 && limits[open[0]] <= shards/len(open) {
		shares[open[0]] = limits[open[0]]
		shards -= limits[open[0]]
		open = open[1:]
	}
	if len(open) == 0 {
		return shares
	}

	// The remainder goes first to those who have held one more shard for longest, which saves a move each. Beyond that
	// only the names decide, since the counts change while shards move.
	least, remainder := shards/len(open), shards%len(open)
	holdsMoreSince := func(name string) uint64 {
		if len(holdings[name]) > least {
			return holdings[name][least].since
		}
		return sinceNever
	}
	slices.SortFunc(open, func(a, b string) int {
		bySince, byName := cmp.Compare(holdsMoreSince(a), holdsMoreSince(b)), cmp.Compare(a, b)
		return cmp.Or(bySince, byName)
	})

	for i, name := range open {
		shares[name] = least
		if i < remainder {
			shares[name]++
		}
	}
	return shares
}

// deal leaves each member its oldest shards, and gives the other shards to those with room, in order.
func (p *plan) deal(members []string, holdings map[string][]holding, shares map[string]int) {
	var room []string // a member's name for each shard that it lacks
	for _, name := range members {
		retained := min(shares[name], len(holdings[name]))
		for _, h := range holdings[name][:retained] {
			p.targets[h.shard] = name
		}
		room = append(room, slices.Repeat([]string{name}, shares[name]-retained)...)
	}

	for shard, target := range p.targets {
		if target == "" && len(room) > 0 {
			p.targets[shard], room = room[0], room[1:]
		}
	}
}

// followsPlanOf reports whether all changes since an earlier view are steps of its plan, so that a new plan would be
// the same.
func (v *view) followsPlanOf(earlier *view) bool {
	p := earlier.plan
	if p == nil || !maps.Equal(v.members, earlier.members) || !maps.Equal(v.kept, earlier.kept) {
		return false
	}

	for shard := range v.changedShards(earlier) {
		before, after := earlier.owner(shard), v.owner(shard)
		wasToGo := before == nil || before.row.Name != p.targets[shard]

		isStep := false
		switch keeper := p.keepers[shard]; {
		case after != nil: // a claim
			isStep = wasToGo && after.row.Name == p.targets[shard]
		case keeper == "": // a release
			isStep = wasToGo
		default: // a release by a member that stops with KeepFor, which stays the holder
			isStep = keeper == before.row.Name && !v.takesShards(keeper)
		}

		if !isStep {
			return false
		}
	}
	return true
}
