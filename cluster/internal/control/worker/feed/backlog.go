package feed

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

// deleted stands for the revision of the last put of a key that is gone.
const deleted = 0

// backlog has the writes that a watch has reported, and that the index has yet to apply. The index moves only to a
// revision of which all have been read, so a share is always the store's at one revision.
//
// Say that a is written at revision 5 and b at 6, and that the history has passed 6 before they are read. If b was
// written again at 9, its value at 6 is lost. The backlog then keeps a as read, and applies both once the watch has
// reported 9. So each round reads only what has changed during the last.
type backlog struct {
	index    *Index
	unread   map[string]uint64 // by key, the revision of its last put
	read     map[string]readWrite
	unlisted set[string] // while the watch lists anew: the keys that are gone unless they come
}

// readWrite is a write with what the index keeps of its value.
type readWrite struct {
	mod   uint64
	value any
	// isUndecodable leaves the last good value in the index, as in the caches.
	isUndecodable bool
}

func newBacklog(x *Index) *backlog {
	return &backlog{index: x, unread: map[string]uint64{}, read: map[string]readWrite{}}
}

// beginList is called when the watch is about to list all keys again.
func (b *backlog) beginList() {
	b.unlisted = b.index.knownKeys()
	for key := range b.unread {
		b.unlisted[key] = struct{}{}
	}
	for key := range b.read {
		b.unlisted[key] = struct{}{}
	}
}

func (b *backlog) noteWrite(key string, mod uint64) {
	delete(b.unlisted, key)

	applied, _ := b.index.reached.Get()
	if mod != deleted && (mod <= applied || mod == b.read[key].mod) { // a list repeats it
		return
	}

	delete(b.read, key)
	b.unread[key] = mod
}

// apply takes the index to a revision up to which the watch has reported all writes, if their values can be read.
func (b *backlog) apply(ctx context.Context, rev uint64) (isApplied bool, _ error) {
	for key := range b.unlisted {
		b.noteWrite(key, deleted)
	}

	for key, mod := range b.unread {
		write, err := b.readValue(ctx, key, mod, rev)
		if isCompacted(err) { // the watch is yet to report a later write of this key
			continue
		}
		if err != nil {
			return false, err
		}

		delete(b.unread, key)
		b.read[key] = write
	}

	if len(b.unread) > 0 {
		return false, nil
	}

	changes := make([]change, 0, len(b.read))
	for key, write := range b.read {
		if !write.isUndecodable {
			changes = append(changes, change{key, write.value})
		}
	}

	b.index.applyChanges(changes, rev)
	*b = *newBacklog(b.index) // cleared maps would keep the size of the first list
	return true, nil
}

// readValue decodes a write. A policy that does not decode counts as its stand-in, which the worker's own cache derives
// from the same row.
func (b *backlog) readValue(ctx context.Context, key string, mod, rev uint64) (readWrite, error) {
	table, name := splitKey(key)
	decode := rowDecoders[table]
	if mod == deleted || decode == nil {
		return readWrite{mod: mod}, nil
	}

	if pods := b.index.cfg.Pods; table == schema.Pods {
		if err := pods.WaitRevision(ctx, mod); err != nil {
			return readWrite{}, err
		}
		if cached, _ := pods.Get(name); cached.Revision == mod {
			return readWrite{mod: mod, value: readPod(cached.Value)}, nil
		}
	}

	kv, err := b.index.readAt(ctx, key, rev)
	if err != nil {
		return readWrite{}, err
	}

	value, err := decode(kv.Value)
	return readWrite{mod: mod, value: value, isUndecodable: err != nil}, nil
}

// knownKeys returns the keys whose deletion would change the index or a share.
func (x *Index) knownKeys() set[string] {
	x.mu.Lock()
	defer x.mu.Unlock()

	keys := set[string]{schema.Authority: {}}
	for key := range x.pods {
		keys[key] = struct{}{}
	}
	for key := range x.rows {
		keys[key] = struct{}{}
	}

	for name := range x.nodes {
		keys[schema.Nodes+name] = struct{}{}
	}
	for name := range x.serverOf {
		keys[schema.Leases+name] = struct{}{}
	}

	for id := range x.topics {
		if id.kind == oneRow {
			keys[id.name] = struct{}{}
		}
	}

	return keys
}
