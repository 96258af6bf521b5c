package table

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Store is what a table needs of a [raftstore.Store], or of a client in package client.
type Store interface {
	Get(ctx context.Context, key string, opts ...raftstore.ReadOption) (raftstore.KV, error)
	Range(ctx context.Context, r raftstore.Range, opts ...raftstore.ReadOption) iter.Seq2[raftstore.KV, error]
	Put(ctx context.Context, key string, value []byte, opts ...raftstore.WriteOption) (raftstore.Revision, error)
	Delete(ctx context.Context, key string, opts ...raftstore.WriteOption) (raftstore.Revision, error)
	Update(ctx context.Context, f func(*raftstore.Tx) error, opts ...raftstore.WriteOption) (raftstore.Revision, error)
	Watch(ctx context.Context, r raftstore.Range, opts ...raftstore.WatchOption) iter.Seq2[clusterparts.Event[raftstore.KV], error]
}

// Row is a value with its key, without the table's prefix, and the revision that wrote it.
type Row[T any] struct {
	Key      string
	Value    T
	Revision raftstore.Revision
}

// Index is a secondary index of a [Cache]. Keys returns the zero or more strings under which a value is indexed, and must
// depend only on the value. If it panics, the value is logged and left out of the index.
type Index[T any] struct {
	Name string
	Keys func(T) []string
}

// Codec converts values to bytes and back. Decode receives a new zero value, and must not retain the bytes.
type Codec[T any] struct {
	Encode func(T) ([]byte, error)
	Decode func([]byte, *T) error
}

// ErrUndecodable means that a write was refused because the table could not read the value back. The error also wraps the
// decoder's. A table whose Codec has only Encode is not checked.
var ErrUndecodable = errors.New("table: the value would not decode")

// DecodeError reports a stored value that cannot be decoded. The store itself is healthy.
type DecodeError struct {
	Key      string // with the table's prefix
	Revision raftstore.Revision
	Err      error
}

func (e *DecodeError) Error() string {
	return fmt.Sprintf("table: value of %q at revision %d: %v", e.Key, e.Revision, e.Err)
}

func (e *DecodeError) Unwrap() error { return e.Err }

// Table is a typed view of the keys with one prefix. It caches nothing, so any number of tables may share a prefix. Its
// methods are safe for concurrent use, and return the errors of the store's methods of the same name.
type Table[T any] struct {
	// Logger gets one warning for each version of a value that cannot be decoded, and one when an Index panics. Default:
	// none. Set Logger, Codec and Admit before using the table.
	Logger *slog.Logger
	// Codec encodes and decodes values. Default: JSON.
	Codec Codec[T]
	// Admit sees each write through this Table, in the write's transaction. old is the stored value, or nil if there is none
	// that decodes; v is the new one, or nil for a deletion. It may refuse the write, change *v (to keep the fields that have
	// another author, say) and use other keys through tx. It may run several times, and must not modify what the maps and
	// slices of v hold, since the caller owns them. With Admit, Put and Delete read the row first. Default: none.
	Admit func(tx *raftstore.Tx, key string, old, v *T) error

	store   Store
	prefix  string
	indexes []Index[T]
	err     error // set if New's arguments were invalid

	mu          sync.Mutex
	undecodable map[string]raftstore.Revision // by revision, so that a read of an old version neither logs again nor clears it
	refused     uint64
}

// Stats is a copy of a table's counters.
type Stats struct {
	Undecodable int    // keys whose newest value seen by this table cannot be decoded
	Refused     uint64 // total versions that could not be decoded
}

// New returns the table of the keys that begin with prefix, which must end in "/". The indexes apply to its caches. If an
// argument is invalid, every method returns a *clusterparts.FieldError.
func New[T any](s *raftstore.Store, prefix string, indexes ...Index[T]) *Table[T] {
	return NewOn(s, prefix, indexes...)
}

