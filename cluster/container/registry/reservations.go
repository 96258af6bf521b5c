package registry

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/raftstore"
)

// A push over HTTP is many requests, and nothing marks its end. So each blob or manifest that such a client has sent,
// or has been told not to send, is reserved for Config.CollectAfter.

// reserve must come before the request looks for the blob or the manifest.
func (r *Registry) reserve(q request, id digest.Digest) error {
	if q.allows == nil || !q.allows(q.Context(), VerbPush, q.repository) {
		return nil
	}

	if _, err := r.reserved.Put(q.Context(), id.String(), struct{}{}); err != nil {
		return fmt.Errorf("reserving %s: %w", id, err)
	}

	return nil
}

// reserveUpload reserves the blob that a request mounts or completes.
func (r *Registry) reserveUpload(q request) error {
	query := q.URL.Query()
	for _, text := range []string{query.Get("mount"), query.Get("digest")} {
		if id, err := digest.Parse(text); err == nil {
			if err := r.reserve(q, id); err != nil {
				return err
			}
		}
	}

	return nil
}

func (s *sweeper) expireReservations(ctx context.Context) error {
	before := s.reservedSince
	s.reservedSince = map[rowVersion]time.Time{}
	for row, err := range s.reserved.All(ctx) {
		if err != nil {
			return fmt.Errorf("reading the reservations: %w", err)
		}
		if !isOverdue(before, s.reservedSince, rowVersion{row.Key, row.Revision}, s.cfg.CollectAfter) {
			continue
		}

		_, err := s.reserved.Delete(ctx, row.Key, raftstore.IfRevision(row.Revision))
		if err != nil && !errors.Is(err, raftstore.ErrConflict) {
			return fmt.Errorf("ending the reservation of %s: %w", row.Key, err)
		}
	}

	return nil
}
