package clusterparts_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	cp "github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
)

// scriptedWatch is a watch that sends these events and then waits for ctx, or ends in err.
func scriptedWatch[T any](err error, evs ...cp.Event[T]) cp.Watch[T] {
	return func(ctx context.Context) iter.Seq2[cp.Event[T], error] {
		return func(yield func(cp.Event[T], error) bool) {
			for _, ev := range evs {
				if !yield(ev, nil) {
					return
				}
			}

			end := err
			if end == nil {
				<-ctx.Done()
				end = ctx.Err()
			}

			yield(cp.Event[T]{}, end)
		}
	}
}

// withFarPrefix puts "far/" before the keys.
func withFarPrefix[T any](w cp.Watch[T]) cp.Watch[T] {
	return func(ctx context.Context) iter.Seq2[cp.Event[T], error] {
		return func(yield func(cp.Event[T], error) bool) {
			for ev, err := range w(ctx) {
				if ev.Key != "" {
					ev.Key = "far/" + ev.Key
				}
				if !yield(ev, err) {
					return
				}
			}
		}
	}
}

type word string // its Key is what comes before a colon

func (w word) Key() string { k, _, _ := strings.Cut(string(w), ":"); return k }

func put(key string, w word) cp.Event[word] { return cp.Event[word]{Op: cp.Put, Key: key, Value: w} }
func del(key string) cp.Event[word]         { return cp.Event[word]{Op: cp.Delete, Key: key} }

var synced, resetting = cp.Event[word]{Op: cp.Synced}, cp.Event[word]{Op: cp.Reset}

// callRecorder records what Follow does.
type callRecorder struct {
	mu  sync.Mutex
	log []string
}

func (c *callRecorder) add(format string, args ...any) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.log = append(c.log, fmt.Sprintf(format, args...))
	return nil
}

func (c *callRecorder) String() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return strings.Join(c.log, " ")
}

func (c *callRecorder) in(w cp.Watch[word]) cp.Input {
	return cp.In(w, func(w word) error { return c.add("+%s", w) }, func(k string) error { return c.add("-%s", k) })
}

func (c *callRecorder) sync(rev uint64) error { return c.add("sync@%d", rev) }

// runFollow runs Follow in a synctest bubble until it is idle, and returns the calls that it made.
func runFollow(t *testing.T, inputs func(c *callRecorder) []cp.Input) string {
	t.Helper()
	c := &callRecorder{}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() {
			if err := cp.Follow(ctx, c.sync, inputs(c)...); err != nil {
				t.Error(err)
			}
		})

		synctest.Wait()
		cancel()
		wg.Wait()
	})

	return c.String()
}

// Checks the arguments of set, delete and sync for each event.
func TestFollowCalls(t *testing.T) {
	for _, c := range []struct {
		name string
		evs  []cp.Event[word]
		want string
	}{
		{"put and delete", []cp.Event[word]{put("a", "a:1"), synced, put("a", "a:2"), del("a"), del("a")}, "+a:1 sync@0 +a:2 -a"},
		{"delete gets the value's key", []cp.Event[word]{put("rooms/1", "1"), synced, del("rooms/1")}, "+1 sync@0 -1"},
		{"a value changes its key: the old one goes first", []cp.Event[word]{put("a", "x"), synced, put("a", "y"), del("a")}, "+x sync@0 -x +y -y"},
		{"before Synced it goes later", []cp.Event[word]{put("a", "x"), put("a", "y"), synced}, "+x +y -x sync@0"},
		{"a value moves to another key", []cp.Event[word]{put("a", "x:1"), synced, put("b", "x:2"), del("a"), del("b")}, "+x:1 sync@0 +x:2 -x"},
		{"delete within the snapshot", []cp.Event[word]{put("a", "a"), put("b", "b"), del("a"), synced}, "+a +b -a sync@0"},
		{"delete and put within the snapshot", []cp.Event[word]{put("a", "a:1"), del("a"), put("a", "a:2"), synced}, "+a:1 +a:2 sync@0"},
		{"reset", []cp.Event[word]{put("a", "a"), put("b", "b"), put("c", "c"), synced, resetting, put("b", "b"), synced}, "+a +b +c sync@0 +b -a -c"},
		{"reset within the snapshot", []cp.Event[word]{put("a", "a"), resetting, put("b", "b"), synced}, "+a +b -a sync@0"},
		{"delete within a later snapshot", []cp.Event[word]{put("a", "a"), put("b", "b"), synced, resetting, put("a", "a"), del("a"), put("b", "b"), synced}, "+a +b sync@0 +a -a +b"},
		{"reset twice", []cp.Event[word]{put("a", "a"), put("b", "b"), synced, resetting, put("a", "a"), resetting, put("b", "b"), synced}, "+a +b sync@0 +a +b -a"},
		{"Synced again without Reset drops nothing", []cp.Event[word]{put("a", "a"), synced, synced}, "+a sync@0"},
		{"an unknown Op is ignored", []cp.Event[word]{{Op: 99, Key: "x"}, put("a", "a"), {Op: 0}, synced, {Op: 77, Key: "a"}}, "+a sync@0"},
		{
			"revisions", []cp.Event[word]{
				{Op: cp.Put, Key: "a", Value: "a", Revision: 9},
				{Op: cp.Progress, Revision: 4},
				{Op: cp.Synced, Revision: 5},
				{Op: cp.Put, Key: "a", Value: "a", Revision: 6},
				{Op: cp.Progress, Revision: 6},
				{Op: cp.Progress, Revision: 6},
				{Op: cp.Reset},
				{Op: cp.Put, Key: "a", Value: "a", Revision: 6},
				{Op: cp.Synced, Revision: 8},
			}, "+a sync@5 +a sync@6 +a sync@8",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := runFollow(t, func(cs *callRecorder) []cp.Input {
				return []cp.Input{cs.in(scriptedWatch(nil, c.evs...))}
			})
			if got != c.want {
				t.Errorf("got  %s\nwant %s", got, c.want)
			}
		})
	}
}

