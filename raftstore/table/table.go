package table

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Store lists the methods that a table needs. A [raftstore.Store] and a Client of package client both implement Store.
type Store interface {
	Get(ctx context.Context, key string, opts ...raftstore.ReadOption) (raftstore.KV, error)
	Range(ctx context.Context, r raftstore.Range, opts ...raftstore.ReadOption) iter.Seq2[raftstore.KV, error]
	Put(ctx context.Context, key string, value []byte, opts ...raftstore.WriteOption) (raftstore.Revision, error)
	Delete(ctx context.Context, key string, opts ...raftstore.WriteOption) (raftstore.Revision, error)
	Update(ctx context.Context, f func(*raftstore.Tx) error, opts ...raftstore.WriteOption) (raftstore.Revision, error)
	Watch(
		ctx context.Context, r raftstore.Range, opts ...raftstore.WatchOption,
	) iter.Seq2[clusterparts.Event[raftstore.KV], error]
}

// Row is a value with its key, without the table's prefix, and the revision that wrote it.
type Row[T any] struct {
	Key      string
	Value    T
	Revision raftstore.Revision

	// Expires is when the row's [raftstore.TTL] is over; zero if it has none.
	Expires time.Time `json:",omitzero"`
}

// Index is a secondary index of a [Cache]. Keys returns the zero or more strings under which a value is indexed, and
// must depend only on the value. If Keys panics, the value is logged and left out of the index.
type Index[T any] struct {
	Name string
	Keys func(T) []string
}

// Codec converts values to bytes and back. Decode receives a new zero value, and must not retain the bytes.
type Codec[T any] struct {
	Encode func(T) ([]byte, error)
	Decode func([]byte, *T) error
	// DecodePacked is for a [Cache] of many large values that have much in common. If DecodePacked is set, a cache
	// calls it in place of Decode, keeps unpack, and calls unpack for each read, from any goroutine. unpack must return
	// equal values each time, and not panic.
	DecodePacked func([]byte) (unpack func() T, err error)
	// DecodeBorrowed is DecodePacked for values that are costly to allocate, and takes precedence. If scratch is not
	// nil, unpack may keep a buffer there, and return a value that is valid only until the next call with that scratch.
	// *scratch is nil at first, and has one user at a time. Only Index.Keys and [WatchBorrowed] get such values.
	DecodeBorrowed func([]byte) (unpack func(scratch *any) T, err error)
}

// ErrUndecodable means that a write was refused because the table could not read the value back. The error also wraps
// the error of validation, or else of the decoder. A table whose Codec has only Encode is not checked.
var ErrUndecodable = errors.New("table: the value would not decode")

// ErrAmbiguousElements means that [Table.Update] has written nothing, because elements of an array have members that
// the table's type does not know, and it cannot tell which elements those have become. Change one element in each
// Update. If no program needs those members any more, write the row once with [Table.Put], which drops them.
var ErrAmbiguousElements = errors.New("cannot tell which elements of an array own its unknown members; " +
	"change one element in each Update, or drop those members with Put")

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

// Table is a typed view of the keys with one prefix. A Table caches nothing, so any number of tables may share a
// prefix. The methods are safe for concurrent use, and return the errors of the store's methods of the same name.
type Table[T any] struct {
	// Logger gets one warning for each version of a value that cannot be decoded, and one when an Index panics.
	// Default: none. Set all fields before using the table.
	Logger *slog.Logger
	// Codec encodes and decodes values. Default: JSON.
	Codec Codec[T]
	// Admit sees each write through this Table, in the write's transaction. old is the stored value, or nil if there is
	// no value that decodes; v is the new value, or nil for a deletion. Admit may refuse the write, change *v (to keep
	// the fields that have another author, say) and use other keys through tx. Admit may run several times, and must
	// not modify the contents of the maps and slices in v, since the caller owns them. With Admit, Put and Delete read
	// the row first. Default: none.
	Admit func(tx *raftstore.Tx, key string, old, v *T) error
	// Local makes Watch and [OpenCache] start from the local replica, as [raftstore.Local] describes. They then need no
	// majority, so a node that restarts during an outage serves its own rows, but they may start without the latest
	// writes. Get and All take that option for each call. Default: they start with all acknowledged writes.
	Local bool
	// SkipValidation lets writes store the values that validation refuses: see the package's documentation. It is for a
	// controller that must write the status of rows that were stored under laxer rules. Default: writes are validated.
	SkipValidation bool
	// IncludeLocks makes All, Watch and caches treat the keys of locks and elections as rows. Such a key ends in '/'
	// and the ID of its own lease, in 16 hexadecimal digits. Set it if your rows are named so. Default: they are
	// left out.
	IncludeLocks bool

	core tableCore
}

// Stats is a copy of a table's counters.
type Stats struct {
	Undecodable int    // keys whose newest value seen by this table cannot be decoded
	Refused     uint64 // total versions that could not be decoded
	Relists     uint64 // how often a cache or watch of this table has had to read all rows again
}

// New returns the table of the keys that begin with prefix, which must end in "/". The indexes apply to its caches. If
// an argument is invalid, every method returns a *clusterparts.FieldError.
func New[T any](s *raftstore.Store, prefix string, indexes ...Index[T]) *Table[T] {
	return NewOn(s, prefix, indexes...)
}