// NewOn is [New] for any [Store], such as a client.
func NewOn[T any](s Store, prefix string, indexes ...Index[T]) *Table[T] {
	t := &Table[T]{store: s, prefix: prefix, indexes: indexes, undecodable: map[string]raftstore.Revision{}}
	errs := validation.FieldErrors{Object: "table.New"}
	if !strings.HasSuffix(prefix, "/") {
		errs.Addf("prefix", "is %q; must end in \"/\"", prefix)
	}
	names := map[string]bool{}
	for i, ix := range indexes {
		if ix.Name == "" || names[ix.Name] {
			errs.Addf(fmt.Sprintf("indexes[%d].Name", i), "is %q; must be unique and not empty", ix.Name)
		}
		if ix.Keys == nil {
			errs.Add(fmt.Sprintf("indexes[%d].Keys", i), "is required")
		}
		names[ix.Name] = true
	}
	t.err = errs.Err()
	return t
}

// Prefix returns the prefix of the table's keys in the store.
func (t *Table[T]) Prefix() string { return t.prefix }

// Stats returns a copy of the table's counters.
func (t *Table[T]) Stats() Stats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return Stats{Undecodable: len(t.undecodable), Refused: t.refused}
}

func (t *Table[T]) checkRowKey(key string) error {
	if t.err == nil && key == "" {
		return &clusterparts.FieldError{Object: "table " + t.prefix, Path: "key", Reason: "is empty"}
	}
	return t.err
}

func (t *Table[T]) encodeValue(key string, v T) ([]byte, error) {
	encode := t.Codec.Encode
	if encode == nil {
		encode = func(v T) ([]byte, error) { return json.Marshal(v) }
	}
	b, err := encode(v)
	if err != nil {
		return nil, fmt.Errorf("table: encoding %q: %w", t.prefix+key, err)
	}
	if t.Codec.Encode != nil && t.Codec.Decode == nil { // a table that only writes; its readers have the decoder
		return b, nil
	}
	if err := t.decodeValue(bytes.Clone(b), new(T)); err != nil { // a decoder may work in place
		return nil, fmt.Errorf("%w: %q: %w", ErrUndecodable, t.prefix+key, err)
	}
	return b, nil
}

func (t *Table[T]) decodeValue(b []byte, v *T) error {
	decode := t.Codec.Decode
	if decode == nil {
		decode = func(b []byte, v *T) error { return json.Unmarshal(b, v) }
	}
	return catchPanic(func() error { return decode(b, v) })
}

// decodeRow converts a stored key to a row. Its error is a *DecodeError.
func (t *Table[T]) decodeRow(kv raftstore.KV) (Row[T], error) {
	row := Row[T]{Key: strings.TrimPrefix(kv.Key, t.prefix), Revision: kv.Mod}
	err := t.decodeValue(kv.Value, &row.Value)
	if err != nil {
		err = &DecodeError{Key: kv.Key, Revision: kv.Mod, Err: err}
	}
	t.recordDecodeResult(kv.Key, kv.Mod, err)
	return row, err
}

// indexValuesOf returns the strings under which ix indexes a row.
func (t *Table[T]) indexValuesOf(ix Index[T], row Row[T]) (keys []string) {
	err := catchPanic(func() error { keys = slices.Clone(ix.Keys(row.Value)); return nil })
	if err != nil && t.Logger != nil {
		t.Logger.Warn("index function panicked; the row is not indexed", "index", ix.Name, "key", t.prefix+row.Key, "revision", row.Revision, "error", err)
	}
	return keys
}

// catchPanic calls a user's function and converts a panic into an error, so that a value written by another program cannot
// crash this one.
func catchPanic(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	return f()
}

// recordDecodeResult tracks undecodable values and logs each version once.
func (t *Table[T]) recordDecodeResult(key string, rev raftstore.Revision, err error) {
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
	if fresh && t.Logger != nil {
		t.Logger.Warn("value does not decode and was left out", "key", key, "revision", rev, "error", err)
	}
}

