package watchtest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Producing is a watched part under test, with the functions that change it. It starts empty. The function that creates
// it closes its resources with t.Cleanup.
type Producing[T any] struct {
	Watch clusterparts.Watch[T]
	Key   func(i int) string // the watch's key of thing i, 0 to 19; nil: the function Key
	N     func(T) int        // the n that Set was called with

	Set    func(i, n int) // sets key i; n is 1 to 1,000,000
	Delete func(i int)    // deletes key i, which may be missing
	Sync   func()         // marks the state as complete; nil: it always is
	Reset  func()         // makes each watch that runs begin a new snapshot; nil: no way to
	Close  func()         // ends all watches in clusterparts.ErrClosed; nil: it cannot be closed
	Fixed  int            // greater 0: Set and Delete cannot be called; things 0 to Fixed-1 are there with n = i+1
}

func (p *Producing[T]) keyOf(i int) string {
	if p.Key != nil {
		return p.Key(i)
	}
	return Key(i)
}

// Key is "k0", "k1" …
func Key(i int) string { return fmt.Sprint("k", i) }

func (p *Producing[T]) markSynced() {
	if p.Sync != nil {
		p.Sync()
	}
}

// keyCount is the number of different keys.
const keyCount = 20

// model is what the watch should show.
type model[T any] struct {
	*Producing[T]
	want map[string]int
}

func newModel[T any](t *testing.T, new func(t *testing.T) Producing[T]) *model[T] {
	p := new(t)
	m := &model[T]{&p, map[string]int{}}
	for i := range p.Fixed {
		m.want[p.keyOf(i)] = i + 1
	}
	return m
}

func (m *model[T]) setValue(i, n int) {
	if m.Fixed == 0 {
		m.want[m.keyOf(i)] = n
		m.Set(i, n)
	}
}

func (m *model[T]) deleteValue(i int) {
	if m.Fixed == 0 {
		delete(m.want, m.keyOf(i))
		m.Delete(i)
	}
}

// awaitView waits until r's view is the model.
func (m *model[T]) awaitView(r *reader[T]) {
	r.t.Helper()
	r.awaitCondition(fmt.Sprintf("%v", m.want), func(v *View[T], _ []clusterparts.Event[T]) bool {
		return v.Synced && m.matchesView(v)
	})
}

func (m *model[T]) matchesView(v *View[T]) bool {
	return maps.EqualFunc(v.Have, m.want, func(v T, n int) bool { return m.N(v) == n })
}

// Producer tests a producer in real time.
func Producer[T any](t *testing.T, new func(t *testing.T) Producing[T]) {
	runProducerSuite(t, new, func(t *testing.T, body func(*testing.T)) { body(t) })
}

// ProducerVirtual tests a producer in the virtual time of synctest bubbles.
func ProducerVirtual[T any](t *testing.T, new func(t *testing.T) Producing[T]) {
	runProducerSuite(t, new, synctest.Test)
}

func runProducerSuite[T any](t *testing.T, new func(t *testing.T) Producing[T], in func(*testing.T, func(*testing.T))) {
	for _, c := range []struct {
		name  string
		fixed bool // runs for a producer that cannot be changed
		run   func(*testing.T, *model[T])
	}{
		{"Watch costs nothing", true, testUnusedWatchIsFree[T]},
		{"snapshot, then Synced once", true, testSnapshot[T]},
		{"Synced is held back", false, testSyncedWaitsForSync[T]},
		{"changes in order", false, testChangesInOrder[T]},
		{"revisions move on", false, testRevisions[T]},
		{"a slow consumer misses no last value", false, testSlowConsumer[T]},
		{"ctx ends it", true, testCancelEndsWatch[T]},
		{"Close ends it", true, testCloseEndsWatch[T]},
		{"breaking off frees it", true, testBreakFreesWatch[T]},
		{"Reset keeps what there is", true, testReset[T]},
		{"random changes", false, testRandomWatches[T]},
	} {
		t.Run(c.name, func(t *testing.T) {
			in(t, func(t *testing.T) {
				leak.Check(t)
				m := newModel(t, new)
				if m.Fixed > 0 && !c.fixed {
					t.Skip("it never changes")
				}
				c.run(t, m)
			})
		})
	}
}

func testUnusedWatchIsFree[T any](t *testing.T, m *model[T]) {
	before := runtime.NumGoroutine()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	for range 100 {
		_ = m.Watch(ctx)
	}
	if n := runtime.NumGoroutine(); n > before+10 { // others may come and go meanwhile
		t.Errorf("%d goroutines more for 100 watches that nobody ranges over", n-before)
	}
}

