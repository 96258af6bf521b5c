package feed

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"iter"
	"slices"
	"strings"
	"sync"

	"github.com/tidwall/btree"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Share is a worker's copy of the rows that concern it. It reads as a store does, and ignores the options for that. The
// zero value is not synced, which is not the same as empty: reads wait for the first update. It is safe for concurrent
// use, with one caller of Apply.
type Share struct {
	// Its revisions count the updates, since two of those may have the same revision of the store.
	changes watch.Set[raftstore.KV]
	reached watch.Revision
	updates uint64

	mu   sync.RWMutex
	rows btree.Map[string, Row]
}

// endOfUpdate is the key among the changes that has the store's revision.
const endOfUpdate = ""

// Apply takes an update whole.
func (s *Share) Apply(u Update) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, r := range append(s.listVanished(&u), u.Rows...) {
		if len(r.Value) == 0 {
			s.rows.Delete(r.Key)
			s.changes.Delete(r.Key, u.Revision)
		} else if old, _ := s.rows.Get(r.Key); old.Mod != r.Mod || !bytes.Equal(old.Value, r.Value) {
			s.rows.Set(r.Key, r)
			kv := raftstore.KV{Key: r.Key, Value: r.Value, Mod: cmp.Or(r.Mod, u.Revision)}
			s.changes.Put(r.Key, kv, kv.Mod)
		}
	}

	s.updates++
	s.changes.Put(endOfUpdate, raftstore.KV{}, u.Revision)
	s.changes.Sync(s.updates)
	s.reached.Set(u.Revision)
}

// listVanished needs mu.
func (s *Share) listVanished(u *Update) (deletions []Row) {
	if u.Replaced == 0 {
		return nil
	}

	kept := map[string]bool{}
	for _, r := range u.Rows {
		kept[r.Key] = true
	}

	for key := range s.rows.Scan {
		if u.replacesKey(key) && !kept[key] {
			deletions = append(deletions, Row{Key: key})
		}
	}

	return deletions
}

// Whole returns the update that makes a copy of the share.
func (s *Share) Whole() Update {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return Update{Revision: s.Revision(), Rows: s.rows.Values()}
}

// Digest describes the share to a server.
func (s *Share) Digest() (d Digest) {
	for _, r := range s.Whole().Rows {
		d.addRow(r)
	}
	return d
}

// Len returns the number of rows.
func (s *Share) Len() int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.rows.Len()
}

// Revision returns that of the last update, or 0.
func (s *Share) Revision() uint64 {
	rev, _ := s.reached.Get()
	return rev
}

// WaitRevision waits for an update of that revision or a later one.
func (s *Share) WaitRevision(ctx context.Context, rev uint64) error { return s.reached.Wait(ctx, rev) }

// Close ends all watches and waits with err.
func (s *Share) Close(err error) {
	s.changes.Close(err)
	s.reached.Close(err)
}

// Decode reads a row of JSON without waiting, and reports whether there is one.
func (s *Share) Decode(key string, into any) bool {
	kv, _ := s.changes.Get(key)
	return json.Unmarshal(kv.Value, into) == nil
}

// Get is that of table.Store.
func (s *Share) Get(ctx context.Context, key string, _ ...raftstore.ReadOption) (raftstore.KV, error) {
	for kv, err := range s.Range(ctx, raftstore.Range{From: key, To: key + "\x00"}) {
		return kv, err
	}
	return raftstore.KV{}, &raftstore.NotFoundError{Key: key}
}

// Range is that of table.Store.
func (s *Share) Range(
	ctx context.Context, r raftstore.Range, _ ...raftstore.ReadOption,
) iter.Seq2[raftstore.KV, error] {
	return func(yield func(raftstore.KV, error) bool) {
		if err := s.reached.Wait(ctx, 0); err != nil {
			yield(raftstore.KV{}, err)
			return
		}

		var found []raftstore.KV
		s.mu.RLock()
		s.rows.Ascend(max(r.Prefix, r.From), func(key string, _ Row) bool {
			if kv, _ := s.changes.Get(key); isInRange(r, key) {
				found = append(found, kv)
			}
			return isInRange(r, key) && (r.Reverse || len(found) != r.Limit)
		})
		s.mu.RUnlock()

		if r.Reverse {
			slices.Reverse(found)
		}

		for i, kv := range found {
			if r.Limit > 0 && i == r.Limit || !yield(copyValue(r, kv), nil) {
				return
			}
		}
	}
}

func isInRange(r raftstore.Range, key string) bool {
	return strings.HasPrefix(key, r.Prefix) && key >= r.From && (r.To == "" || key < r.To)
}

func copyValue(r raftstore.Range, kv raftstore.KV) raftstore.KV {
	if r.KeysOnly {
		kv.Value = nil
	}
	kv.Value = bytes.Clone(kv.Value)
	return kv
}

// Watch is that of table.Store. It reports progress after each update.
func (s *Share) Watch(
	ctx context.Context, r raftstore.Range, _ ...raftstore.WatchOption,
) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
	return func(yield func(clusterparts.Event[raftstore.KV], error) bool) {
		var rev uint64
		for ev, err := range s.changes.Watch(ctx) {
			switch {
			case err != nil, ev.Op == clusterparts.Synced, ev.Op == clusterparts.Progress:
				ev.Revision = rev
			case ev.Key == endOfUpdate:
				rev = ev.Revision
				continue
			case !isInRange(r, ev.Key):
				continue
			}

			ev.Value = copyValue(r, ev.Value)
			if !yield(ev, err) {
				return
			}
		}
	}
}