// Get returns a row. Errors: raftstore.ErrNotFound, a *DecodeError.
func (t *Table[T]) Get(ctx context.Context, key string, opts ...raftstore.ReadOption) (Row[T], error) {
	if err := t.checkRowKey(key); err != nil {
		return Row[T]{}, err
	}
	kv, err := t.store.Get(ctx, t.prefix+key, opts...)
	if err != nil {
		return Row[T]{}, err
	}
	row, err := t.decodeRow(kv)
	if err != nil {
		return Row[T]{}, err
	}
	return row, nil
}

// GetTx is Get within Store.Update, whose transaction may span several tables. It returns the row as of the start of the
// transaction, or as the transaction has written it (then without a revision).
func (t *Table[T]) GetTx(tx *raftstore.Tx, key string) (Row[T], error) {
	if err := t.checkRowKey(key); err != nil {
		return Row[T]{}, err
	}
	kv, err := tx.Get(t.prefix + key)
	if err != nil {
		return Row[T]{}, err
	}
	row, err := t.decodeRow(kv)
	if err != nil {
		return Row[T]{}, err
	}
	return row, nil
}

// PutTx is Put in a transaction: the row is set when that is committed.
func (t *Table[T]) PutTx(tx *raftstore.Tx, key string, v T, opts ...raftstore.WriteOption) error {
	if err := t.checkRowKey(key); err != nil {
		return err
	}
	if err := t.admitWrite(tx, key, &v); err != nil {
		return err
	}
	b, err := t.encodeValue(key, v)
	if err == nil {
		tx.Put(t.prefix+key, b, opts...)
	}
	return err
}

// admitWrite calls Admit, if it is set, with the stored value.
func (t *Table[T]) admitWrite(tx *raftstore.Tx, key string, v *T) error {
	if t.Admit == nil {
		return nil
	}
	var old *T
	switch kv, err := tx.Get(t.prefix + key); {
	case err == nil:
		if row, err := t.decodeRow(kv); err == nil {
			old = &row.Value
		}
	case !errors.Is(err, raftstore.ErrNotFound):
		return err
	}
	return t.Admit(tx, key, old, v)
}

// DeleteTx is Delete in a transaction.
func (t *Table[T]) DeleteTx(tx *raftstore.Tx, key string) error {
	err := t.checkRowKey(key)
	if err == nil {
		err = t.admitWrite(tx, key, nil)
	}
	if err == nil {
		tx.Delete(t.prefix + key)
	}
	return err
}

// Put creates or replaces a row. With raftstore.IfAbsent it only creates. Errors: ErrUndecodable, and those of the store.
func (t *Table[T]) Put(ctx context.Context, key string, v T, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	if err := t.checkRowKey(key); err != nil {
		return 0, err
	}
	if t.Admit != nil {
		return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.PutTx(tx, key, v, opts...) })
	}
	b, err := t.encodeValue(key, v)
	if err != nil {
		return 0, err
	}
	return t.store.Put(ctx, t.prefix+key, b, opts...)
}

// Update modifies an existing row: it calls f with the row's value and stores the result. If the row changed meanwhile it
// starts over, so f may run several times. Nothing is written if f returns an error, which Update returns, or leaves the
// value unchanged. The row keeps its lease.
//
// Unless Codec.Encode is set, JSON members that T does not know, perhaps from a newer program, are kept at any depth, as long as
// the object that has them stays. An element of an array is recognized by its contents, else by its member "name", and without
// one by its order among the changed elements. Put and PutTx replace the whole value.
//
// The options are those of Put. With any option, the row is written even if it is unchanged. A condition that fails, even
// through a concurrent change, returns raftstore.ErrConflict without a retry.
//
// Errors: raftstore.ErrNotFound if the row does not exist (an update must not revive a deleted row), a *DecodeError, and
// those of Put.
func (t *Table[T]) Update(ctx context.Context, key string, f func(*T) error, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	if err := t.checkRowKey(key); err != nil {
		return 0, err
	}
	return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.UpdateTx(tx, key, f, opts...) })
}

