// Package contention orders optimistic transactions that conflict, so that none starves. Queue orders the callers of
// one node or client, and Rivals orders nodes and clients. Both only delay attempts, so no result depends on them.
package contention

import (
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// MaxWait is the longest time for which one attempt holds up others.
const MaxWait = 3 * time.Second

// Footprint is what an attempt has touched, and so what the next attempt is likely to touch.
type Footprint struct{ Reads, Writes mvcc.KeySet }