// A policy must not lapse because a copy of it under another key is deleted.
func TestFollowReturnsToAHiddenValue(t *testing.T) {
	type events = []cp.Event[word]
	for name, c := range map[string]struct {
		first, second events
		want          string
	}{
		"the copy goes": {
			events{put("x", "x:1"), synced, put("b", "x:2"), del("b")}, events{put("x", "x:1"), synced, del("x")},
			"+x:1 sync@0 +x:2 +x:1 -x",
		},
		"the original goes": {
			events{put("b", "x:2"), put("b", "x:2"), put("x", "x:1"), synced, del("x")},
			events{put("b", "x:2"), synced, del("b")},
			"+x:2 +x:2 +x:1 sync@0 +x:2 -x",
		},
		"the copy is renamed": {
			events{put("a", "x:1"), put("b", "x:2"), synced, put("b", "y")},
			events{put("a", "x:1"), put("b", "y"), synced},
			"+x:1 +x:2 sync@0 +y +x:1 +y",
		},
		"within the snapshot": {
			events{put("a", "x:1"), put("b", "x:2"), del("b"), synced}, events{put("a", "x:1"), synced},
			"+x:1 +x:2 +x:1 sync@0",
		},
		"both go meanwhile": {
			events{put("a", "x:1"), put("b", "x:2"), synced, del("b")}, events{synced},
			"+x:1 +x:2 sync@0 -x",
		},
		"both go in a reset": {
			events{put("a", "x:1"), put("b", "x:2"), synced, resetting, synced}, events{put("unwanted", "unwanted")},
			"+x:1 +x:2 sync@0 -x",
		},
	} {
		scripts := []events{c.first, c.second}
		watch := func(ctx context.Context) iter.Seq2[cp.Event[word], error] {
			script := scripts[0]
			scripts = scripts[1:]
			return scriptedWatch(nil, script...)(ctx)
		}

		got := runFollow(t, func(calls *callRecorder) []cp.Input { return []cp.Input{calls.in(watch)} })
		if got != c.want {
			t.Errorf("%s:\ngot  %s\nwant %s", name, got, c.want)
		}
	}
}

// The revision is the lowest that all inputs have reached; those without one do not count.
func TestFollowRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := new(watchtest.Store)
		a := watchtest.NewSource(store, makeThing)
		b := watchtest.NewSource(store, makeThing)
		plain := watchtest.NewSource(nil, makeThing)
		c := &callRecorder{}

		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() {
			_ = cp.Follow(ctx, c.sync, cp.In(a.Watch, nil, nil), cp.In(b.Watch, nil, nil), cp.In(plain.Watch, nil, nil))
		})

		for i, step := range []struct {
			do   func()
			want string
		}{
			{func() { a.Set(1, 1); a.Sync(); b.Sync() }, ""},
			{plain.Sync, "sync@1"},
			{func() { a.Set(1, 2); a.Sync() }, "sync@1"}, // b has not reached 2
			{func() { b.Set(1, 3); b.Set(2, 4) }, "sync@1"},
			{b.Sync, "sync@1 sync@2"},
			{a.Reset, "sync@1 sync@2 sync@4"},
			{func() { plain.Set(1, 1); plain.Sync() }, "sync@1 sync@2 sync@4"},
		} {
			step.do()
			synctest.Wait()
			if c.String() != step.want {
				t.Errorf("step %d: %s, want %s", i, c, step.want)
			}
		}

		cancel()
		wg.Wait()
	})
}

