// Package contention orders optimistic transactions that conflict, so that none starves. Queue orders the callers of
// one node or client, and Rivals orders nodes and clients. Both only delay attempts, so no result depends on them.
package contention

import (
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Footprint is what an attempt has touched, and so what the next attempt is likely to touch.
type Footprint struct{ Reads, Writes []mvcc.Span }

func (f Footprint) reads(sp mvcc.Span) bool  { return slices.ContainsFunc(f.Reads, sp.Overlaps) }
func (f Footprint) writes(sp mvcc.Span) bool { return slices.ContainsFunc(f.Writes, sp.Overlaps) }

// HasPriority reports whether others should wait for a transaction that has lost so many times in a row. If that has
// not helped, the transaction loses to plain writes, which never wait. It then gets priority only now and then.
func HasPriority(losses int) bool { return losses%256 < 64 }