// UpdateTx is Update in a transaction.
func (t *Table[T]) UpdateTx(tx *raftstore.Tx, key string, f func(*T) error, opts ...raftstore.WriteOption) error {
	if err := t.checkRowKey(key); err != nil {
		return err
	}
	kv, err := tx.Get(t.prefix + key)
	if err != nil {
		return err
	}
	b, err := t.modifyValue(kv, func(v *T) error {
		if err := f(v); err != nil {
			return err
		}
		return t.admitWrite(tx, key, v)
	})
	if err == nil && (len(opts) > 0 || !bytes.Equal(b, kv.Value)) {
		tx.Put(t.prefix+key, b, append([]raftstore.WriteOption{raftstore.OnLease(kv.Lease)}, opts...)...)
	}
	return err
}

// modifyValue returns what a stored value becomes through f.
func (t *Table[T]) modifyValue(kv raftstore.KV, f func(*T) error) ([]byte, error) {
	row, err := t.decodeRow(kv)
	if err != nil {
		return nil, err
	}
	var known []byte
	if t.Codec.Encode == nil {
		if known, err = json.Marshal(row.Value); err != nil {
			return nil, fmt.Errorf("table: encoding %q: %w", kv.Key, err)
		}
	}
	if err := f(&row.Value); err != nil {
		return nil, err
	}
	updated, err := t.encodeValue(row.Key, row.Value)
	if err != nil || known == nil {
		return updated, err
	}
	return t.keepUnknownMembers(kv.Value, known, updated)
}

// Delete removes a row. A missing row is not an error.
func (t *Table[T]) Delete(ctx context.Context, key string, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	if err := t.checkRowKey(key); err != nil {
		return 0, err
	}
	if t.Admit == nil {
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

// All yields all rows at one revision, sorted by key, and skips values that cannot be decoded. An error ends the sequence.
func (t *Table[T]) All(ctx context.Context, opts ...raftstore.ReadOption) iter.Seq2[Row[T], error] {
	return func(yield func(Row[T], error) bool) {
		if t.err != nil {
			yield(Row[T]{}, t.err)
			return
		}
		for kv, err := range t.store.Range(ctx, raftstore.Range{Prefix: t.prefix}, opts...) {
			if err != nil {
				yield(Row[T]{}, err)
				return
			}
			row, err := t.decodeRow(kv)
			if err == nil && !yield(row, nil) {
				return
			}
		}
	}
}

// Watch watches the table (see clusterparts.Watch). Each watch holds the last decodable value of every key, so for many
// watches use a [Cache].
func (t *Table[T]) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
	return t.watchRows(ctx)
}

func (t *Table[T]) watchRows(ctx context.Context, opts ...raftstore.WatchOption) iter.Seq2[clusterparts.Event[T], error] {
	return func(yield func(clusterparts.Event[T], error) bool) { t.yieldEvents(ctx, opts, yield) }
}

// yieldEvents is a method because a closure would be compiled again at each place where its function is inlined, for each T.
func (t *Table[T]) yieldEvents(ctx context.Context, opts []raftstore.WatchOption, yield func(clusterparts.Event[T], error) bool) {
	if t.err != nil {
		yield(clusterparts.Event[T]{}, t.err)
		return
	}
	good := map[string]Row[T]{}
	var seen map[string]bool // the keys of a snapshot that is under way, after a Reset
	for ev, err := range t.store.Watch(ctx, raftstore.Range{Prefix: t.prefix}, opts...) {
		if err != nil {
			yield(clusterparts.Event[T]{}, err)
			return
		}
		out := clusterparts.Event[T]{Op: ev.Op, Key: strings.TrimPrefix(ev.Key, t.prefix), Revision: ev.Revision}
		switch ev.Op {
		case clusterparts.Put:
			row, err := t.decodeRow(ev.Value)
			if err != nil {
				// A new snapshot must have the last good value, or it would be dropped at Synced.
				last, had := good[out.Key]
				if !had || seen == nil {
					continue
				}
				row = last
			}
			good[out.Key] = row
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
