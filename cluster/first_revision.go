package cluster

import (
	"context"
	"errors"
	"hash/crc32"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// chooseFirstRevision starts a cluster that no node has joined yet at a revision of its own. A UID follows from a
// row's key and revision, so clusters that all counted from one would share their UIDs.
func (s *server) chooseFirstRevision(ctx context.Context) error {
	if s.parts.Store == nil { // the history of its own store is the application's
		return nil
	}

	_, err := s.Store.Get(ctx, schema.Settings)
	if !errors.Is(err, raftstore.ErrNotFound) {
		return err
	}

	// The ID is random, and the same for all founders. With more than 32 bits, a resourceVersion would not fit into
	// the numbers of JavaScript and jq.
	first := crc32.ChecksumIEEE([]byte(s.Store.Stats().Cluster))
	err = s.Store.AdvanceRevision(ctx, raftstore.Revision(first))
	if errors.Is(err, raftstore.ErrVersion) { // waiting would let one founder's failure stop the others
		s.log.Warn("the leader has not heard from all founders, so this cluster may share UIDs with another")
		return nil
	}

	return err
}
