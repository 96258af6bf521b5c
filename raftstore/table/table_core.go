package table

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"reflect"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
)

// tableCore does the work of a [Table] of any T. Each value of type any is a *T.
type tableCore struct {
	store   Store
	prefix  string
	values  valueType
	indexes []index
	err     error // set if New's arguments were invalid

	mu sync.Mutex
	// By revision, so that a read of an old version neither logs again nor clears it.
	undecodable map[string]raftstore.Revision
	refused     uint64
	relists     uint64
}

func (t *tableCore) init(s Store, prefix string, values valueType, indexes []index) {
	t.store, t.prefix, t.values, t.indexes = s, prefix, values, indexes
	t.undecodable = map[string]raftstore.Revision{}

	errs := validation.FieldErrors{Object: "table.New"}
	if !strings.HasSuffix(prefix, "/") {
		errs.Addf("prefix", "is %q; must end in \"/\"", prefix)
	}

	names := map[string]bool{}
	for i, ix := range indexes {
		if ix.name == "" || names[ix.name] {
			errs.Addf(fmt.Sprintf("indexes[%d].Name", i), "is %q; must be unique and not empty", ix.name)
		}
		if ix.keys == nil {
			errs.Add(fmt.Sprintf("indexes[%d].Keys", i), "is required")
		}
		names[ix.name] = true
	}

	t.err = errs.Err()
}

func (t *tableCore) stats() Stats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return Stats{Undecodable: len(t.undecodable), Refused: t.refused, Relists: t.relists}
}

func (t *tableCore) countRelist() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.relists++
}

func (t *tableCore) checkRowKey(key string) error {
	if t.err == nil && key == "" {
		return &clusterparts.FieldError{Object: "table " + t.prefix, Path: "key", Reason: "is empty"}
	}
	return t.err
}

// encodeValue returns the bytes to store, or why v is refused.
func (t *tableCore) encodeValue(key string, v any) ([]byte, error) {
	invalid := t.validateValue(key, v)
	if invalid == nil {
		return t.encodeDecodable(key, v)
	}

	// The decoders of the parts validate too, so callers know many invalid values by ErrUndecodable.
	if !t.values.settings().encodes {
		err := retry.CatchPanic(func() (err error) { _, err = t.encodeDecodable(key, v); return err })
		if errors.Is(err, ErrUndecodable) {
			return nil, undecodableError{invalid}
		}
	}

	return nil, invalid
}

func (t *tableCore) encodeDecodable(key string, v any) ([]byte, error) {
	b, err := t.values.encode(v)
	if err != nil {
		return nil, fmt.Errorf("table: encoding %q: %w", t.prefix+key, err)
	}

	if s := t.values.settings(); s.encodes && !s.decodes { // a table that only writes; its readers have the decoder
		return b, nil
	}
	if _, err := t.decodeValue(bytes.Clone(b)); err != nil { // a decoder may work in place
		return nil, fmt.Errorf("%w: %q: %w", ErrUndecodable, t.prefix+key, err)
	}

	return b, nil
}

// decodeValue catches the decoder's panic, so that a value written by another program cannot crash this one.
func (t *tableCore) decodeValue(b []byte) (v any, err error) {
	err = retry.CatchPanic(func() (err error) { v, err = t.values.decode(b); return err })
	return v, err
}

// decodeRow converts a stored key to a row. Its error is a *DecodeError.
func (t *tableCore) decodeRow(kv raftstore.KV) (Row[any], error) {
	row, err := t.decodeRowWith(valueType.decode, kv)
	if err != nil {
		return Row[any]{}, err
	}
	return row, nil
}

// decodeOrStandIn is for the readers that skip a row after an error. If the decoder offers a stand-in, the row has
// that value, and there is no error.
func (t *tableCore) decodeOrStandIn(decode func(valueType, []byte) (any, error), kv raftstore.KV) (Row[any], error) {
	row, err := t.decodeRowWith(decode, kv)
	if err != nil && !validation.UseStandIn(err, row.Value) {
		return Row[any]{}, err
	}
	return row, nil
}

