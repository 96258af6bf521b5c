package storage

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// Inspect calls read with the present revision of the replica. After an error, what read has found is to be discarded.
func (s *Store) Inspect(ctx context.Context, read func(kube.Reader)) error {
	r := s.readerAt(ctx, s.kv.Revision())
	read(r)
	return r.err
}
