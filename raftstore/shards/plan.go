package shards

import (
	"maps"
	"slices"
)

// plan says who should own each shard. It depends on the view alone, so all members agree without a coordinator. It
// also stays the same while they carry it out, so a member that lags behind undoes nothing.
type plan struct {
	holders []string // by shard: its owner, or else the member that it is kept for, or ""
	targets []string // by shard; "" if there is no member
}

func (v *view) plan() plan {
	members, keepers := v.listMembers(), v.listKeepers()
	p := plan{holders: slices.Clone(keepers), targets: make([]string, len(v.owners))}

	counts := make(map[string]int, len(members))
	for _, name := range members {
		counts[name] = 0
	}

	shared := len(v.owners)
	for shard, owner := range v.owners {
		if owner != nil {
			p.holders[shard] = owner.row.Name
		}

		holder := p.holders[shard]
		if _, isMember := counts[holder]; isMember {
			counts[holder]++
		} else if holder != "" && holder == keepers[shard] { // an absent member keeps these, and gets no others
			p.targets[shard] = holder
			shared--
		}
	}

	if len(members) > 0 {
		p.deal(members, divide(shared, members, counts))
	}
	return p
}

// listMembers returns the names of those that take shards, sorted.
func (v *view) listMembers() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(v.members)), func(name string) bool {
		return v.members[name].row.IsLeaving || v.members[name].row.Name != name
	})
}

// listKeepers returns the member that each shard is kept for, or "".
func (v *view) listKeepers() []string {
	keepers := make([]string, len(v.owners))
	for _, name := range slices.Sorted(maps.Keys(v.kept)) {
		for _, shard := range v.kept[name].row.Shards {
			if 0 <= shard && shard < len(keepers) {
				keepers[shard] = name
			}
		}
	}
	return keepers
}

// divide returns each member's share. The remainder goes first to those who hold more already, which saves a move
// each. Beyond that only the names decide, since the counts change while shards move.
func divide(shards int, members []string, counts map[string]int) map[string]int {
	least, remainder := shards/len(members), shards%len(members)
	shares := make(map[string]int, len(members))
	for _, holdsMore := range []bool{true, false} {
		for _, name := range members {
			if (counts[name] > least) != holdsMore {
				continue
			}

			shares[name] = least
			if remainder > 0 {
				shares[name]++
				remainder--
			}
		}
	}
	return shares
}

// deal leaves each member its lowest shards, and gives the other shards to those with room, both in order.
func (p plan) deal(members []string, room map[string]int) {
	for shard, holder := range p.holders {
		if room[holder] > 0 {
			p.targets[shard] = holder
			room[holder]--
		}
	}

	for shard, target := range p.targets {
		if target != "" {
			continue
		}

		for room[members[0]] == 0 {
			members = members[1:]
		}
		p.targets[shard] = members[0]
		room[members[0]]--
	}
}
