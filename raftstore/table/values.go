package table

import (
	"encoding/json"
	"errors"
	"log/slog"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Go compiles the methods of Table[T] and Cache[T] again in each package that can reach the type, also through private
// fields. So they only convert between T and any, and this file is all that depends on T. They are not inlined where
// that would only copy a call or a closure. They range over no function: see DESIGN.md.

// valueType is what a tableCore needs to know of its T and its Table. Each value is a *T.
type valueType interface {
	settings() settings
	encode(v any) ([]byte, error)
	decode(b []byte) (any, error)
	decodeForCache(b []byte) (any, error) // a *T or a function; see unpackValue
	copy(v any) any
	modify(v, f any) error                                // f is a func(*T) error
	admit(tx *raftstore.Tx, key string, old, v any) error // old and v may be nil
	// yield is a func(Row[T], error) bool.
	yieldRow(yield any, row Row[any], err error) bool
	// yield is a func(Event[T], error) bool.
	yieldEvent(yield any, scratch *any, ev clusterparts.Event[any], err error) bool
}

// settings describes a Table's exported fields, which its user sets after New.
type settings struct {
	logger                   *slog.Logger
	encodes, decodes, admits bool // Codec.Encode, Codec.Decode and Admit are set
	local                    bool
	skipsValidation          bool
	includesLocks            bool
}

// valuesOf has the methods that a Table must not have, or each importer would compile them.
type valuesOf[T any] Table[T]

func (t *valuesOf[T]) settings() settings {
	return settings{
		t.Logger, t.Codec.Encode != nil, t.Codec.Decode != nil, t.Admit != nil, t.Local, t.SkipValidation,
		t.IncludeLocks,
	}
}

func (t *valuesOf[T]) encode(v any) ([]byte, error) {
	if t.Codec.Encode == nil {
		return json.Marshal(jsonOperand(v))
	}
	return t.Codec.Encode(*v.(*T))
}

func (t *valuesOf[T]) decode(b []byte) (any, error) {
	v := new(T)
	if t.Codec.Decode == nil {
		return v, json.Unmarshal(b, v)
	}
	return v, t.Codec.Decode(b, v)
}

func (t *valuesOf[T]) decodeForCache(b []byte) (any, error) {
	if t.Codec.DecodeBorrowed != nil {
		unpack, err := t.Codec.DecodeBorrowed(b)
		if unpack == nil && err == nil {
			err = errNoUnpack
		}
		return unpack, err
	}

	if t.Codec.DecodePacked == nil {
		return t.decode(b)
	}

	unpack, err := t.Codec.DecodePacked(b)
	if unpack == nil && err == nil {
		err = errNoUnpack
	}

	return unpack, err
}

var errNoUnpack = errors.New("table: the Codec has returned no function")

// unpackValue takes a value of a cache, and does nothing for nil. Without scratch, the result may be kept.
//
//go:noinline
func unpackValue[T any](v any, into *T, scratch *any) {
	switch v := v.(type) {
	case *T:
		*into = *v
	case func() T:
		*into = v()
	case func(*any) T:
		*into = v(scratch)
	}
}

func (*valuesOf[T]) copy(v any) any { return new(*v.(*T)) }

func (*valuesOf[T]) modify(v, f any) error { return f.(func(*T) error)(v.(*T)) }

func (t *valuesOf[T]) admit(tx *raftstore.Tx, key string, old, v any) error {
	before, _ := old.(*T)
	after, _ := v.(*T)
	return t.Admit(tx, key, before, after)
}

func (*valuesOf[T]) yieldRow(yield any, row Row[any], err error) bool {
	return yield.(func(Row[T], error) bool)(typedRow[T](row), err)
}

func (t *valuesOf[T]) yieldEvent(yield any, scratch *any, ev clusterparts.Event[any], err error) bool {
	out := clusterparts.Event[T]{Op: ev.Op, Key: ev.Key, Revision: ev.Revision}
	if ev.Op == clusterparts.Put {
		out.Prefix = t.core.prefix
	}
	unpackValue(ev.Value, &out.Value, scratch)
	return yield.(func(clusterparts.Event[T], error) bool)(out, err)
}

// index is an [Index] of any T.
type index struct {
	name string
	keys interface {
		of(v any, scratch *any) []string
	}
}

type indexKeys[T any] func(T) []string

func (f indexKeys[T]) of(v any, scratch *any) []string {
	var value T
	unpackValue(v, &value, scratch)
	return f(value)
}

// typedRow returns the zero T for a row without a value.
//
//go:noinline
func typedRow[T any](r Row[any]) (row Row[T]) {
	row.Key, row.Revision, row.Expires = r.Key, r.Revision, r.Expires
	if v, ok := r.Value.(*T); ok {
		row.Value = *v
	}
	return row
}

// typedEntries returns nil for nil.
func typedEntries[T any](entries []version) []Row[T] {
	if entries == nil {
		return nil
	}

	rows := make([]Row[T], len(entries))
	for i, e := range entries {
		row := &rows[i]
		row.Key, row.Revision = e.Key, e.Revision
		unpackValue(e.open(&row.Expires), &row.Value, nil)
	}

	return rows
}
