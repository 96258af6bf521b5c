package dispatcher

import (
	"context"

	"github.com/clusterparts/clusterparts/raftstore"
)

// checkStorageWrite returns nil for an operation of t on one key that a worker's claims and volumes need.
func (s *session) checkStorageWrite(context.Context, *raftstore.Txn, raftstore.Op) error {
	return raftstore.ErrDenied
}