// Deletes of one input wait until all inputs are synced, and run before sync.
func TestFollowDeletesOnceAllAreSynced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		late := watchtest.NewSource(nil, makeThing)
		c := &callRecorder{}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		ins := []cp.Input{
			c.in(scriptedWatch(nil, put("a", "a"), put("b", "b"), put("c", "c"), synced, del("b"), del("c"),
				put("c", "c:2"), resetting, put("c", "c:3"), synced)),
			cp.In(late.Watch, nil, nil),
		}

		var wg sync.WaitGroup
		wg.Go(func() { _ = cp.Follow(ctx, c.sync, ins...) })
		synctest.Wait()
		if got, want := c.String(), "+a +b +c +c:2 +c:3"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}

		late.Sync()
		synctest.Wait()
		if got, want := c.String(), "+a +b +c +c:2 +c:3 -a -b sync@0"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}

		cancel()
		wg.Wait()
	})
}

// A failed delete ends Follow, and is retried by the next call of Follow.
func TestFollowRepeatsFailedDelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		boom := errors.New("boom")
		s := watchtest.NewSource(nil, makeThing)
		s.Set(1, 1)
		s.Sync()

		fail := true
		var gone []string
		in := cp.In(s.Watch, nil, func(key string) error {
			if fail {
				return boom
			}
			gone = append(gone, key)
			return nil
		})

		errs := make(chan error, 1)
		go func() { errs <- cp.Follow(t.Context(), nil, in) }()
		synctest.Wait()
		s.Delete(1)

		err := <-errs
		if !errors.Is(err, boom) || err.Error() != `clusterparts: follow: input 0: deleting "the k1": boom` {
			t.Errorf("Follow returned %v", err)
		}

		fail = false
		ctx, cancel := context.WithCancel(t.Context())
		go func() { errs <- cp.Follow(ctx, nil, in) }()
		synctest.Wait()
		if !slices.Equal(gone, []string{"the k1"}) {
			t.Errorf("deleted %v", gone)
		}

		cancel()
		if err := <-errs; err != nil {
			t.Error(err)
		}
	})
}

func TestFollowErrors(t *testing.T) {
	boom := errors.New("boom")
	field := &cp.FieldError{Object: "x", Reason: "bad"}

	ok := scriptedWatch(nil, put("a", "a"), synced)
	fails := func(err error) func(word) error { return func(word) error { return err } }
	for _, c := range []struct {
		name string
		in   cp.Input
		sync func(uint64) error
		want error // nil if Follow continues
		text string
	}{
		{"set", cp.In(ok, fails(boom), nil), nil, boom, `clusterparts: follow: input 0: setting "a": boom`},
		{"set refuses", cp.In(ok, fails(field), nil), nil, nil, ""},
		{"set refuses, wrapped", cp.In(ok, fails(fmt.Errorf("a: %w", field)), nil), nil, nil, ""},
		{"set refuses for two reasons", cp.In(ok, fails(errors.Join(field, fmt.Errorf("b: %w", errors.Join(field, field)))), nil), nil, nil, ""},
		{"set refuses and fails", cp.In(ok, fails(errors.Join(field, boom)), nil), nil, boom, "clusterparts: follow: input 0: setting \"a\": x: bad\nboom"},
		{"set refuses and fails, wrapped", cp.In(ok, fails(fmt.Errorf("%w and %w", field, boom)), nil), nil, boom, ""},
		{"delete refuses", cp.In(scriptedWatch(nil, synced, put("a", "a"), del("a")), nil, func(string) error { return field }), nil, nil, ""},
		{"sync", cp.In(ok, nil, nil), func(uint64) error { return boom }, boom, "clusterparts: follow: input 0: sync at revision 0: boom"},
		{"sync refuses", cp.In(ok, nil, nil), func(uint64) error { return field }, nil, ""},
		{"the watch fails", cp.In(scriptedWatch(boom, put("a", "a")), nil, nil), nil, boom, "clusterparts: follow: input 0: boom"},
		{"the watch is closed", cp.In(scriptedWatch[word](cp.ErrClosed), nil, nil), nil, cp.ErrClosed, ""},
		{
			"the watch just ends", cp.In(func(context.Context) iter.Seq2[cp.Event[word], error] {
				return func(func(cp.Event[word], error) bool) {}
			}, nil, nil),
			nil, cp.ErrWatchEnded, "clusterparts: follow: input 0: clusterparts: watch ended without an error",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				start := time.Now()
				err := cp.Follow(ctx, c.sync, c.in)
				if !errors.Is(err, c.want) || (err == nil) != (c.want == nil) {
					t.Errorf("returned %v, want %v", err, c.want)
				}
				if c.text != "" && err != nil && err.Error() != c.text {
					t.Errorf("says %q, want %q", err, c.text)
				}

				if d := time.Since(start); (d == time.Minute) != (c.want == nil) {
					t.Errorf("returned after %v", d)
				}
			})
		})
	}
}

