package storage

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/tidwall/btree"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/raftstore"
)

// index has a slot for each object of a view, and for some that are gone. It is brought up to date by each list.
type index struct {
	mu       sync.Mutex
	rev      raftstore.Revision
	slots    *slots
	maxSlots int // beyond which most may be of objects that are gone
}

// slots are by namespace/name. One is filled when it is first listed, and replaced when its object changes.
type slots = btree.Map[string, *atomic.Pointer[kube.Entry]]

var absent = &kube.Entry{}

// List returns the objects of a namespace or, with "", of all.
func (s *Store) List(ctx context.Context, v *kube.View, namespace string) (all []*kube.Entry, _ error) {
	for e, err := range s.Scan(ctx, v, s.kv.Revision(), namespace, "") {
		if err != nil {
			return nil, err
		}
		all = append(all, e)
	}
	return all, nil
}

// Scan yields the objects of a revision in the order of namespace/name, from such a key on. An error ends it.
func (s *Store) Scan(
	ctx context.Context, v *kube.View, rev raftstore.Revision, namespace, from string,
) iter.Seq2[*kube.Entry, error] {
	return func(yield func(*kube.Entry, error) bool) {
		all, err := s.slotsAt(ctx, v, rev)
		if err != nil {
			yield(nil, err)
			return
		}

		prefix := kube.Name{Namespace: namespace}.String()
		r := s.readerAt(ctx, rev)
		seen, prefetchAt := 0, minPrefetch
		all.Ascend(max(prefix, from), func(key string, slot *atomic.Pointer[kube.Entry]) bool {
			if !strings.HasPrefix(key, prefix) {
				return false
			}

			// The scan reads as far ahead as it has come, so a caller that stops wastes at most half of the work.
			seen++
			if slot.Load() == nil && seen >= prefetchAt {
				count := min(seen, maxPrefetch)
				s.prefetch(ctx, v, rev, findEmptySlots(all, prefix, key, count))
				prefetchAt = seen + count
			}

			if slot.Load() == nil {
				if err := r.fillSlot(v, keyedSlot{key, slot}); err != nil {
					yield(nil, err)
					return false
				}
			}

			return slot.Load() == absent || yield(slot.Load(), nil)
		})
	}
}

func (s *Store) slotsAt(ctx context.Context, v *kube.View, rev raftstore.Revision) (all *slots, err error) {
	if err := s.followed.Wait(ctx, rev); err != nil {
		return nil, err
	}
	s.mu.Lock()
	x := &s.feedOf(v).index
	s.mu.Unlock()

	x.mu.Lock()
	base, maxSlots := x.rev, x.maxSlots
	if x.slots != nil && x.slots.Len() <= maxSlots {
		all = x.slots.Copy()
	}
	x.mu.Unlock()

	if all == nil || s.renewSlots(ctx, v, all, min(base, rev), max(base, rev)) != nil {
		all, err = s.findSlots(ctx, v, rev)
		if err != nil {
			return nil, err
		}
		maxSlots = 2*all.Len() + 20_000
	}

	x.mu.Lock()
	defer x.mu.Unlock()

	if rev >= x.rev {
		x.rev = rev
		x.slots = all.Copy()
		x.maxSlots = maxSlots
	}

	return all, nil
}

func (s *Store) findSlots(ctx context.Context, v *kube.View, rev raftstore.Revision) (*slots, error) {
	all := &slots{}
	r := s.readerAt(ctx, rev)
	for _, prefix := range v.Prefixes {
		for kv := range r.Range(raftstore.Range{Prefix: prefix, KeysOnly: true}) {
			for _, name := range v.Names(r, kv.Key) {
				all.Load(name.String(), new(atomic.Pointer[kube.Entry]))
			}
		}
	}

	return all, r.err
}

// renewSlots empties those that differ between two revisions. That leads from either to the other, so the later pages
// of a list are as cheap as its first.
func (s *Store) renewSlots(ctx context.Context, v *kube.View, all *slots, from, to raftstore.Revision) error {
	changed := map[string]bool{}
	for rev := from; rev < to; {
		next, err := s.stepsAfter(ctx, v, rev)
		if err != nil {
			return err
		}

		for _, step := range next.steps {
			for _, key := range step.keys {
				changed[key] = true
			}
		}

		rev = next.through
	}

	before, after := s.readerAt(ctx, from), s.readerAt(ctx, to)
	for name := range namesOf(v, slices.Collect(maps.Keys(changed)), before, after) {
		all.Set(name.String(), new(atomic.Pointer[kube.Entry]))
	}

	return cmp.Or(before.err, after.err)
}
