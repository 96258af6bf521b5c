package storage

import (
	"cmp"
	"context"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// minPrefetch is the number of objects that a scan reads by itself before it reads ahead.
	minPrefetch = 32
	maxPrefetch = 1024
	// maxPrefetchers leaves the other cores of a large machine to the other requests.
	maxPrefetchers = 4
)

type keyedSlot struct {
	key  string
	slot *atomic.Pointer[kube.Entry]
}

// findEmptySlots returns the empty ones among the next count slots whose keys have a prefix.
func findEmptySlots(all *slots, prefix, from string, count int) (empty []keyedSlot) {
	all.Ascend(from, func(key string, slot *atomic.Pointer[kube.Entry]) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		if slot.Load() == nil {
			empty = append(empty, keyedSlot{key, slot})
		}

		count--
		return count > 0
	})

	return empty
}

// prefetch fills slots on several cores. After a failure a slot stays empty, so the scan meets that failure itself.
func (s *Store) prefetch(ctx context.Context, v *kube.View, rev raftstore.Revision, empty []keyedSlot) {
	var taken atomic.Int64
	fill := func() error {
		r := s.readerAt(ctx, rev)
		for i := taken.Add(1) - 1; i < int64(len(empty)); i = taken.Add(1) - 1 {
			if err := r.fillSlot(v, empty[i]); err != nil {
				return err
			}
		}
		return nil
	}

	var prefetchers sync.WaitGroup
	for range min(runtime.GOMAXPROCS(0), maxPrefetchers, len(empty)/minPrefetch*2) {
		prefetchers.Go(func() { _ = retry.CatchPanic(fill) })
	}

	prefetchers.Wait()
}

func (r *reader) fillSlot(v *kube.View, of keyedSlot) error {
	e, err := r.readEntry(v, kube.ParseName(of.key))
	if err == nil {
		of.slot.Store(cmp.Or(e, absent))
	}
	return err
}