// NewOn is [New] for any [Store], such as a client.
func NewOn[T any](s Store, prefix string, indexes ...Index[T]) *Table[T] {
	t := new(Table[T])
	erased := make([]index, len(indexes))
	for i, ix := range indexes {
		erased[i].name = ix.Name
		if ix.Keys != nil {
			erased[i].keys = indexKeys[T](ix.Keys)
		}
	}

	t.core.init(s, prefix, (*valuesOf[T])(t), erased)
	return t
}

// Prefix returns the prefix of the table's keys in the store.
func (t *Table[T]) Prefix() string { return t.core.prefix }

// StoreOf returns the store that a table was made with. As a method, each importer would compile it for each table.
func StoreOf[T any](t *Table[T]) Store { return t.core.store }

// Stats returns a copy of the table's counters.
func (t *Table[T]) Stats() Stats { return t.core.stats() }

// Get returns a row. Errors: raftstore.ErrNotFound, a *DecodeError.
//
//go:noinline
func (t *Table[T]) Get(ctx context.Context, key string, opts ...raftstore.ReadOption) (Row[T], error) {
	row, err := t.core.get(ctx, key, opts)
	return typedRow[T](row), err
}

// GetTx is Get within Store.Update, whose transaction may span several tables. GetTx returns the row as of the start of
// the transaction, or as the transaction has written it (then without Revision and Expires).
//
//go:noinline
func (t *Table[T]) GetTx(tx *raftstore.Tx, key string) (Row[T], error) {
	row, err := t.core.getTx(tx, key)
	return typedRow[T](row), err
}

// PutTx is Put in a transaction: the row is set when the transaction is committed. The row keeps its expiry if the
// transaction has read it, which it always does with Admit.
//
//go:noinline
func (t *Table[T]) PutTx(tx *raftstore.Tx, key string, v T, opts ...raftstore.WriteOption) error {
	return t.core.putTx(tx, key, &v, opts)
}

// DeleteTx is Delete in a transaction.
//
//go:noinline
func (t *Table[T]) DeleteTx(tx *raftstore.Tx, key string) error { return t.core.deleteTx(tx, key) }

// Put creates or replaces a row. With raftstore.IfAbsent, Put only creates. Errors: the error of the value's Validate
// method, a *clusterparts.FieldError, ErrUndecodable, and the errors of the store.
//
//go:noinline
func (t *Table[T]) Put(
	ctx context.Context, key string, v T, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.core.put(ctx, key, &v, opts)
}

// Update modifies an existing row: Update calls f with the row's value and stores the result. If the row changed
// meanwhile, Update starts over, so f may run several times. Nothing is written if f returns an error, which Update
// returns, or leaves the value unchanged. The row keeps its lease or its expiry.
//
// Unless Codec.Encode is set, JSON members that T does not know, perhaps from a newer program, are kept at any depth,
// as long as the object that has them stays. An element of an array is recognized by its contents, or by a unique
// member "name". If the array keeps its length and differs in one place, that element counts as edited, unless it has
// another name. Several changed elements count as edited if they all had the same unknown members, and no element was
// moved or added. Where this leaves the owner of unknown members open, Update fails. Put and PutTx keep none.
//
// The options are the same as for Put. An unchanged row is written only to give it a TTL, or another lease or expiry.
// A condition is checked in any case. If it fails, even through a concurrent change, Update returns
// raftstore.ErrConflict without a retry.
//
// Errors: raftstore.ErrNotFound if the row does not exist (an update must not revive a deleted row), a *DecodeError,
// ErrAmbiguousElements, and the errors of Put.
//
//go:noinline
func (t *Table[T]) Update(
	ctx context.Context, key string, f func(*T) error, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.core.update(ctx, key, f, opts)
}

// UpdateTx is Update in a transaction.
//
//go:noinline
func (t *Table[T]) UpdateTx(tx *raftstore.Tx, key string, f func(*T) error, opts ...raftstore.WriteOption) error {
	return t.core.updateTx(tx, key, f, opts)
}

// Delete removes a row. A missing row is not an error.
//
//go:noinline
func (t *Table[T]) Delete(ctx context.Context, key string, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	return t.core.delete(ctx, key, opts)
}

// All yields all rows at one revision, sorted by key, and skips values that cannot be decoded, except network
// policies: see the package's documentation. An error ends the sequence.
//
//go:noinline
func (t *Table[T]) All(ctx context.Context, opts ...raftstore.ReadOption) iter.Seq2[Row[T], error] {
	return func(yield func(Row[T], error) bool) { t.core.all(ctx, opts, yield) }
}

// Page returns the first limit rows whose keys sort after the given one, which need not exist. Pass "" for the first
// page, and the last key of a page for the next. A page with fewer than limit rows is the last, and a limit of 0 or
// less means all rows. Page skips the same values as [Table.All], and they do not count towards the limit.
//
// Each page belongs to one revision. For all pages to have the same one, pass raftstore.AtRevision.
func Page[T any](
	ctx context.Context, t *Table[T], after string, limit int, opts ...raftstore.ReadOption,
) ([]Row[T], error) {
	untyped, err := t.core.page(ctx, after, limit, opts)
	if len(untyped) == 0 {
		return nil, err
	}

	rows := make([]Row[T], len(untyped))
	for i, row := range untyped {
		rows[i] = typedRow[T](row)
	}

	return rows, nil
}

// Watch watches the table (see clusterparts.Watch). Each watch holds the last decodable value of every key, so for many
// watches use a [Cache].
//
//go:noinline
func (t *Table[T]) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
	return func(yield func(clusterparts.Event[T], error) bool) { t.core.watch(ctx, yield) }
}
