package watch

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

func TestMain(m *testing.M) { leak.Main(m) }

// store is a state with a record of all its writes.
type store struct {
	t      testing.TB
	st     *mvcc.State
	index  uint64
	writes []string // "revision key value", in order
	revs   []uint64 // of the writes
	keys   []string
	view   *mvcc.View
}

func newStore(t testing.TB) *store {
	s := &store{t: t, st: mvcc.New()}
	if id, err := s.st.ApplyGroup(1, 1, mvcc.Group{Seq: 1}, nil); id != 1 || err != nil {
		t.Fatal(id, err)
	}
	s.view = s.st.View()
	return s
}

func (s *store) run(op []byte) {
	s.t.Helper()
	s.index++

	entry := append(mvcc.AppendGroup(mvcc.AppendEntry(nil, mvcc.EntryVersion), 1, s.index, 1), op...)
	err := mvcc.DecodeEntry(entry, mvcc.EntryVersion, func(g mvcc.Group) error {
		_, err := s.st.ApplyGroup(s.index, 1, g, nil)
		return err
	})

	if err != nil {
		s.t.Fatal(err)
	}

	before := s.view.Rev
	s.view = s.st.View()
	for ver := range s.view.Since(before) {
		s.writes = append(s.writes, event(ver))
		s.revs = append(s.revs, ver.Mod())
		s.keys = append(s.keys, ver.Key())
	}
}

func event(ver mvcc.Version) string {
	if !ver.Exists() {
		return fmt.Sprint(ver.Mod(), " ", ver.Key(), " gone")
	}
	return fmt.Sprint(ver.Mod(), " ", ver.Key(), " ", string(ver.Value()))
}

// put writes keys in one revision.
func (s *store) put(keys ...string) {
	s.t.Helper()
	t := &mvcc.Txn{}
	for _, k := range keys {
		t.Then = append(t.Then, mvcc.Op{Kind: mvcc.PutKey, Key: k, Value: []byte("v")})
	}
	s.run(mvcc.EncodeTxn(t))
}

// want returns the writes to a span in the revisions (at, rev].
func (s *store) want(sp mvcc.Span, at, rev uint64) (out []string) {
	for i, w := range s.writes {
		if s.revs[i] > at && s.revs[i] <= rev && sp.Contains(s.keys[i]) {
			out = append(out, w)
		}
	}
	return out
}

func randomSpan(rng *rand.Rand) mvcc.Span {
	key := func() string {
		b := make([]byte, 1+rng.Intn(3))
		for i := range b {
			b[i] = byte('a' + rng.Intn(4))
		}
		return string(b)
	}

	switch rng.Intn(5) {
	case 0:
		return mvcc.KeySpan(key())
	case 1:
		return mvcc.PrefixSpan(key())
	case 2:
		return mvcc.Span{Lo: key(), Inf: true}
	case 3:
		return mvcc.Span{Lo: key(), Hi: key()} // perhaps empty
	default:
		return mvcc.Span{Inf: true}
	}
}

