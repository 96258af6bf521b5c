package raftstore

import (
	"context"

	"github.com/clusterparts/clusterparts/raftstore/internal/consistency"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// Hash returns a hash of all keys at a revision (0 for the latest), with their values, revisions and leases, and the
// revision that it used. Hash reads every key, without blocking writes. The hash is equal on all healthy nodes. The
// nodes also compare their whole state automatically every ten minutes: see [ErrCorrupt]. Errors: the same as for
// [Store.Range].
func (s *Store) Hash(ctx context.Context, r Revision) (hash uint64, at Revision, err error) {
	var opts []ReadOption
	if r != 0 {
		opts = append(opts, AtRevision(r))
	}

	v, at, err := s.viewForRead(ctx, opts)
	if err != nil {
		return 0, 0, err
	}

	hash, err = v.Hash(at, s.life.interruptCheck(ctx))
	return hash, at, err
}

// newConsistencyChecker returns the checker that stops n if its state diverges from that of most voters.
func newConsistencyChecker(n *raftNode) *consistency.Checker {
	return consistency.NewChecker(consistency.Config{
		Self: n.id, Voters: n.Voters, Stop: n.life.stopping, Logger: n.log,
		Broadcast: func(report []byte) {
			for _, id := range n.OtherMembers() {
				n.rpc.ClientFor(id).Call(rpc.KindHashReport, report, func([]byte, error) {})
			}
		},
		OnDiverged: func(err error) { n.FailStorage(wrapErrors(ErrCorrupt, err)) },
	})
}
