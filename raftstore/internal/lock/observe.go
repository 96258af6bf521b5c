package lock

import (
	"bytes"
	"iter"

	"github.com/clusterparts/clusterparts"
)

// holderTracker derives the holder of a lock from a watch of the lock's keys.
type holderTracker struct {
	name       string
	contenders map[string]trackedContender
	next       map[string]trackedContender // the snapshot being received, or nil
	holder     trackedContender
}

type trackedContender struct {
	token uint64
	value []byte
}

// newHolderTracker returns a tracker that is receiving its first snapshot.
func newHolderTracker(name string) *holderTracker {
	return &holderTracker{name: name, next: map[string]trackedContender{}}
}

// Put records the current state of a key.
func (b *holderTracker) Put(key string, lease int64, token uint64, value []byte) {
	into := b.contenders
	if b.next != nil {
		into = b.next
	}
	if key == Key(b.name, lease) {
		into[key] = trackedContender{token, value}
	} else {
		delete(into, key)
	}
}

// Delete records that a key was deleted.
func (b *holderTracker) Delete(key string) {
	delete(b.contenders, key)
	delete(b.next, key)
}

// Reset begins a new snapshot.
func (b *holderTracker) Reset() { b.next = map[string]trackedContender{} }

// Synced ends the snapshot.
func (b *holderTracker) Synced() {
	if b.next != nil {
		b.contenders, b.next = b.next, nil
	}
}

// Holder returns the holder's token (0 if the lock is free) and value, and whether either has changed since the last
// call. No change is reported while a snapshot is being received.
func (b *holderTracker) Holder() (token uint64, value []byte, changed bool) {
	if b.next != nil {
		return b.holder.token, b.holder.value, false
	}

	first := trackedContender{}
	for _, s := range b.contenders {
		if first.token == 0 || s.token < first.token {
			first = s
		}
	}

	changed = first.token != b.holder.token || !bytes.Equal(first.value, b.holder.value)
	b.holder = first
	return first.token, first.value, changed
}

// Observe yields the holder of a lock, and then every change of the holder or its value, given a watch of the lock's
// keys. unpack extracts the fields of a watched value. Observe returns when yield returns false, or after yielding the
// watch's error.
func Observe[T any](
	name string,
	watch iter.Seq2[clusterparts.Event[T], error],
	unpack func(T) (lease int64, token uint64, value []byte),
	yield func(token uint64, value []byte, err error) bool,
) {
	b := newHolderTracker(name)
	reported := false
	for ev, err := range watch {
		if err != nil {
			yield(0, nil, err)
			return
		}

		switch ev.Op {
		case clusterparts.Put:
			lease, token, value := unpack(ev.Value)
			b.Put(ev.Key, lease, token, value)
		case clusterparts.Delete:
			b.Delete(ev.Key)
		case clusterparts.Reset:
			b.Reset()
		case clusterparts.Synced, clusterparts.Progress: // a revision is complete
			if ev.Op == clusterparts.Synced {
				b.Synced()
			}
			token, value, changed := b.Holder()
			if (changed || !reported) && !yield(token, bytes.Clone(value), nil) {
				return
			}
			reported = true
		}
	}
}