func TestFollowInputs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &callRecorder{}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		start := time.Now()
		if err := cp.Follow(ctx, c.sync); err != nil || time.Since(start) != time.Minute || c.String() != "sync@0" {
			t.Errorf("without inputs: %v after %v, %s", err, time.Since(start), c)
		}

		boom := errors.New("boom")
		if err := cp.Follow(t.Context(), func(uint64) error { return boom }); !errors.Is(err, boom) {
			t.Errorf("without inputs, sync fails: %v", err)
		}

		fe := (*cp.FieldError)(nil)
		err := cp.Follow(t.Context(), nil, cp.Input{}, cp.In[word](nil, nil, nil))
		if !errors.As(err, &fe) || strings.Count(err.Error(), "inputs[") != 2 {
			t.Errorf("empty inputs: %v", err)
		}

		s := watchtest.NewSource(nil, makeThing)
		in := cp.In(s.Watch, nil, nil)
		if err := cp.Follow(t.Context(), nil, in, in); !errors.Is(err, cp.ErrInputBusy) {
			t.Errorf("one input twice: %v", err)
		}

		ctx, cancel = context.WithCancel(t.Context())
		errs := make(chan error)
		go func() { errs <- cp.Follow(ctx, nil, in) }()
		synctest.Wait()

		copied := in
		if err := cp.Follow(t.Context(), nil, copied); !errors.Is(err, cp.ErrInputBusy) {
			t.Errorf("an input that is followed: %v", err)
		}

		cancel()
		if err := <-errs; err != nil {
			t.Error(err)
		}

		ctx, cancel = context.WithCancel(t.Context())
		cancel()
		if err := cp.Follow(ctx, nil, in); err != nil { // the rejected call released the input
			t.Errorf("after the others: %v", err)
		}
	})
}

func TestMapLeavesOut(t *testing.T) {
	w := cp.Map(scriptedWatch(nil, put("a", "1"), put("b", "no"), synced, put("a", "no"), put("b", "no"), del("b"),
		put("b", "2"), del("a"),
		resetting, put("a", "3"), put("b", "no"), cp.Event[word]{Op: cp.Synced, Revision: 7}, del("b"),
		cp.Event[word]{Op: cp.Progress, Revision: 8}, cp.Event[word]{Op: 99}),
		func(w word) (int, bool) { return len(w), w != "no" })
	want := "Put a 1 0, Synced  0 0, Delete a 0 0, Put b 1 0, Reset  0 0, Put a 1 0, Synced  0 7, Progress  0 8, unknown Op  0 0"
	if got := transcript(t, w); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func transcript[T any](t *testing.T, w cp.Watch[T]) string {
	var log []string
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for ev, err := range w(ctx) {
			if err == nil {
				log = append(log, fmt.Sprint(ev.Op, " ", ev.Key, " ", ev.Value, " ", ev.Revision))
			} else if !errors.Is(err, context.DeadlineExceeded) {
				log = append(log, err.Error())
			}
		}
	})

	return strings.Join(log, ", ")
}

