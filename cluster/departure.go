package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/platform"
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

// departureFile tells package uninstall that the server has left a cluster that goes on, so that nobody needs this copy
// of the store. Each line describes data of an addon that a forced leave has left behind. The file is in the store's
// directory, so that it says nothing about a store that is restored or recovered later.
const departureFile = "store/left"

// noteDeparture may fail, as on a full disk. Package uninstall then only asks for its Force.
func (s *server) noteDeparture(onlyHere []string) {
	err := atomicfile.WriteSynced(filepath.Join(s.cfg.Dir, departureFile), []byte(strings.Join(onlyHere, "\n")))
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // the store may be elsewhere
		s.log.Warn("the node's directory does not show that the server has left", "error", err)
	}
}

// withdrawDeparture waits until the store is in a cluster again, as after raftstore.Recover. A start alone is not
// enough, since a service manager may restart a server that has left.
func (s *server) withdrawDeparture() {
	if s.Store.WaitReady(s.ctx) != nil {
		return
	}

	err := platform.Remove(filepath.Join(s.cfg.Dir, departureFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("the node's directory still says that the server has left", "error", err)
	}
}
