package main

import "slices"

// owners has the name of a peer for each shard.
type owners [shardCount]string

// evenOut gives no peer two shards more than another, and moves as few shards as that takes.
func (o owners) evenOut(peers []string) owners {
	if len(peers) == 0 {
		return o
	}

	load := map[string]int{}
	for _, owner := range o {
		load[owner]++
	}

	byLoad := func(a, b string) int { return load[a] - load[b] }
	giveToIdlest := func(shard int) {
		idlest := slices.MinFunc(peers, byLoad)
		load[o[shard]]--
		load[idlest]++
		o[shard] = idlest
	}

	for shard, owner := range o {
		if !slices.Contains(peers, owner) {
			giveToIdlest(shard)
		}
	}

	for {
		busiest := slices.MaxFunc(peers, byLoad)
		if load[busiest]-load[slices.MinFunc(peers, byLoad)] < 2 {
			return o
		}
		giveToIdlest(slices.Index(o[:], busiest))
	}
}