func TestMergeErrors(t *testing.T) {
	boom := errors.New("boom")
	ended := func(context.Context) iter.Seq2[cp.Event[word], error] {
		return func(func(cp.Event[word], error) bool) {}
	}

	quiet := scriptedWatch[word](nil)
	for _, c := range []struct {
		name string
		w    cp.Watch[word]
		want string
	}{
		{"none", cp.Merge[word](), "Synced   0"},
		{"a fault", cp.Merge(quiet, scriptedWatch[word](boom)), "clusterparts: merge: watch 1: boom"},
		{"one ends", cp.Merge(ended, quiet), "clusterparts: merge: watch 0: clusterparts: watch ended without an error"},
		{"nil", cp.Merge(quiet, nil), "clusterparts: merge: watch 1: it is nil"},
		{"clash", cp.Merge(scriptedWatch(nil, put("a", "x"), del("a"), put("a", "x"), synced), cp.Map(scriptedWatch(nil, put("a", "x")), delayValue)), "Put a x 0, Delete a  0, Put a x 0, clusterparts: merge: key \"a\" of watch 0 comes from watch 1 too"},
		{"unknown", cp.Merge(scriptedWatch(nil, cp.Event[word]{Op: 99}, synced, del("never"))), "Synced   0"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := transcript(t, c.w); got != c.want {
				t.Errorf("got  %s\nwant %s", got, c.want)
			}
		})
	}

	var clash *cp.ClashError
	for _, err := range cp.Merge(scriptedWatch(nil, put("a", "x")), scriptedWatch(nil, put("a", "x")))(t.Context()) {
		if err != nil && (!errors.As(err, &clash) || clash.Key != "a" || clash.First == clash.Second) {
			t.Error(err)
		}
	}
}

// delayValue delivers a value after all events that are not delayed.
func delayValue(w word) (word, bool) {
	time.Sleep(time.Millisecond)
	return w, true
}

// Join emits nothing until both inputs are synced. Then it emits each A with its B.
func TestJoinHoldsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := new(watchtest.Store)
		as, bs := watchtest.NewSource(store, makeThing), watchtest.NewSource(store, makeThing)
		c := &callRecorder{}

		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() {
			w := cp.Join(as.Watch, bs.Watch, func(a thing) string {
				if a.n == 0 {
					return "" // refers to no B
				}
				return watchtest.Key(a.n)
			}, func(a thing, b *thing) (string, bool) {
				if b == nil {
					return fmt.Sprint(a.n, "+none"), true
				}
				return fmt.Sprint(a.n, "+", b.n), b.n != 13
			})

			for ev, err := range w(ctx) {
				if err == nil {
					_ = c.add("%v %s %s %d;", ev.Op, ev.Key, ev.Value, ev.Revision)
				}
			}
		})

		for i, step := range []struct {
			do   func()
			want string
		}{
			{func() { as.Set(1, 5); as.Sync(); bs.Set(5, 50) }, ""},
			{bs.Sync, "Put k1 5+50 2; Synced   1;"}, // as has sent nothing of revision 2
			{as.Sync, "Progress   2;"},
			{func() { bs.Set(5, 13) }, "Delete k1  3;"},
			{func() { bs.Set(5, 51) }, "Put k1 5+51 4;"},
			{func() { as.Set(1, 6) }, "Put k1 6+none 5;"},
			{func() { bs.Set(5, 52) }, ""}, // no A refers to it any more
			{func() { bs.Set(6, 60) }, "Put k1 6+60 7;"},
			{bs.Reset, "Put k1 6+60 7;"},
			{func() { bs.Lose(6) }, "Put k1 6+none 8;"},
			{func() { as.Set(2, 0) }, "Put k2 0+none 9;"},
			{func() { as.Delete(1) }, "Delete k1  10;"},
			{bs.Sync, ""},
			{as.Sync, "Progress   10;"},
		} {
			synctest.Wait()
			step.do()
			synctest.Wait()
			if got := c.String(); got != step.want {
				t.Errorf("step %d: %q, want %q", i, got, step.want)
			}
			c.log = nil
		}

		cancel()
		wg.Wait()
	})
}

func TestCollect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got, err := cp.Collect(t.Context(),
			scriptedWatch(nil, put("a", "1"), resetting, put("b", "2"), put("c", "3"), del("c"), synced, put("d", "4")))
		if err != nil || len(got) != 1 || got["b"] != "2" {
			t.Errorf("%v, %v", got, err)
		}

		boom := errors.New("boom")
		if got, err := cp.Collect(t.Context(), scriptedWatch(boom, put("a", "1"))); !errors.Is(err, boom) ||
			got != nil {
			t.Errorf("%v, %v", got, err)
		}

		ended := func(context.Context) iter.Seq2[cp.Event[word], error] {
			return func(func(cp.Event[word], error) bool) {}
		}

		if _, err := cp.Collect(t.Context(), ended); !errors.Is(err, cp.ErrWatchEnded) {
			t.Error(err)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if _, err := cp.Collect(ctx, scriptedWatch(nil, put("a", "1"))); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
	})
}

func TestOfKeepsItsValues(t *testing.T) {
	values := []word{"a", "b"}
	w := cp.Of(word.Key, values...)
	values[0] = "changed"
	got, err := cp.Collect(t.Context(), w)
	if err != nil || len(got) != 2 || got["a"] != "a" {
		t.Errorf("%v, %v", got, err)
	}
}
