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

// nodeWatchTimeout limits how long a transaction waits for the loop to see a change of a node.
const nodeWatchTimeout = 2 * time.Second

type nodeEvent = clusterparts.Event[scheduler.Node]

// nodeRows knows the rows behind the loop's nodes, if the nodes come from a table in the store of the pods.
type nodeRows struct {
	store     table.Store
	delivered watch.Revision  // up to which the loop has seen the nodes
	isInStore map[string]bool // by the prefix of a table; used only by the watch

	mu     sync.Mutex
	byName map[string]nodeRow
}

type nodeRow struct{ prefix, key string }

func newNodeRows(store table.Store) *nodeRows {
	return &nodeRows{store: store, isInStore: map[string]bool{}, byName: map[string]nodeRow{}}
}

// observe returns a watch that records each event before it passes the event on.
func (x *nodeRows) observe(nodes clusterparts.Watch[scheduler.Node]) clusterparts.Watch[scheduler.Node] {
	return func(ctx context.Context) iter.Seq2[nodeEvent, error] {
		return func(yield func(nodeEvent, error) bool) {
			for ev, err := range nodes(ctx) {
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
func (x *nodeRows) hasTable(ctx context.Context, prefix string) bool {
	if isIn, isKnown := x.isInStore[prefix]; isKnown || prefix == "" {
		return isIn
	}

	x.isInStore[prefix] = false
	for _, err := range x.store.Range(ctx, raftstore.Range{Prefix: prefix, Limit: 1, KeysOnly: true}) {
		x.isInStore[prefix] = err == nil
	}
	return x.isInStore[prefix]
}

func (x *nodeRows) record(ev *nodeEvent) {
	x.mu.Lock()
	defer x.mu.Unlock()

	if ev.Op == clusterparts.Put {
		x.byName[ev.Value.Name] = nodeRow{ev.Prefix, ev.Key}
	} else {
		maps.DeleteFunc(x.byName, func(_ string, row nodeRow) bool { return row.key == ev.Key })
	}
}

// guard makes tx conflict with a change of the node's row, and waits until the loop has seen the row as tx does.
func (x *nodeRows) guard(ctx context.Context, tx *raftstore.Tx, name string) error {
	x.mu.Lock()
	row, hasRow := x.byName[name]
	x.mu.Unlock()
	if !hasRow {
		return nil
	}

	kv, err := tx.Get(row.prefix + row.key)
	switch {
	case errors.Is(err, raftstore.ErrNotFound):
		kv.Mod = tx.Revision()
	case err != nil:
		return fmt.Errorf("glue: reading node %s: %w", name, err)
	}

	ctx, cancel := context.WithTimeout(ctx, nodeWatchTimeout)
	defer cancel()

	if err := x.delivered.Wait(ctx, kv.Mod); err != nil {
		return fmt.Errorf("glue: waiting for the watch of nodes to reach revision %d: %w", kv.Mod, err)
	}
	return nil
}