// decodeRowWith returns the row even with an error. Its value is then what the decoder has left.
func (t *tableCore) decodeRowWith(decode func(valueType, []byte) (any, error), kv raftstore.KV) (Row[any], error) {
	var v any
	err := retry.CatchPanic(func() (err error) { v, err = decode(t.values, kv.Value); return err })
	if err != nil {
		err = &DecodeError{Key: kv.Key, Revision: kv.Mod, Err: err}
	}

	t.recordDecodeResult(kv.Key, kv.Mod, err)
	return Row[any]{Key: strings.TrimPrefix(kv.Key, t.prefix), Value: v, Revision: kv.Mod, Expires: kv.Expires}, err
}

// isHiddenLock reports whether a key belongs to a lock or an election below the table's prefix, and is no row.
func (t *tableCore) isHiddenLock(kv *raftstore.KV) bool {
	return lock.IsKey(kv.Key, int64(kv.Lease)) && !t.values.settings().includesLocks
}

// rowOp returns what an event of the store does to the rows. A lock's key may have been a row before.
func (t *tableCore) rowOp(ev *clusterparts.Event[raftstore.KV]) clusterparts.Op {
	if ev.Op == clusterparts.Put && t.isHiddenLock(&ev.Value) {
		return clusterparts.Delete
	}
	return ev.Op
}

// indexValuesOf returns the strings under which ix indexes a row.
func (t *tableCore) indexValuesOf(ix index, row Row[any], scratch *any) (keys []string) {
	err := retry.CatchPanic(func() error { keys = ix.keys.of(row.Value, scratch); return nil })
	if log := t.values.settings().logger; err != nil && log != nil {
		log.Warn("index function panicked; the row is not indexed",
			"index", ix.name, "key", t.prefix+row.Key, "revision", row.Revision, "error", err)
	}
	return keys
}

// recordDecodeResult tracks undecodable values and logs each version once.
func (t *tableCore) recordDecodeResult(key string, rev raftstore.Revision, err error) {
	t.mu.Lock()
	had, was := t.undecodable[key]
	fresh := err != nil && (!was || rev > had)
	switch {
	case fresh:
		t.undecodable[key] = rev
		t.refused++
	case err == nil && was && rev >= had:
		delete(t.undecodable, key)
	}
	t.mu.Unlock()

	if log := t.values.settings().logger; fresh && log != nil {
		log.Warn("value does not decode and was left out or replaced", "key", key, "revision", rev, "error", err)
	}
}

func (t *tableCore) get(ctx context.Context, key string, opts []raftstore.ReadOption) (Row[any], error) {
	if err := t.checkRowKey(key); err != nil {
		return Row[any]{}, err
	}
	kv, err := t.store.Get(ctx, t.prefix+key, opts...)
	if err != nil {
		return Row[any]{}, err
	}
	return t.decodeRow(kv)
}

func (t *tableCore) getTx(tx *raftstore.Tx, key string) (Row[any], error) {
	if err := t.checkRowKey(key); err != nil {
		return Row[any]{}, err
	}
	kv, err := tx.Get(t.prefix + key)
	if err != nil {
		return Row[any]{}, err
	}
	return t.decodeRow(kv)
}

// admitWrite calls Admit, if it is set, with the stored value. v is nil for a deletion.
func (t *tableCore) admitWrite(tx *raftstore.Tx, key string, v any) error {
	if !t.values.settings().admits {
		return nil
	}

	_, err := t.readAndAdmit(tx, key, v)
	return err
}

// readAndAdmit returns the stored key, or the zero KV.
func (t *tableCore) readAndAdmit(tx *raftstore.Tx, key string, v any) (raftstore.KV, error) {
	var old Row[any]
	kv, err := tx.Get(t.prefix + key)
	switch {
	case err == nil:
		old, _ = t.decodeRow(kv) // a value that does not decode counts as none
	case !errors.Is(err, raftstore.ErrNotFound):
		return kv, err
	}

	return kv, tx.ForKey(t.prefix+key, func() error { return t.values.admit(tx, key, old.Value, v) })
}

func (t *tableCore) put(
	ctx context.Context, key string, v any, opts []raftstore.WriteOption,
) (raftstore.Revision, error) {
	if err := t.checkRowKey(key); err != nil {
		return 0, err
	}

	if t.values.settings().admits { // Admit may change the value, so each attempt gets a copy
		return t.store.Update(ctx, func(tx *raftstore.Tx) error {
			return t.putAdmitted(tx, key, t.values.copy(v), opts)
		})
	}

	b, err := t.encodeValue(key, v)
	if err != nil {
		return 0, err
	}

	return t.store.Put(ctx, t.prefix+key, b, opts...)
}

