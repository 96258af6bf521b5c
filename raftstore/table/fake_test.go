package table

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// fake is a single-node in-memory store. It supports neither Update nor options.
type fake struct {
	mu     sync.Mutex
	rev    raftstore.Revision
	kvs    map[string]raftstore.KV
	events []clusterparts.Event[raftstore.KV]
	resets int
	err    error
	wake   chan struct{}
}

func newFake() *fake {
	return &fake{rev: 1, kvs: map[string]raftstore.KV{}, wake: make(chan struct{})}
}

func (f *fake) change(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
	close(f.wake)
	f.wake = make(chan struct{})
}

// reset makes every watch send a new snapshot. Changes made by lose produce no events.
func (f *fake) reset(lose func()) {
	f.change(func() { lose(); f.resets++; f.events = nil })
}

func (f *fake) fail(err error) { f.change(func() { f.err = err }) }

func (f *fake) Get(_ context.Context, key string, _ ...raftstore.ReadOption) (raftstore.KV, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	kv, ok := f.kvs[key]
	if !ok {
		return kv, raftstore.ErrNotFound
	}
	return kv, nil
}

func (f *fake) snapshot(prefix string) (kvs []raftstore.KV) {
	for _, k := range slices.Sorted(maps.Keys(f.kvs)) {
		if strings.HasPrefix(k, prefix) {
			kvs = append(kvs, f.kvs[k])
		}
	}
	return kvs
}

func (f *fake) Range(_ context.Context, r raftstore.Range, _ ...raftstore.ReadOption) iter.Seq2[raftstore.KV, error] {
	return func(yield func(raftstore.KV, error) bool) {
		f.mu.Lock()
		kvs, err := f.snapshot(r.Prefix), f.err
		f.mu.Unlock()

		for _, kv := range kvs {
			if !yield(kv, nil) {
				return
			}
		}

		if err != nil {
			yield(raftstore.KV{}, err)
		}
	}
}

func (f *fake) Put(
	_ context.Context, key string, value []byte, _ ...raftstore.WriteOption,
) (rev raftstore.Revision, _ error) {
	f.change(func() {
		f.rev++
		rev = f.rev
		f.kvs[key] = raftstore.KV{Key: key, Value: value, Mod: f.rev}
		f.events = append(f.events, clusterparts.Event[raftstore.KV]{
			Op:       clusterparts.Put,
			Key:      key,
			Value:    f.kvs[key],
			Revision: f.rev,
		})
	})

	return rev, nil
}

func (f *fake) Delete(_ context.Context, key string, _ ...raftstore.WriteOption) (rev raftstore.Revision, _ error) {
	f.change(func() {
		if _, ok := f.kvs[key]; ok {
			f.rev++
			delete(f.kvs, key)
			f.events = append(f.events, clusterparts.Event[raftstore.KV]{
				Op:       clusterparts.Delete,
				Key:      key,
				Revision: f.rev,
			})
		}

		rev = f.rev
	})

	return rev, nil
}

func (f *fake) Update(
	context.Context, func(*raftstore.Tx) error, ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	panic("the fake has no Update")
}

func (f *fake) Watch(
	ctx context.Context, r raftstore.Range, _ ...raftstore.WatchOption,
) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
	return func(yield func(clusterparts.Event[raftstore.KV], error) bool) {
		f.mu.Lock()
		resets := f.resets - 1
		f.mu.Unlock()

		for first, at := true, 0; ; first = false {
			var out []clusterparts.Event[raftstore.KV]
			f.mu.Lock()
			if resets != f.resets {
				resets, at = f.resets, len(f.events)
				if !first {
					out = append(out, clusterparts.Event[raftstore.KV]{Op: clusterparts.Reset})
				}

				for _, kv := range f.snapshot(r.Prefix) {
					out = append(out, clusterparts.Event[raftstore.KV]{
						Op:       clusterparts.Put,
						Key:      kv.Key,
						Value:    kv,
						Revision: kv.Mod,
					})
				}

				out = append(out, clusterparts.Event[raftstore.KV]{Op: clusterparts.Synced, Revision: f.rev})
			}

			for ; at < len(f.events); at++ {
				if ev := f.events[at]; strings.HasPrefix(ev.Key, r.Prefix) {
					out = append(out, ev)
				}
				out = append(out, clusterparts.Event[raftstore.KV]{
					Op:       clusterparts.Progress,
					Revision: f.events[at].Revision,
				})
			}

			wake, err := f.wake, f.err
			f.mu.Unlock()
			for _, ev := range out {
				if !yield(ev, nil) {
					return
				}
			}

			if err == nil {
				err = ctx.Err()
			}

			if err != nil {
				yield(clusterparts.Event[raftstore.KV]{}, err)
				return
			}

			if len(out) == 0 {
				select {
				case <-wake:
				case <-ctx.Done():
				}
			}
		}
	}
}
