package registry

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// A reservation keeps a blob or a manifest for a push in progress, for at most Config.CollectAfter. A push over HTTP is
// many requests with nothing in common, so such pushes share one row, whose key is the digest. The row counts the
// clients that were told that the registry has the content, less the manifests that have named it since. A push from Go
// has keys of its own, with a slash and a random text after the digest, and deletes them when it ends.
//
// stored: v0.8.0. That release writes the zero value, and takes each row for a push in progress.
type reservation struct {
	Pushes int `json:"pushes,omitempty"`
	// IsNew means that the content has just been sent or mounted. Docker then asks for it, which is no further push.
	IsNew bool `json:"new,omitempty"`
	// IsOver means that all pushes have ended. The row stays to show that they were recent: see Config.MaxReplaced.
	IsOver bool `json:"over,omitempty"`
}

const (
	reservationsPerWrite = 500
	releaseTimeout       = 5 * time.Second
)

func (q request) mayPush() bool {
	return q.allows != nil && q.allows(q.Context(), VerbPush, q.repository)
}

// reserve must come before the request stores the blob or the manifest. It counts no push, since the request may fail
// and be repeated.
func (r *Registry) reserve(q request, id digest.Digest) error {
	if !q.mayPush() {
		return nil
	}
	return r.renewReservation(q.Context(), id, func(*raftstore.Tx, *reservation) error { return nil })
}

// reserveStored counts the push that has sent or mounted the content.
func (r *Registry) reserveStored(ctx context.Context, id digest.Digest) error {
	return r.renewReservation(ctx, id, func(_ *raftstore.Tx, row *reservation) error {
		row.Pushes++
		row.IsNew = true
		return nil
	})
}

// reserveFound counts a push that is about to be told that it need not send the content. It returns
// raftstore.ErrNotFound if the row with the store key has been deleted since the request has read it.
func (r *Registry) reserveFound(q request, id digest.Digest, key string) error {
	if !q.mayPush() {
		return nil
	}

	return r.renewReservation(q.Context(), id, func(tx *raftstore.Tx, row *reservation) error {
		if !row.IsNew {
			row.Pushes++
		}
		row.IsNew = false

		_, err := tx.Get(key)
		return err
	})
}

func (r *Registry) renewReservation(
	ctx context.Context, id digest.Digest, change func(*raftstore.Tx, *reservation) error,
) error {
	_, err := r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		row, _ := r.reserved.GetTx(tx, id.String()) // a missing or damaged row counts no push
		row.Value.IsOver = false
		if err := change(tx, &row.Value); err != nil {
			return err
		}
		return r.reserved.PutTx(tx, id.String(), row.Value)
	})
	if err != nil {
		return fmt.Errorf("reserving %s: %w", id, err)
	}

	return nil
}

// passOnReservations follows the storing of a manifest, which from now on keeps what it names. A manifest with a tag
// ends its push. One without is reserved itself, since an index may follow.
func (r *Registry) passOnReservations(ctx context.Context, id digest.Digest, m manifest, isTagged bool) error {
	ended := digestsOf(m.references())
	if isTagged {
		ended = append(ended, id)
	} else if err := r.reserveStored(ctx, id); err != nil {
		return err
	}

	slices.Sort(ended)
	ended = slices.Compact(ended)

	_, err := r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		for _, id := range ended {
			row, err := r.reserved.GetTx(tx, id.String())
			if err != nil { // it has run out, or will
				continue
			}

			left := max(row.Value.Pushes-1, 0)
			if err := r.reserved.PutTx(tx, row.Key, reservation{Pushes: left, IsOver: left == 0}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("ending the reservations of %s: %w", id, err)
	}

	return nil
}

func isInProgress(row raftstore.KV) bool {
	var stored reservation
	return json.Unmarshal(row.Value, &stored) != nil || !stored.IsOver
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
	ids   []digest.Digest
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
	o.ids = append(o.ids, ids...)

	err := o.writeAll(ctx, keys, func(tx *raftstore.Tx, key string) error {
		return o.reserved.PutTx(tx, key, reservation{})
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

// finish is release for a push that has ended with err. If a disk had no room for the push, its blobs go at once, since
// no image has them that anybody could remove.
func (o *ownReservations) finish(push context.Context, err error) {
	o.release(push)
	if storedir.IsDiskFull(err) {
		o.releaseBlobs(push, []*storedManifest{{manifestRow: manifestRow{Blobs: o.ids}}})
	}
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
	for kv := range tx.Range(raftstore.Range{Prefix: r.reserved.Prefix()}) {
		id, _, hasOwner := strings.Cut(strings.TrimPrefix(kv.Key, r.reserved.Prefix()), "/")
		if m := c.manifests[digest.Digest(id)]; m != nil && isInProgress(kv) {
			m.isReserved = true
			m.isBeingPushed = m.isBeingPushed || hasOwner
		}
	}
}

func (r *Registry) isReservedTx(tx *raftstore.Tx, id digest.Digest) bool {
	for kv := range tx.Range(raftstore.Range{Prefix: r.reserved.Prefix() + id.String()}) {
		if isInProgress(kv) {
			return true
		}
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
