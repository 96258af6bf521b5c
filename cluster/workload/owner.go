package workload

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Owner is a [Controller] that gives each row of a table its pods. The rows may have any type that encodes as JSON,
// such as the application's own Room or App. A row's pods are deleted with the row.
//
// A row's key is namespace/name. A key without a slash is in the namespace "default". In a key with more slashes, the
// last two elements are the namespace and the name.
type Owner[T any] struct {
	// Prefix is the prefix of the store keys of the rows, and ends in a slash: "/rooms/". Required.
	Prefix string
	// Set returns the set that a row wants, and must be a pure function. If Set fails, or its result is invalid, the
	// row's state is Invalid and its pods stay. Required.
	Set func(T) (Set, error)
	// Services and Routes return the services and routes through which a row's set is reached, at most 64 of each. Both
	// must be pure functions. The controller keeps these services and routes as the functions describe them, and
	// deletes them with the row. [Table.Wait] waits for them too. Default: none.
	//
	// The services and routes are in the set's namespace, get the row as their Owner, get the label [LabelDerived], and
	// by default have the set's name. A service without a Selector or an ExternalName selects the set's pods by
	// [LabelSet]. A route without a Service or Paths leads to the service with the set's name. If a name is already
	// taken by a service or route that the row does not own, the controller leaves that object alone and reports the
	// conflict in the status.
	Services func(T) []clusterparts.Service
	Routes   func(T) []Route
	// Rollback returns the row that [Table.Rollback] writes, given the current row and an earlier version. Default: the
	// earlier version as a whole, unless that would delete claims.
	Rollback func(current, earlier T) (T, error)

	checkKey func(rowKey string, row T) error // for the built-in tables
}

// Run implements [Controller].
func (o Owner[T]) Run(ctx context.Context, env *Env) error {
	return runOwnerController(ctx, env, o.Prefix, func(rowKey string, data []byte) (Set, error) {
		s, err := o.decodeRow(rowKey, data)
		if len(s.Unread) > 0 {
			s = storedRuntime(ctx, env.Store).narrowUnread(s)
		}
		return s, err
	})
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
			err = fmt.Errorf("workload: a function of the Owner panicked on %s%s: %v", o.Prefix, rowKey, p)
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

	s, err = o.Set(row)
	if err != nil {
		return Set{}, err
	}
	if s.Owner != "" && o.Prefix != setPrefix {
		return Set{}, fieldError("Row", o.Prefix+rowKey, "owner", "applies only to the rows of Tables.Sets")
	}

	if err := validateSet(splitSetKey(rowKey), &s); err != nil || o.Services == nil && o.Routes == nil {
		return s, err
	}

	var services []clusterparts.Service
	var routes []Route
	if o.Services != nil {
		services = o.Services(row)
	}
	if o.Routes != nil {
		routes = o.Routes(row)
	}

	s.exposure, err = newExposure(splitSetKey(rowKey), services, routes)
	return s, err
}

// checkAmong checks the Owner against the prefixes that are taken, and returns its own.
func (o Owner[T]) checkAmong(v *validator, path string, taken []string) string {
	if o.Set == nil {
		v.AddAs(manifest.Required, path+"Set", "is required")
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

// Table returns the owner's table in a store, and does no I/O.
func (o Owner[T]) Table(store *raftstore.Store) *Table[T] { return o.TableOn(store) }

// TableOn is [Owner.Table] for any store, such as a client.
func (o Owner[T]) TableOn(store table.Store) *Table[T] {
	rows := table.NewOn[T](store, o.Prefix)
	rows.Admit = o.admitRow
	rollBack := func(ctx context.Context, key string, history []Revision, number int) (raftstore.Revision, error) {
		return rows.Update(ctx, key, func(row *T) error { return o.rollBackRow(key, row, history, number) })
	}
	return &Table[T]{
		Table: rows,
		owned: &ownedRows{
			store: store, prefix: o.Prefix, decode: o.decodeRow, rollBackRow: rollBack,
			pods: schema.Unchecked[Pod](store, podPrefix),
		},
	}
}

func (o Owner[T]) admitRow(tx *raftstore.Tx, key string, old, row *T) error {
	if isAutoscalerKey(o.Prefix + key) {
		if row == nil {
			return nil
		}
		return admitAutoscaler(tx, key, *row)
	}

	var before *Set
	if old != nil {
		if s, err := o.convertRow(key, *old); err == nil {
			before = &s
		}
	}
	if row == nil {
		return admitDeletion(tx, o.Prefix, key, before)
	}

	set, err := o.convertRow(key, *row)
	if err != nil {
		return err
	}

	return admitSet(tx, o.Prefix, key, before, &set, *row)
}

// admitSet checks the valid set of a row that is being written. before is nil unless a valid version is stored.
func admitSet(tx *raftstore.Tx, prefix, key string, before, set *Set, row any) error {
	v := newValidator(string(set.effectiveKind()), key)
	v.checkSize("", row, maxRowBytes)
	if before == nil {
		before = &Set{}
	} else {
		v.checkChange(before, set, prefix == manifestPrefix, func() Status {
			_, s := readStatusTx(tx, prefix+key)
			return s
		})
		if set.DeleteClaimsWithSet {
			v.checkNewOwner(tx, before.asDependent(), set.asDependent())
		}
	}

	v.checkUnits(before.listDurations(), set.listDurations())
	for _, f := range set.nearMisses() {
		if !slices.Contains(before.nearMisses(), f) { // a stored row can still be scaled, or put again
			v.AddAt(f.Path, f)
		}
	}

	if err := v.Err(); err != nil || !before.DeleteClaimsWithSet || set.DeleteClaimsWithSet {
		return err
	}

	_, err := disownClaimsTx(tx, prefix, key) // the controller does the rest
	return err
}

// readStatusTx returns a row and its status, which is zero if it has none yet.
func readStatusTx(tx *raftstore.Tx, owner string) (row raftstore.KV, s Status) {
	row, _ = tx.Get(owner) // an error of the store also fails the transaction
	kv, err := tx.Get(statusPrefix + owner)
	if err != nil || json.Unmarshal(kv.Value, &s) != nil || s.Created != row.Create {
		return row, Status{}
	}
	return row, s
}