// putAdmitted is [Table.Put] with Admit.
func (t *tableCore) putAdmitted(tx *raftstore.Tx, key string, v any, opts []raftstore.WriteOption) error {
	stored, err := t.readAndAdmit(tx, key, v)
	if err != nil {
		return err
	}
	b, err := t.encodeValue(key, v)
	if err != nil {
		return err
	}

	// The read for Admit would keep the lifetime. After a deletion, which the put replaces, only the options decide.
	if !stored.Expires.IsZero() || stored.Lease != 0 {
		tx.Delete(stored.Key)
	}
	tx.Put(t.prefix+key, b, opts...)
	return nil
}

func (t *tableCore) putTx(tx *raftstore.Tx, key string, v any, opts []raftstore.WriteOption) error {
	if err := t.checkRowKey(key); err != nil {
		return err
	}
	if err := t.admitWrite(tx, key, v); err != nil {
		return err
	}

	b, err := t.encodeValue(key, v)
	if err == nil {
		tx.Put(t.prefix+key, b, opts...)
	}

	return err
}

// update is [Table.Update]. f is a func(*T) error.
func (t *tableCore) update(
	ctx context.Context, key string, f any, opts []raftstore.WriteOption,
) (raftstore.Revision, error) {
	if err := t.checkRowKey(key); err != nil {
		return 0, err
	}
	return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.updateTx(tx, key, f, opts) })
}

func (t *tableCore) updateTx(tx *raftstore.Tx, key string, f any, opts []raftstore.WriteOption) error {
	if err := t.checkRowKey(key); err != nil {
		return err
	}

	kv, err := tx.Get(t.prefix + key)
	if err != nil {
		return err
	}

	b, err := t.modifyValue(kv, func(v any) error {
		if err := t.values.modify(v, f); err != nil {
			return err
		}
		return t.admitWrite(tx, key, v)
	})

	if err == nil {
		tx.PutIfChanged(t.prefix+key, b, opts...)
	}

	return err
}

// modifyValue returns what a stored value becomes through f.
func (t *tableCore) modifyValue(kv raftstore.KV, f func(any) error) ([]byte, error) {
	row, err := t.decodeRow(kv)
	if err != nil {
		return nil, err
	}

	var known []byte
	if !t.values.settings().encodes {
		known, err = t.values.encode(row.Value)
		if err != nil {
			return nil, fmt.Errorf("table: encoding %q: %w", kv.Key, err)
		}
	}

	if err := f(row.Value); err != nil {
		return nil, err
	}

	updated, err := t.encodeValue(row.Key, row.Value)
	if err != nil && t.decodesTo(kv.Value, row.Value) {
		return kv.Value, nil // a stored row that is invalid may stay as it is
	}
	if err != nil || known == nil {
		return updated, err
	}

	merged, err := t.keepUnknownMembers(kv.Value, known, updated)
	if err != nil {
		return nil, fmt.Errorf("table: updating %q: %w", kv.Key, err)
	}
	return merged, nil
}

func (t *tableCore) decodesTo(b []byte, v any) bool {
	stored, err := t.decodeValue(bytes.Clone(b))
	return err == nil && reflect.DeepEqual(stored, v)
}

func (t *tableCore) delete(ctx context.Context, key string, opts []raftstore.WriteOption) (raftstore.Revision, error) {
	if err := t.checkRowKey(key); err != nil {
		return 0, err
	}

	if !t.values.settings().admits {
		return t.store.Delete(ctx, t.prefix+key, opts...)
	}

	return t.store.Update(ctx, func(tx *raftstore.Tx) error {
		if err := t.admitWrite(tx, key, nil); err != nil {
			return err
		}
		tx.DeleteIf(t.prefix+key, opts...)
		return nil
	})
}

func (t *tableCore) deleteTx(tx *raftstore.Tx, key string) error {
	err := t.checkRowKey(key)
	if err == nil {
		err = t.admitWrite(tx, key, nil)
	}
	if err == nil {
		tx.Delete(t.prefix + key)
	}
	return err
}

