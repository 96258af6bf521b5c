package cluster

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// awaitTurnToDepart lets one server at a time leave or be demoted. Each departure counts on the other servers to stay,
// so servers that depart together could all pass their checks, and end the cluster.
//
// The caller must call endTurn. A server that has given up its vote can no longer write, so its turn ends with its
// lease.
func (s *server) awaitTurnToDepart(ctx context.Context) (endTurn func(), err error) {
	if !s.hasOtherPeers() {
		return func() {}, nil
	}

	turn, err := s.Store.Lock(ctx, schema.Departure, raftstore.HoldTTL(s.timings.Lease))
	if err != nil {
		return nil, fmt.Errorf("cluster: %s stays: waiting until no other server is leaving: %w", s.name, err)
	}

	return func() { _ = turn.Release(ctx) }, nil // the store repeats a release that fails
}
