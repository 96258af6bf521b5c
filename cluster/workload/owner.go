package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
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

// Table is the table of an [Owner]'s rows, with what its controller knows of them. Put and Update refuse a row that gives no valid
// [Set], one of another Kind than the stored row, or another template for a Job. All methods work on every node.
type Table[T any] struct {
	*table.Table[T]
	owner    Owner[T]
	store    table.Store
	statuses *table.Table[Status]
}

// Table returns the owner's table in a store. It does no I/O.
func (o Owner[T]) Table(store *raftstore.Store) *Table[T] { return o.TableOn(store) }

// TableOn is [Owner.Table] for any store, such as a client.
func (o Owner[T]) TableOn(store table.Store) *Table[T] {
	t := &Table[T]{Table: table.NewOn[T](store, o.Prefix), owner: o, store: store, statuses: table.NewOn[Status](store, statusPrefix)}
	t.Admit = o.admitRow
	return t
}

// Statuses returns the table of the statuses of all sets, by the store keys of their rows. Only the controllers may write it.
func Statuses(store *raftstore.Store) *table.Table[Status] {
	return table.New[Status](store, statusPrefix)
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

// Status returns how a row's set stands. Until the controller has seen the row, the State is Progressing and Observed is 0.
// Errors: raftstore.ErrNotFound if the row does not exist, and those of the store.
func (t *Table[T]) Status(ctx context.Context, key string) (Status, error) {
	_, s, err := t.readRowAndStatus(ctx, key)
	return s, err
}

func (t *Table[T]) readRowAndStatus(ctx context.Context, key string) (raftstore.KV, Status, error) {
	kv, err := t.store.Get(ctx, t.Prefix()+key)
	if err != nil {
		return kv, Status{}, err
	}
	if isAutoscalerKey(kv.Key) { // its target has the status
		return kv, Status{Created: kv.Create, Observed: kv.Mod, State: Complete}, nil
	}
	row, err := t.statuses.Get(ctx, kv.Key, raftstore.Local())
	if err != nil || row.Value.Created != kv.Create {
		return kv, Status{State: Progressing}, ignoreNotFound(err)
	}
	return kv, row.Value, nil
}

// Wait waits until the row, as it is now or later, is Complete: rolled out and available or, for a Job, done. It waits through
// a pause.
//
// Errors: a *StateError if the set is Stalled, JobFailed or Invalid; raftstore.ErrNotFound if the row does not exist or is
// deleted meanwhile; ctx's error, with what the set waits for; those of the store. The status is the last one seen.
func (t *Table[T]) Wait(ctx context.Context, key string) (Status, error) {
	kv, s, err := t.readRowAndStatus(ctx, key)
	if err != nil || isAutoscalerKey(kv.Key) {
		return s, err
	}
	statusKey := statusPrefix + kv.Key
	for ev, err := range t.store.Watch(ctx, raftstore.Range{From: statusKey, To: statusKey + "\x00"}, raftstore.Local()) {
		switch {
		case err != nil:
			return s, fmt.Errorf("workload: waiting for %s (%s%s): %w", kv.Key, s.describeProgress(), t.describeTroubledPod(ctx, key), err)
		case ev.Op == clusterparts.Put:
			var next Status
			if json.Unmarshal(ev.Value.Value, &next) != nil || next.Observed < kv.Mod {
				continue
			}
			switch s = next; s.State {
			case Complete:
				return s, nil
			case Stalled:
				s.Message += t.describeTroubledPod(ctx, key)
				return s, &StateError{key, s}
			case JobFailed, Invalid:
				return s, &StateError{key, s}
			}
		default: // the row may go before it has a status
			if _, err := t.store.Get(ctx, kv.Key, raftstore.Local()); errors.Is(err, raftstore.ErrNotFound) {
				return s, err
			}
		}
	}
	return s, clusterparts.ErrWatchEnded
}

func (s Status) describeProgress() string {
	if s.Observed == 0 {
		return "no controller has seen it"
	}
	text := fmt.Sprintf("%s: %d wanted, %d updated, %d available, %d succeeded", s.State, s.Replicas, s.Updated, s.Available, s.Succeeded)
	if s.Message != "" {
		text += "; " + s.Message
	}
	return text
}

// describeTroubledPod returns the message of one pod that is not ready, as a further clause. It works after ctx has ended.
func (t *Table[T]) describeTroubledPod(ctx context.Context, key string) string {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 250*time.Millisecond)
	defer cancel()
	pods, _ := t.readPods(ctx, key, raftstore.Local()) // the caller has an error already
	for _, p := range pods {
		if s := p.Status; !s.Ready && s.Message != "" {
			return "; pod " + p.Name + ": " + s.Message
		} else if s.Phase == Failed && s.Exit != nil {
			return "; pod " + p.Name + " has failed: " + s.Exit.Message
		}
	}
	return ""
}

// Pods returns the pods of a row, sorted by key. It reads all pods of the row's namespace whose names begin like the row's. A
// CronJob has none: its jobs are rows of Tables.Sets, with its name and the scheduled time.
func (t *Table[T]) Pods(ctx context.Context, key string) ([]Pod, error) { return t.readPods(ctx, key) }

func (t *Table[T]) readPods(ctx context.Context, key string, opts ...raftstore.ReadOption) (pods []Pod, err error) {
	for kv, err := range t.store.Range(ctx, raftstore.Range{Prefix: podPrefix + splitSetKey(key) + "-"}, opts...) {
		if err != nil {
			return nil, err
		}
		var p Pod
		if json.Unmarshal(kv.Value, &p) == nil && p.Owner == t.Prefix()+key {
			pods = append(pods, p)
		}
	}
	return pods, nil
}