func closed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// TestCursors polls cursors at random, some rarely. Each must get every change of its span once, in order and in whole
// revisions, or report compaction, and that only if it really missed history. A change must wake exactly the affected
// cursors.
func TestCursors(t *testing.T) {
	lost, jumped := 0, 0
	for seed := range scale.Seeds(t, 30) {
		rng := rand.New(rand.NewSource(int64(seed)))
		s := newStore(t)
		h := New(s.view.Rev)
		view := func() *mvcc.View { return s.view }
		type following struct {
			*Cursor
			span  mvcc.Span
			from  uint64 // exclusive start revision
			got   []string
			rev   uint64
			lazy  int
			taken PollResult
		}

		var all []*following
		take := func(f *following) {
			now, limit, n := rng.Intn(4) == 0, 1+rng.Intn(20), 0
			f.taken = f.Poll(now, func(ver, _ mvcc.Version) bool {
				f.got = append(f.got, event(ver))
				n++
				return n >= limit
			})

			tk := f.taken
			switch {
			case tk.Oldest != 0:
				if tk.Oldest != s.view.Floor || f.rev+1 >= s.view.Floor {
					t.Fatalf("seed %d: lost at %d, with the floor at %d, %d", seed, f.rev, tk.Oldest, s.view.Floor)
				}
				lost++
				f.SkipTo(s.view.Rev)
				f.from, f.rev, f.got = s.view.Rev, s.view.Rev, nil
				return
			case tk.Rev < f.rev:
				t.Fatalf("seed %d: back from %d to %d", seed, f.rev, tk.Rev)
			case now && !tk.More && tk.Rev != s.view.Rev:
				t.Fatalf("seed %d: asked at %d it says %d", seed, s.view.Rev, tk.Rev)
			case now && !tk.ProgressDue:
				t.Fatalf("seed %d: no answer", seed)
			}

			f.rev = max(f.rev, tk.Rev)
			if want := s.want(f.span, f.from, tk.Rev); !slices.Equal(f.got, want) {
				t.Fatalf("seed %d: %+v from %d to %d got %q, want %q", seed, f.span, f.from, tk.Rev, f.got, want)
			}

			// Without now a cursor reads only as far as the hub, which may itself be behind the floor until its next
			// Advance.
			if waitsForHub := !now && f.rev >= h.Seen(); f.rev+1 < s.view.Floor && !tk.More && !waitsForHub {
				t.Fatalf("seed %d: at %d below the floor %d, and not lost", seed, f.rev, s.view.Floor)
			}

			if f.rev > f.from+600 {
				jumped++
			}
		}

		for step := range 400 {
			switch k := rng.Intn(20); {
			case k < 2 && len(all) < 20:
				f := &following{span: randomSpan(rng), lazy: 1 + rng.Intn(1+rng.Intn(300))}
				f.from = s.view.Floor - 1 + uint64(rng.Int63n(int64(s.view.Rev-s.view.Floor)+4))
				f.rev = min(f.from, s.view.Rev)
				f.Cursor = h.NewCursor(Selection{Span: f.span}, f.from, view)
				all = append(all, f)
				take(f)
			case k == 2 && len(all) > 0:
				i := rng.Intn(len(all))
				all[i].Close()
				all = slices.Delete(all, i, i+1)
			case k == 3 && rng.Intn(4) == 0:
				s.run(mvcc.EncodeCompact(s.view.Floor + uint64(rng.Int63n(int64(s.view.Rev-s.view.Floor)+1))))
			case k == 4:
				sp := randomSpan(rng)
				s.run(mvcc.EncodeTxn(&mvcc.Txn{Then: []mvcc.Op{{Kind: mvcc.DeleteKey, Span: sp}}}))
			default:
				for range 1 + rng.Intn(8) {
					var keys []string
					for range 1 + rng.Intn(3) {
						if k := randomSpan(rng).Lo; k != "" && !slices.Contains(keys, k) {
							keys = append(keys, k)
						}
					}
					s.put(keys...)
				}
			}

			for _, f := range all {
				if step%f.lazy == 0 {
					for take(f); f.taken.More || f.taken.Oldest != 0; take(f) {
						if rng.Intn(3) == 0 {
							break
						}
					}
				}
			}

			if rng.Intn(3) > 0 {
				if seed%2 == 0 { // no backlog fits, so cursors are lost
					s.view.Settings.History = 0
				}

				was := h.Seen()
				var wakes []<-chan struct{}
				for _, f := range all {
					wakes = append(wakes, h.updateSince(f.group, 0).wake)
				}

				h.Advance(s.view)
				for i, f := range all {
					// The hub is never behind the floor here; if it were, it would wake every cursor.
					woken := closed(wakes[i])
					if woken != (len(s.want(f.span, was, s.view.Rev)) > 0) && was+1 >= s.view.Floor {
						t.Fatalf("seed %d: woken is %v for %+v, from %d to %d", seed, woken, f.span, was, s.view.Rev)
					}
				}
			}
		}

		for _, f := range all {
			h.Advance(s.view)
			for take(f); f.taken.More || f.taken.Oldest != 0; take(f) {
			}
			if f.rev < s.view.Rev {
				t.Fatalf("seed %d: ends at %d, not %d", seed, f.rev, s.view.Rev)
			}
			f.Close()
		}

		if h.Count() != 0 || len(h.keys) != 0 || h.ranges.root != nil || h.idle.Len() != 0 {
			t.Fatalf("seed %d: something stays: %+v", seed, h)
		}
	}

	if scale.Factor() >= 1 && (lost == 0 || jumped == 0) { // a few seeds may miss either case
		t.Errorf("%d were lost, %d went far", lost, jumped)
	}
}

// The search in the history begins at its end, so it is tried at every distance from there.
func TestPollFromEveryRevision(t *testing.T) {
	s := newStore(t)
	for i := range 70 {
		s.put([]string{"a", "b", "c"}[:1+i%3]...)
	}

	h, all := New(s.view.Rev), mvcc.Span{Inf: true}
	for at := s.view.Floor - 1; at <= s.view.Rev; at++ {
		var got []string
		c := h.NewCursor(Selection{Span: all}, at, func() *mvcc.View { return s.view })
		c.Poll(true, func(ver, _ mvcc.Version) bool { got = append(got, event(ver)); return false })
		c.Close()
		if want := s.want(all, at, s.view.Rev); !slices.Equal(got, want) {
			t.Errorf("after %d: got %q, want %q", at, got, want)
		}
	}
}

