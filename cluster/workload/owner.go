package workload

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Owner is a [Controller] that gives each row of a table its pods. The rows have any type that encodes as JSON: the
// application's own Room or App. A row's pods are deleted with it.
//
// A row's key is namespace/name. A key without a slash is in the namespace "default", and of a longer one the last two
// elements count.
type Owner[T any] struct {
	// Prefix begins the store keys of the rows, and ends in a slash: "/rooms/". Required.
	Prefix string
	// Set says what a row wants. It must be pure. If it fails, or its result is invalid, the row's state is Invalid and its
	// pods stay. Required.
	Set func(T) (Set, error)
	// Rollback makes the row for [Table.Rollback] of the current one and an earlier one. Default: the earlier one as a whole.
	Rollback func(current, earlier T) (T, error)

	checkKey func(rowKey string, row T) error // for the built-in tables
}

// Run implements [Controller].
func (o Owner[T]) Run(ctx context.Context, env *Env) error {
	return runOwnerController(ctx, env, o.Prefix, o.decodeRow)
}

// decodeRow is convertRow for a row as it is stored.
func (o Owner[T]) decodeRow(rowKey string, data []byte) (Set, error) {
	var row T
	if err := json.Unmarshal(data, &row); err != nil {
		return Set{}, err
	}
	return o.convertRow(rowKey, row)
}

// convertRow returns a row's valid set.
func (o Owner[T]) convertRow(rowKey string, row T) (s Set, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("workload: Owner.Set panicked on %s%s: %v", o.Prefix, rowKey, p)
		}
	}()
	if strings.Contains(rowKey, "|") { // it separates the parts of the keys of revisions
		return Set{}, fieldError("Row", o.Prefix+rowKey, "key", "must not contain |")
	}
	if o.checkKey != nil {
		if err := o.checkKey(rowKey, row); err != nil {
			return Set{}, err
		}
	}
	if s, err = o.Set(row); err != nil {
		return Set{}, err
	}
	if s.Owner != "" && o.Prefix != setPrefix {
		return Set{}, fieldError("Row", o.Prefix+rowKey, "owner", "applies only to the rows of Tables.Sets")
	}
	return s, validateSet(splitSetKey(rowKey), &s)
}

// checkAmong checks the Owner against the prefixes that are taken, and returns its own.
func (o Owner[T]) checkAmong(v *validator, path string, taken []string) string {
	if o.Set == nil {
		v.Add(path+"Set", "is required")
	}
	overlaps := func(other string) bool {
		return strings.HasPrefix(o.Prefix, other) || strings.HasPrefix(other, o.Prefix)
	}
	if !strings.HasSuffix(o.Prefix, "/") {
		v.Addf(path+"Prefix", "is %q; must end in a slash", o.Prefix)
	} else if i := slices.IndexFunc(taken, overlaps); i >= 0 {
		v.Addf(path+"Prefix", "is %q; must not overlap with %q", o.Prefix, taken[i])
	}
	return o.Prefix
}

// Table returns the owner's table in a store. It does no I/O.
func (o Owner[T]) Table(store *raftstore.Store) *Table[T] { return o.TableOn(store) }

// TableOn is [Owner.Table] for any store, such as a client.
func (o Owner[T]) TableOn(store table.Store) *Table[T] {
	rows := table.NewOn[T](store, o.Prefix)
	rows.Admit = o.admitRow
	rollBack := func(ctx context.Context, key string, history []Revision, number int) (raftstore.Revision, error) {
		return rows.Update(ctx, key, func(row *T) error { return o.rollBackRow(key, row, history, number) })
	}
	return &Table[T]{Table: rows, owned: &ownedRows{store: store, prefix: o.Prefix, rollBackRow: rollBack}}
}

func (o Owner[T]) admitRow(_ *raftstore.Tx, key string, old, row *T) error {
	if row == nil {
		return nil
	}
	if isAutoscalerKey(o.Prefix + key) {
		return admitAutoscaler(key, *row)
	}
	set, err := o.convertRow(key, *row)
	if err != nil {
		return err
	}
	v := newValidator(string(set.effectiveKind()), key)
	v.checkSize("", *row, maxRowBytes)
	var before Set
	if old != nil {
		if before, err = o.convertRow(key, *old); err == nil {
			v.checkChange(&before, &set, o.Prefix == manifestPrefix)
		}
	}
	for _, f := range set.nearMisses() {
		if !slices.Contains(before.nearMisses(), f) { // a stored row can still be scaled, or put again
			v.Add(f.Path, f.Reason)
		}
	}
	return v.Err()
}

func (v *validator) checkChange(before, s *Set, isManifest bool) {
	switch {
	case before.effectiveKind() != s.effectiveKind():
		v.Addf("kind", "cannot change from %s; delete the row first", before.effectiveKind())
	case s.Kind != Job || before.templateHash() == s.templateHash() && before.Indexed == s.Indexed:
	case isManifest:
		v.Add("spec.template", "and spec.completionMode of a Job cannot change; delete the Job first")
	default:
		v.Add("pod", "and indexed of a Job cannot change; delete the row first")
	}
}