func testSnapshot[T any](t *testing.T, m *model[T]) {
	for i := range 10 {
		m.setValue(i, i+1)
	}

	m.deleteValue(3)
	m.setValue(4, 100)
	m.markSynced()
	r := startReader(t, m.Watch)
	m.awaitView(r)

	seq := m.Watch(t.Context()) // one sequence, ranged over twice, is two watches
	for range 2 {
		v := NewView[T]()
		for ev, err := range seq {
			if err != nil {
				t.Fatal(err)
			}
			v.Take(ev)
			if v.Synced {
				break
			}
		}

		if !m.matchesView(v) {
			t.Errorf("the snapshot has %v, want %v", slices.Sorted(maps.Keys(v.Have)), m.want)
		}
	}

	r.cancelWatch()
	r.checkContract()
	if n := countEvents(r.events, clusterparts.Synced); n != 1+countEvents(r.events, clusterparts.Reset) {
		t.Errorf("%d times Synced", n)
	}
}

func countEvents[T any](events []clusterparts.Event[T], op clusterparts.Op) (n int) {
	for _, ev := range events {
		if ev.Op == op {
			n++
		}
	}
	return n
}

func testSyncedWaitsForSync[T any](t *testing.T, m *model[T]) {
	if m.Sync == nil {
		t.Skip("the producer is always synced")
	}

	r := startReader(t, m.Watch)
	for i := range 5 {
		m.setValue(i, i+1)
	}

	m.deleteValue(0)
	early := startReader(t, m.Watch)
	time.Sleep(20 * time.Millisecond) // a wrong Synced would be there by now, or the test is the weaker

	for _, r := range []*reader[T]{r, early} {
		r.mu.Lock()
		if r.view.Synced {
			t.Error("Synced before Sync")
		}
		r.mu.Unlock()
	}

	m.markSynced()
	m.awaitView(r)
	m.awaitView(early)
	r.checkContract()
	early.checkContract()
}

func testChangesInOrder[T any](t *testing.T, m *model[T]) {
	m.setValue(0, 1)
	m.markSynced()
	r := startReader(t, m.Watch)
	r.awaitSynced()

	for n := 2; n < 40; n++ {
		i := n % 7
		switch n % 5 {
		case 0:
			m.deleteValue(i)
		default:
			m.setValue(i, n)
		}
		m.awaitView(r) // one by one, so that nothing may be left out
	}

	r.cancelWatch()
	r.checkContract()

	last := 0
	for _, ev := range r.events {
		if ev.Op != clusterparts.Put {
			continue
		}
		n := m.N(ev.Value)
		if n < last {
			t.Errorf("value %d after %d", n, last)
		}
		last = n
	}
}

// testRevisions: where there are any, Synced or Progress reaches that of each change.
func testRevisions[T any](t *testing.T, m *model[T]) {
	m.markSynced()
	r := startReader(t, m.Watch)
	r.awaitSynced()

	for n := 1; n < 20; n++ {
		m.setValue(n%3, n)
		m.markSynced()
	}

	m.deleteValue(0)
	m.markSynced()
	m.awaitView(r)

	r.awaitCondition("the revision of the last change", func(v *View[T], _ []clusterparts.Event[T]) bool {
		return v.Revision >= v.newest
	})

	r.cancelWatch()
	r.checkContract()
}

// testSlowConsumer: a consumer that pauses sees the current state when it resumes.
func testSlowConsumer[T any](t *testing.T, m *model[T]) {
	m.setValue(0, 1)
	m.setValue(1, 1)
	m.markSynced()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()

	v := NewView[T]()
	busy := false
	for ev, err := range m.Watch(ctx) {
		if err != nil {
			t.Fatalf("%v; have %v, want %v", err, slices.Sorted(maps.Keys(v.Have)), m.want)
		}

		v.Take(ev)
		if v.Synced && !busy {
			busy = true
			for n := 2; n < 3000; n++ { // while it is here, nobody reads
				m.setValue(2+n%5, n)
			}
			m.deleteValue(2)
			m.deleteValue(0)
			m.setValue(1, 5000)
			m.markSynced()
		}

		if busy && m.matchesView(v) {
			break
		}
	}

	for _, f := range v.faults {
		t.Error(f)
	}
}

