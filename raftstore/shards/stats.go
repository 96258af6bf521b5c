package shards

import "sync/atomic"

// Stats describes a group as this process sees it. Owned and Unowned add up to the number of shards.
type Stats struct {
	Members int // without those that are stopping
	Owned   int // shards that have an owner
	Unowned int // shards that have none, or whose function this process should run and does not
	Moving  int // those of Owned that their owner is to give up
	Kept    int // those of Unowned that wait for a member: see Member.KeepFor
	Local   int // shards that this group's Run holds

	// The rest are totals since Open.
	Failures       uint64 // runs of Run's function that have failed
	FailedSaves    uint64 // tenures whose function has failed after their end, or has outlasted Member.StopTimeout
	Moves          uint64 // tenures that have ended, on any member
	Forwarded      uint64 // requests that this process has sent to another
	FailedRequests uint64 // requests to which Handler or Route has responded with an error of its own
}

type counters struct{ failures, failedSaves, moves, forwarded, failedRequests atomic.Uint64 }

// Stats returns the current figures. It takes time in proportion to the number of shards.
func (g *Group) Stats() Stats {
	v := g.view.Load()
	stats := Stats{
		Members:        len(v.listMembers()),
		Failures:       g.counters.failures.Load(),
		FailedSaves:    g.counters.failedSaves.Load(),
		Moves:          g.counters.moves.Load(),
		Forwarded:      g.counters.forwarded.Load(),
		FailedRequests: g.counters.failedRequests.Load(),
	}

	for shard, target := range v.plan.targets {
		owner, isOwned := g.ownerIn(v, shard)
		switch {
		case isOwned && (owner.Held == nil || !owner.Held.isPausing.Load()):
			stats.Owned++
			if owner.Name != target {
				stats.Moving++
			}
		case v.owner(shard) == nil && target != "" && target == v.plan.keepers[shard]:
			stats.Kept++
		}

		if held := g.local[shard].Load(); held != nil && held.ctx.Err() == nil {
			stats.Local++
		}
	}

	stats.Unowned = g.shards - stats.Owned
	return stats
}