// all ranges over [Table.All]. yield is a func(Row[T], error) bool.
func (t *tableCore) all(ctx context.Context, opts []raftstore.ReadOption, yield any) {
	if t.err != nil {
		t.values.yieldRow(yield, Row[any]{}, t.err)
		return
	}

	for kv, err := range t.store.Range(ctx, raftstore.Range{Prefix: t.prefix}, opts...) {
		if err != nil {
			t.values.yieldRow(yield, Row[any]{}, err)
			return
		}
		if t.isHiddenLock(&kv) {
			continue
		}

		row, err := t.decodeOrStandIn(valueType.decode, kv)
		if err == nil && !t.values.yieldRow(yield, row, nil) {
			return
		}
	}
}

// page does the work of [Page]. The store gets a limit, or a server would send a client keys that nobody reads.
func (t *tableCore) page(
	ctx context.Context, after string, limit int, opts []raftstore.ReadOption,
) ([]Row[any], error) {
	if t.err != nil {
		return nil, t.err
	}

	end := strings.TrimSuffix(t.prefix, "/") + "0" // '0' follows '/'
	keys := raftstore.Range{From: t.prefix + after + "\x00", To: end, Limit: max(limit, 0)}
	for {
		var rows []Row[any]
		read := 0
		for kv, err := range t.store.Range(ctx, keys, opts...) {
			if err != nil {
				return nil, err
			}

			read++
			if t.isHiddenLock(&kv) {
				continue
			}

			row, err := t.decodeOrStandIn(valueType.decode, kv)
			if err != nil {
				continue
			}

			rows = append(rows, row)
			if len(rows) == limit {
				return rows, nil
			}
		}

		if keys.Limit == 0 || read < keys.Limit {
			return rows, nil
		}

		// Skipped keys have left the page short. Start over, because a read of the rest might see another revision.
		keys.Limit *= 2
	}
}

// watch ranges over [Table.Watch]. yield is a func(Event[T], error) bool.
//
//go:noinline
func (t *tableCore) watch(ctx context.Context, yield any) {
	t.yieldEvents(ctx, func(ev clusterparts.Event[any], err error) bool {
		return t.values.yieldEvent(yield, nil, ev, err)
	})
}

// watchStore watches the table's keys in the store.
func (t *tableCore) watchStore(
	ctx context.Context, opts ...raftstore.WatchOption,
) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
	if t.values.settings().local {
		opts = append(opts, raftstore.Local())
	}
	return t.store.Watch(ctx, raftstore.Range{Prefix: t.prefix}, opts...)
}

// watchedRow is what a watch retains of a row.
type watchedRow struct {
	value    any
	revision raftstore.Revision
}

func (t *tableCore) yieldEvents(ctx context.Context, yield func(clusterparts.Event[any], error) bool) {
	if t.err != nil {
		yield(clusterparts.Event[any]{}, t.err)
		return
	}

	good := map[string]watchedRow{}
	var seen map[string]bool // the keys of a snapshot that is under way, after a Reset
	for ev, err := range t.watchStore(ctx) {
		if err != nil {
			yield(clusterparts.Event[any]{}, err)
			return
		}

		ev.Op = t.rowOp(&ev)
		out := clusterparts.Event[any]{Op: ev.Op, Key: strings.TrimPrefix(ev.Key, t.prefix), Revision: ev.Revision}
		switch ev.Op {
		case clusterparts.Put:
			row, err := t.decodeOrStandIn(valueType.decode, ev.Value)
			if err != nil {
				// A new snapshot must have the last good value, or it would be dropped at Synced.
				last, had := good[out.Key]
				if !had || seen == nil {
					continue
				}
				row.Value, row.Revision = last.value, last.revision
			}

			good[out.Key] = watchedRow{row.Value, row.Revision}
			out.Value, out.Revision = row.Value, row.Revision
			if seen != nil {
				seen[out.Key] = true
			}
		case clusterparts.Delete:
			t.recordDecodeResult(ev.Key, ev.Revision, nil)
			delete(seen, out.Key)
			if _, had := good[out.Key]; !had {
				continue // it never decoded
			}
			delete(good, out.Key)
		case clusterparts.Reset:
			t.countRelist()
			seen = map[string]bool{}
		case clusterparts.Synced:
			for key := range good {
				if seen != nil && !seen[key] {
					delete(good, key)
				}
			}
			seen = nil
		}

		if !yield(out, nil) {
			return
		}
	}
}