func testCancelEndsWatch[T any](t *testing.T, m *model[T]) {
	m.setValue(0, 1)
	m.markSynced()
	r := startReader(t, m.Watch)
	r.awaitSynced()
	unsynced := startReader(t, m.Watch)
	r.cancel()
	unsynced.cancel()
	r.checkFinalError(context.Canceled)
	unsynced.checkFinalError(context.Canceled)
	ctx, cancel := context.WithDeadline(context.Background(), time.Now().Add(-time.Second))
	defer cancel()

	var last error
	for _, err := range m.Watch(ctx) {
		last = err
	}

	if !errors.Is(last, context.DeadlineExceeded) {
		t.Errorf("with a ctx that has ended it ends in %v", last)
	}
}

func testCloseEndsWatch[T any](t *testing.T, m *model[T]) {
	if m.Close == nil {
		t.Skip("it cannot be closed")
	}

	m.setValue(0, 1)
	early := startReader(t, m.Watch)
	m.markSynced()
	r := startReader(t, m.Watch)
	r.awaitSynced()
	m.Close()

	late := startReader(t, m.Watch)
	for _, r := range []*reader[T]{early, r, late} {
		r.checkFinalError(clusterparts.ErrClosed)
		r.checkContract()
	}
}

// LeftBehind runs f and describes the goroutines and files that it leaked, before the test's cleanup can hide them.
func LeftBehind(t testing.TB, f func()) string {
	p := &recordingTB{TB: t}
	leak.Check(p)
	f()
	for _, check := range p.checks {
		check()
	}
	return p.output
}

type recordingTB struct {
	testing.TB
	checks []func()
	output string
}

func (p *recordingTB) Cleanup(f func())                  { p.checks = append(p.checks, f) }
func (p *recordingTB) Errorf(format string, args ...any) { p.output += fmt.Sprintf(format, args...) }

func testBreakFreesWatch[T any](t *testing.T, m *model[T]) {
	m.setValue(0, 1)
	m.setValue(1, 2)
	m.markSynced()
	other := startReader(t, m.Watch)
	other.awaitSynced()
	ctx, cancel := context.WithCancel(context.Background()) // ends after the count
	defer cancel()

	left := LeftBehind(t, func() {
		for stop := 1; stop <= 4; stop++ { // in the snapshot, at Synced, and later
			n := 0
			for _, err := range m.Watch(ctx) {
				if err != nil {
					t.Fatal(err)
				}
				n++
				if n >= stop || m.Fixed > 0 && n == m.Fixed+1 { // after that comes no more
					break
				}
				m.setValue(2, 10*stop+n)
				m.markSynced()
			}
		}
	})

	if left != "" {
		t.Errorf("after breaking off: %s", left)
	}

	m.setValue(3, 99)
	m.markSynced()
	m.awaitView(other)
	other.checkContract()
}

func testReset[T any](t *testing.T, m *model[T]) {
	if m.Reset == nil {
		t.Skip("it sends no Reset")
	}

	for i := range 5 {
		m.setValue(i, i+1)
	}

	m.markSynced()
	r := startReader(t, m.Watch)
	r.awaitSynced()

	for n := range 3 {
		m.Reset()
		m.setValue(n, 100+n)
		m.deleteValue(4 - n)
		m.markSynced()
		m.awaitView(r)
	}

	r.cancelWatch()
	r.checkContract()
}

// testRandomWatches: watches that begin at any time, read at any pace and break off all see what the model says.
func testRandomWatches[T any](t *testing.T, m *model[T]) {
	rnd := rand.New(rand.NewPCG(7, 7))
	var readers []*reader[T]
	for n := 1; n <= scale.N(600); n++ {
		switch i := rnd.IntN(keyCount); rnd.IntN(12) {
		case 0, 1, 2:
			m.deleteValue(i)
		case 3:
			if m.Reset != nil {
				m.Reset()
			}
		case 4:
			if len(readers) < 6 {
				readers = append(readers, startReader(t, m.Watch))
			}
		case 5:
			if len(readers) > 3 {
				readers[0].cancelWatch()
				readers[0].checkContract()
				readers = readers[1:]
			}
		case 6:
			m.markSynced()
		case 7:
			runtime.Gosched()
		default:
			m.setValue(i, n)
		}
	}

	readers = append(readers, startReader(t, m.Watch))
	m.markSynced()
	for _, r := range readers {
		m.awaitView(r)
		r.cancelWatch()
		r.checkContract()
	}
}