// Every watcher polls for every change, so garbage here is multiplied by their number.
func TestPollAllocatesNothing(t *testing.T) {
	s := newStore(t)
	h, from := New(s.view.Rev), s.view.Rev
	c := h.NewCursor(Selection{Span: mvcc.KeySpan("a")}, from, func() *mvcc.View { return s.view })
	defer c.Close()

	for _, key := range []string{"a", "a", "b", "a"} {
		s.put(key)
	}

	h.Advance(s.view)
	seen := 0
	count := func(_, _ mvcc.Version) bool { seen++; return false }

	allocations := testing.AllocsPerRun(10, func() { seen = 0; c.SkipTo(from); c.Poll(false, count) })
	if allocations != 0 || seen != 3 {
		t.Errorf("%v allocations for %d changes, want 0 for 3", allocations, seen)
	}
}

// A cursor on a span without writes survives any compaction, however long it is idle.
func TestUntouchedIsNeverLost(t *testing.T) {
	s := newStore(t)
	h := New(s.view.Rev)
	c := h.NewCursor(Selection{Span: mvcc.PrefixSpan("mine/")}, s.view.Rev, func() *mvcc.View { return s.view })
	defer c.Close()

	for i := range 1000 {
		s.put(fmt.Sprint("other", i%7))
		h.Advance(s.view)
	}

	s.run(mvcc.EncodeCompact(s.view.Rev))
	tk := c.Poll(false, func(_, _ mvcc.Version) bool { t.Error("a change"); return false })
	if tk.Oldest != 0 || tk.Rev != s.view.Rev || tk.ProgressDue {
		t.Errorf("%+v", tk)
	}

	s.put("mine/1")
	h.Advance(s.view)

	n := 0
	if !closed(tk.Wake) || c.Poll(false, func(_, _ mvcc.Version) bool { n++; return false }).Rev != s.view.Rev ||
		n != 1 {
		t.Error("the change did not come")
	}
}

// TestStateRollback checks that every cursor notices a return to an older state, even if the revision has caught up
// since.
func TestStateRollback(t *testing.T) {
	s := newStore(t)
	for range 10 {
		s.put("k")
	}

	h := New(s.view.Rev)
	view := func() *mvcc.View { return s.view }
	all := mvcc.Span{Inf: true}
	here := h.NewCursor(Selection{Span: all}, s.view.Rev, view)
	future := h.NewCursor(Selection{Span: all}, s.view.Rev+5, view)
	defer here.Close()
	defer future.Close()

	none := func(_, _ mvcc.Version) bool { t.Error("a change"); return false }
	here.Poll(false, none)
	future.Poll(false, none)
	*s = *newStore(t)
	s.put("other")
	h.Advance(s.view)
	if tk := future.Poll(true, none); tk.Oldest != 0 || tk.Rev != s.view.Rev || !tk.ProgressDue {
		t.Errorf("one that waits: %+v", tk)
	}

	for range 20 {
		s.put("other")
	}

	h.Advance(s.view)
	if tk := here.Poll(false, none); tk.Oldest == 0 {
		t.Errorf("%+v", tk)
	}

	here.SkipTo(s.view.Rev)
	if tk := here.Poll(true, none); tk.Oldest != 0 || !tk.ProgressDue {
		t.Errorf("%+v", tk)
	}
}

// TestNotifyProgress checks that watchers are notified once each, in batches of about the requested size, longest idle
// first.
func TestNotifyProgress(t *testing.T) {
	s := newStore(t)
	h := New(s.view.Rev)
	var cs []*Cursor
	for i := range 100 {
		span := mvcc.KeySpan(fmt.Sprintf("k%02d", i/2))
		c := h.NewCursor(Selection{Span: span}, s.view.Rev, func() *mvcc.View { return s.view })
		defer c.Close()
		cs = append(cs, c)
	}

	none := func(_, _ mvcc.Version) bool { return false }
	due := func() (out []int) {
		for i, c := range cs {
			if c.Poll(false, none).ProgressDue {
				out = append(out, i)
			}
		}
		return out
	}

	if n := h.NotifyProgress(1000); n != 0 || len(due()) != 0 {
		t.Errorf("%d were told of nothing", n)
	}

	s.put("k10", "elsewhere")
	h.Advance(s.view)
	if d := due(); !slices.Equal(d, []int{20, 21}) {
		t.Errorf("due after the change: %v", d)
	}

	told := 0
	for _, want := range []int{40, 40, 18, 0} {
		n := h.NotifyProgress(40)
		told += n
		if d := due(); n != want || len(d) != n {
			t.Errorf("%d told, %d due, want %d", n, len(d), want)
		}
	}

	s.put("elsewhere")
	h.Advance(s.view)
	h.NotifyProgress(2)
	if d := due(); !slices.Equal(d, []int{20, 21}) { // the others were notified later
		t.Errorf("first after all that: %v", d)
	}

	h.Close()
	if tk := cs[0].Poll(false, none); !closed(tk.Wake) {
		t.Error("a closed hub does not wake")
	}
}

