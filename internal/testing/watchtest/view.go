// Package watchtest is the conformance suite for the watch contract and the Follow contract of clusterparts. Every
// producer and every consumer of watches must pass it. Only tests import it.
package watchtest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
)

// waitTimeout bounds every wait. A test that waits so long has failed; in a synctest bubble it costs nothing.
const waitTimeout = 20 * time.Second

// View is the state of a correct consumer. It records the producer's violations of the watch contract.
type View[T any] struct {
	Have     map[string]T
	Synced   bool   // some Synced has come
	Revision uint64 // of the last Synced or Progress

	snapshot map[string]bool   // keys of the snapshot that is coming in; nil: none is
	newest   uint64            // the highest revision of a Put or Delete since Synced
	written  map[string]uint64 // each key's revision since Synced
	faults   []string
}

// NewView returns the view of a watch that has not begun.
func NewView[T any]() *View[T] {
	return &View[T]{Have: map[string]T{}, snapshot: map[string]bool{}, written: map[string]uint64{}}
}

// Take applies the next event.
func (v *View[T]) Take(ev clusterparts.Event[T]) {
	switch ev.Op {
	case clusterparts.Put, clusterparts.Delete:
		v.checkChange(ev)
	case clusterparts.Reset:
		v.snapshot = map[string]bool{}
	case clusterparts.Synced:
		if v.snapshot == nil {
			v.recordViolation("Synced without a snapshot")
		}

		for k := range v.Have {
			if !v.snapshot[k] {
				delete(v.Have, k)
			}
		}

		v.Synced, v.snapshot = true, nil
		v.checkRevision(ev)
	case clusterparts.Progress:
		if v.snapshot == nil { // within a snapshot it says nothing
			v.checkRevision(ev)
		}
	}

	if (ev.Op == clusterparts.Synced || ev.Op == clusterparts.Reset || ev.Op == clusterparts.Progress) && ev.Key != "" {
		v.recordViolation("%v with the key %q", ev.Op, ev.Key)
	}
}

func (v *View[T]) checkChange(ev clusterparts.Event[T]) {
	if ev.Key == "" {
		v.recordViolation("%v without a key", ev.Op)
	}
	if v.snapshot == nil {
		v.newest = max(v.newest, ev.Revision)
	}

	if ev.Op == clusterparts.Put {
		if v.snapshot == nil {
			if ev.Revision < v.written[ev.Key] {
				v.recordViolation("Put of %q has revision %d after %d", ev.Key, ev.Revision, v.written[ev.Key])
			}
			v.written[ev.Key] = ev.Revision
		}

		v.Have[ev.Key] = ev.Value
		if v.snapshot != nil {
			v.snapshot[ev.Key] = true
		}

		return
	}

	delete(v.Have, ev.Key)
	delete(v.snapshot, ev.Key)
}

func (v *View[T]) checkRevision(ev clusterparts.Event[T]) {
	if ev.Revision < v.Revision {
		v.recordViolation("%v goes back from revision %d to %d", ev.Op, v.Revision, ev.Revision)
	}
	v.Revision = max(v.Revision, ev.Revision)
}

// Faults returns the violations of the contract so far.
func (v *View[T]) Faults() []string { return v.faults }

func (v *View[T]) recordViolation(format string, args ...any) {
	v.faults = append(v.faults, fmt.Sprintf(format, args...))
}

// reader reads a watch in a goroutine of its own.
type reader[T any] struct {
	t      *testing.T
	cancel context.CancelFunc
	done   chan struct{}

	mu      sync.Mutex
	view    *View[T]
	events  []clusterparts.Event[T]
	errs    []error // that it sent: exactly one, at the end
	after   int     // pairs after the first error
	changed chan struct{}
}

// startReader starts to read; the end of the test ends it.
func startReader[T any](t *testing.T, w clusterparts.Watch[T]) *reader[T] {
	ctx, cancel := context.WithCancel(context.Background())
	r := &reader[T]{t: t, cancel: cancel, done: make(chan struct{}), view: NewView[T](), changed: make(chan struct{})}
	go func() {
		defer close(r.done)
		for ev, err := range w(ctx) {
			r.recordEvent(ev, err)
		}
	}()
	t.Cleanup(r.cancelWatch)

	return r
}

func (r *reader[T]) recordEvent(ev clusterparts.Event[T], err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	switch {
	case len(r.errs) > 0:
		r.after++
	case err != nil:
		r.errs = append(r.errs, err)
	default:
		r.events = append(r.events, ev)
		r.view.Take(ev)
	}

	close(r.changed)
	r.changed = make(chan struct{})
}

// cancelWatch ends the watch and waits for it.
func (r *reader[T]) cancelWatch() {
	r.cancel()
	r.awaitEnd()
}

// awaitEnd waits for the end of the watch.
func (r *reader[T]) awaitEnd() {
	r.t.Helper()
	select {
	case <-r.done:
	case <-time.After(waitTimeout):
		r.t.Fatal("the watch does not end")
	}
}

// awaitCondition waits for cond of the view and the events so far.
func (r *reader[T]) awaitCondition(what string, cond func(v *View[T], events []clusterparts.Event[T]) bool) {
	r.t.Helper()
	deadline := time.After(waitTimeout)
	for {
		r.mu.Lock()
		ok, changed := cond(r.view, r.events), r.changed
		state := fmt.Sprintf("%d events, synced %v, revision %d, keys %v, errors %v",
			len(r.events), r.view.Synced, r.view.Revision, slices.Sorted(maps.Keys(r.view.Have)), r.errs)
		r.mu.Unlock()

		if ok {
			return
		}

		select {
		case <-changed:
		case <-r.done:
			r.t.Fatalf("the watch ended before %s: %s", what, state)
		case <-deadline:
			r.t.Fatalf("never came: %s: %s", what, state)
		}
	}
}

// awaitSynced waits for the first Synced.
func (r *reader[T]) awaitSynced() {
	r.t.Helper()
	r.awaitCondition("Synced", func(v *View[T], _ []clusterparts.Event[T]) bool { return v.Synced })
}

// checkContract fails the test where the producer broke the contract.
func (r *reader[T]) checkContract() {
	r.t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, f := range r.view.faults {
		r.t.Error(f)
	}
	if r.after > 0 {
		r.t.Errorf("%d pairs after the error %v", r.after, r.errs)
	}
}

// checkFinalError stops nothing: it waits for the end and wants one error, which is want.
func (r *reader[T]) checkFinalError(want error) {
	r.t.Helper()
	r.awaitEnd()
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.errs) != 1 || !errors.Is(r.errs[0], want) || r.after > 0 {
		r.t.Errorf("the watch ended in %v and %d more pairs, want %v", r.errs, r.after, want)
	}
}
