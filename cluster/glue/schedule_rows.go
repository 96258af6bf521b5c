package glue

import (
	"context"
	"iter"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// rowIndex finds the row of a pod. The loop knows a pod by namespace and name, and a table may have any keys.
type rowIndex struct {
	mu    sync.Mutex
	byPod map[scheduler.PodRef]seenRow
	byKey map[string]scheduler.PodRef
}

// seenRow is a row as the loop was last told of it.
type seenRow struct{ key, node string }

func newRowIndex() *rowIndex {
	return &rowIndex{byPod: map[scheduler.PodRef]seenRow{}, byKey: map[string]scheduler.PodRef{}}
}

// observe returns a watch that records each event before it passes the event on. pods must send no Reset, which holds
// for a cache.
func (x *rowIndex) observe(pods clusterparts.Watch[scheduler.Pod]) clusterparts.Watch[scheduler.Pod] {
	return func(ctx context.Context) iter.Seq2[clusterparts.Event[scheduler.Pod], error] {
		return func(yield func(clusterparts.Event[scheduler.Pod], error) bool) {
			for ev, err := range pods(ctx) {
				if ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete {
					x.record(ev)
				}
				if !yield(ev, err) {
					return
				}
			}
		}
	}
}

func (x *rowIndex) record(ev clusterparts.Event[scheduler.Pod]) {
	x.mu.Lock()
	defer x.mu.Unlock()

	// The row's former pod may have moved to another key by now.
	if former := x.byKey[ev.Key]; x.byPod[former].key == ev.Key {
		delete(x.byPod, former)
	}
	delete(x.byKey, ev.Key)

	if ev.Op == clusterparts.Put {
		x.byKey[ev.Key] = ev.Value.Ref()
		x.byPod[ev.Value.Ref()] = seenRow{key: ev.Key, node: ev.Value.Node}
	}
}

func (x *rowIndex) find(ref scheduler.PodRef) (seenRow, bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	row, exists := x.byPod[ref]
	return row, exists
}