// TestTree compares the interval tree with a linear scan.
func TestTree(t *testing.T) {
	for seed := range scale.Seeds(t, 50) {
		rng := rand.New(rand.NewSource(int64(seed)))
		var tr intervalTree
		have := map[mvcc.Span]*topic{}
		for range 300 {
			sp := randomSpan(rng)
			if have[sp] != tr.findTopic(sp) {
				t.Fatalf("seed %d: find %+v", seed, sp)
			}

			if have[sp] == nil {
				have[sp] = &topic{span: sp}
				tr.insertTopic(have[sp])
			} else {
				tr.removeTopic(have[sp])
				delete(have, sp)
			}

			key := randomSpan(rng).Lo
			found := map[*topic]bool{}
			tr.visitContaining(key, func(t *topic) { found[t] = true })

			for sp, topic := range have {
				if sp.Contains(key) != found[topic] {
					t.Fatalf("seed %d: %q in %+v: %v", seed, key, sp, found[topic])
				}
				delete(found, topic)
			}

			if len(found) > 0 {
				t.Fatalf("seed %d: found what is not there", seed)
			}
		}
	}
}

// A lookup visits few nodes, even in a tree of many spans.
func TestTreeIsShallow(t *testing.T) {
	var tr intervalTree
	for i := range 1 << 14 {
		tr.insertTopic(&topic{span: mvcc.PrefixSpan(fmt.Sprintf("p/%06d/", i))})
	}

	var depth func(*treeNode) int
	depth = func(b *treeNode) int {
		if b == nil {
			return 0
		}
		return 1 + max(depth(b.left), depth(b.right))
	}

	if d := depth(tr.root); d > 60 { // about 2.5 × 14 is usual
		t.Errorf("%d deep", d)
	}
}

// TestIndexWaiters checks that a waiter is released exactly when its value is reached, and that a cancelled one is
// removed.
func TestIndexWaiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rng := rand.New(rand.NewSource(1))
		var q IndexWaiters
		var now uint64
		type end struct {
			n   uint64
			err error
		}
		ends := make(chan end, 1000)
		done := make(chan struct{})

		waiting := map[uint64]int{}
		ctx, cancel := context.WithCancel(t.Context())
		for range 500 {
			n := uint64(rng.Intn(100))
			switch rng.Intn(10) {
			case 0:
				run, stop := context.WithTimeout(ctx, time.Second)
				go func() {
					defer stop()
					ends <- end{1000, q.Wait(run, done, 1000, func() uint64 { return 0 })}
				}()

				synctest.Sleep(time.Second)
				if e := <-ends; !errors.Is(e.err, context.DeadlineExceeded) {
					t.Fatal(e)
				}
			case 1:
				now += uint64(rng.Intn(3))
				q.Reached(now)
				synctest.Wait()

				for len(ends) > 0 {
					e := <-ends
					if e.err != nil || e.n > now {
						t.Fatalf("at %d: %+v", now, e)
					}
					waiting[e.n]--
				}

				for n, left := range waiting {
					if n <= now && left != 0 {
						t.Fatalf("at %d %d wait for %d", now, left, n)
					}
				}
			default:
				at := now
				go func() { ends <- end{n, q.Wait(ctx, done, n, func() uint64 { return at })} }()
				synctest.Wait()
				waiting[n]++

				if n <= now {
					if e := <-ends; e.n != n || e.err != nil {
						t.Fatalf("at %d: %+v", now, e)
					}
					waiting[n]--
				}
			}
		}

		close(done)
		synctest.Wait()
		if len(ends) == 0 {
			t.Fatal("nobody waits any more")
		}

		for len(ends) > 0 {
			if e := <-ends; e.n <= now && e.err != nil || e.n > now && !errors.Is(e.err, clusterparts.ErrClosed) {
				t.Fatalf("at %d: %+v", now, e)
			}
		}

		cancel()
		if len(q.order) != 0 {
			t.Errorf("%d are left", len(q.order))
		}
	})
}
