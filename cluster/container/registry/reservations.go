package registry

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// A reservation keeps a blob or a manifest for a push in progress, for at most Config.CollectAfter. A push over HTTP is
// many requests, and nothing marks its end, so its reservations run out. Their key is the digest. A push from Go has
// keys of its own, with a slash and a random text after the digest, and deletes them when it ends.

const (
	reservationsPerWrite = 500
	releaseTimeout       = 5 * time.Second
)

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

// ownReservations are those of one push from Go.
type ownReservations struct {
	*Registry
	owner string
	keys  []string
}

func (r *Registry) newReservations() *ownReservations {
	return &ownReservations{Registry: r, owner: rand.Text()}
}

func (o *ownReservations) add(ctx context.Context, ids ...digest.Digest) error {
	var keys []string
	for _, id := range ids {
		keys = append(keys, id.String()+"/"+o.owner)
	}
	o.keys = append(o.keys, keys...)

	err := o.writeAll(ctx, keys, func(tx *raftstore.Tx, key string) error {
		return o.reserved.PutTx(tx, key, struct{}{})
	})
	if err != nil {
		return fmt.Errorf("reserving the blobs: %w", err)
	}

	return nil
}

// release has the time of the push, and releaseTimeout more after the push has been cancelled.
func (o *ownReservations) release(push context.Context) {
	ctx, cancel := context.WithCancel(o.life)
	defer cancel()

	stop := context.AfterFunc(push, func() {
		retry.Sleep(ctx, releaseTimeout)
		cancel()
	})
	defer stop()

	_ = o.writeAll(ctx, o.keys, o.reserved.DeleteTx) // else they run out
}

func (o *ownReservations) writeAll(ctx context.Context, keys []string, write func(*raftstore.Tx, string) error) error {
	for batch := range slices.Chunk(keys, reservationsPerWrite) {
		_, err := o.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
			for _, key := range batch {
				if err := write(tx, key); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}

	return nil
}

// readReservationsTx notes on each manifest whether it is reserved.
func (r *Registry) readReservationsTx(tx *raftstore.Tx, c *contents) {
	for kv := range tx.Range(raftstore.Range{Prefix: r.reserved.Prefix(), KeysOnly: true}) {
		id, _, hasOwner := strings.Cut(strings.TrimPrefix(kv.Key, r.reserved.Prefix()), "/")
		if m := c.manifests[digest.Digest(id)]; m != nil {
			m.isReserved = true
			m.isBeingPushed = m.isBeingPushed || hasOwner
		}
	}
}

func (r *Registry) isReservedTx(tx *raftstore.Tx, id digest.Digest) bool {
	for range tx.Range(raftstore.Range{Prefix: r.reserved.Prefix() + id.String(), KeysOnly: true}) {
		return true
	}
	return false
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
