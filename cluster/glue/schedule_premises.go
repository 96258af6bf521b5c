package glue

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// watchTimeout limits how long a transaction waits for the loop to see a change of a premise.
const watchTimeout = 2 * time.Second

type nodeEvent = clusterparts.Event[scheduler.Node]

// premiseRows knows the rows behind the loop's nodes, gangs, quotas or budgets, if those come from a table in the store
// of the pods.
type premiseRows[T any] struct {
	store     table.Store
	kind      string          // for errors
	subjectOf func(T) string  // by which a decision looks up its rows
	delivered watch.Revision  // up to which the loop has seen the rows
	isInStore map[string]bool // by the prefix of a table; used only by the watch

	mu        sync.Mutex
	subjects  map[string]string            // by key
	bySubject map[string]map[string]string // the table's prefix, by subject and key
}

func newPremiseRows[T any](store table.Store, kind string, subjectOf func(T) string) *premiseRows[T] {
	return &premiseRows[T]{
		store: store, kind: kind, subjectOf: subjectOf, isInStore: map[string]bool{},
		subjects: map[string]string{}, bySubject: map[string]map[string]string{},
	}
}

// observe returns a watch that records each event before it passes the event on. It returns nil for nil.
func (x *premiseRows[T]) observe(rows clusterparts.Watch[T]) clusterparts.Watch[T] {
	if rows == nil {
		return nil
	}

	return func(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
		return func(yield func(clusterparts.Event[T], error) bool) {
			for ev, err := range rows(ctx) {
				if ev.Op == clusterparts.Delete || ev.Op == clusterparts.Put && x.hasTable(ctx, ev.Prefix) {
					x.record(&ev)
				}
				if !yield(ev, err) {
					return
				}

				if ev.Op == clusterparts.Synced || ev.Op == clusterparts.Progress {
					x.delivered.Set(ev.Revision)
					// A table may only have been empty for a moment.
					maps.DeleteFunc(x.isInStore, func(_ string, isIn bool) bool { return !isIn })
				}
			}
		}
	}
}

// hasTable tells a table of the store from one of another store, whose revisions mean nothing here.
func (x *premiseRows[T]) hasTable(ctx context.Context, prefix string) bool {
	if isIn, isKnown := x.isInStore[prefix]; isKnown || prefix == "" {
		return isIn
	}

	x.isInStore[prefix] = false
	for _, err := range x.store.Range(ctx, raftstore.Range{Prefix: prefix, Limit: 1, KeysOnly: true}) {
		x.isInStore[prefix] = err == nil
	}
	return x.isInStore[prefix]
}

func (x *premiseRows[T]) record(ev *clusterparts.Event[T]) {
	x.mu.Lock()
	defer x.mu.Unlock()

	former := x.subjects[ev.Key]
	delete(x.subjects, ev.Key)
	delete(x.bySubject[former], ev.Key)
	if len(x.bySubject[former]) == 0 {
		delete(x.bySubject, former)
	}
	if ev.Op == clusterparts.Delete {
		return
	}

	subject := x.subjectOf(ev.Value)
	if x.bySubject[subject] == nil {
		x.bySubject[subject] = map[string]string{}
	}
	x.subjects[ev.Key], x.bySubject[subject][ev.Key] = subject, ev.Prefix
}

// guard makes tx conflict with a change of a subject's rows, and waits until the loop has seen the rows as tx does.
func (x *premiseRows[T]) guard(ctx context.Context, tx *raftstore.Tx, subject string) error {
	x.mu.Lock()
	rows := maps.Clone(x.bySubject[subject])
	x.mu.Unlock()

	for key, prefix := range rows {
		if err := x.guardRow(ctx, tx, prefix+key); err != nil {
			return fmt.Errorf("glue: checking %s %s: %w", x.kind, subject, err)
		}
	}
	return nil
}

func (x *premiseRows[T]) guardRow(ctx context.Context, tx *raftstore.Tx, key string) error {
	kv, err := tx.Get(key)
	switch {
	case errors.Is(err, raftstore.ErrNotFound):
		kv.Mod = tx.Revision()
	case err != nil:
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()

	if err := x.delivered.Wait(ctx, kv.Mod); err != nil {
		return fmt.Errorf("waiting for its watch to reach revision %d: %w", kv.Mod, err)
	}
	return nil
}
