package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore"
)

// checkServerIsMissed refuses to forget a server that has its lease, whatever the options, and says what to do.
//
// The table would refuse to delete that server's row too, but only after the other checks. Those checks would have to
// pass a running server, and its lease could end in between.
func (s *server) checkServerIsMissed(ctx context.Context, name string) error {
	row, err := s.Nodes.Get(ctx, name)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return err
	}

	switch status := row.Value.Status; {
	case status.Worker || status.State == "":
		return nil
	case !status.State.HasLease():
		return s.awaitCachedNodes(ctx, row.Revision)
	case status.State == Away:
		return fmt.Errorf("%w: %s stays, since it is Away: it has stopped in an orderly way, and the cluster waits "+
			"a little more than %v for it; repeat this when it is Down", ErrNodeInUse, name, s.timings.Restart)
	default:
		return fmt.Errorf("%w: %s stays, since it is %s; let it leave instead or, if its machine has just failed, "+
			"repeat this in %v", ErrNodeInUse, name, status.State, s.timings.Lease)
	}
}

// awaitCachedNodes keeps the checks that read the cache from taking a server for running that has just been missed.
func (s *server) awaitCachedNodes(ctx context.Context, rev raftstore.Revision) error {
	v, err := s.awaitCaches(ctx)
	if err != nil {
		return err
	}
	return v.Nodes.WaitRevision(ctx, rev)
}
