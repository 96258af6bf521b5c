package proxy

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// newServiceSource is a set that a test feeds and a proxy follows.
func newServiceSource() *watch.Set[clusterparts.Service] { return &watch.Set[clusterparts.Service]{} }

func TestFollow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := openFake(t, Config{})
		err := p.Apply(t.Context(), []clusterparts.Service{
			namedService("a", "10.96.0.1"),
			namedService("old", "10.96.0.2"),
		})
		if err != nil {
			t.Fatal(err)
		}

		src := newServiceSource()
		src.Put("default/a", namedService("a", "10.96.0.1"), 1)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		var ended error
		wg.Go(func() { ended = p.Follow(ctx, src.Watch) })
		synctest.Wait()
		wantNames(t, f, "a", "old") // not synced: nothing is removed
		src.Put("default/b", namedService("b", "10.96.0.3"), 2)
		synctest.Wait()
		wantNames(t, f, "a", "old") // or added: the snapshot is atomic
		src.Sync(2)
		if err := p.WaitRevision(t.Context(), 2); err != nil {
			t.Fatal(err)
		}

		wantNames(t, f, "a", "b") // the snapshot is complete
		if err := p.Follow(t.Context(), src.Watch); !errors.Is(err, ErrFollowing) {
			t.Errorf("a second Follow: %v", err)
		}

		if f.syncs != 2 {
			t.Errorf("%d syncs, want 2", f.syncs)
		}

		bad := namedService("b", "0.0.0.0")
		src.Put("default/b", bad, 3)
		src.Put("default/c", namedService("c", "10.96.0.4"), 4)
		src.Delete("default/a", 5)
		src.Sync(5)
		if err := p.WaitRevision(t.Context(), 5); err != nil {
			t.Fatal(err)
		}

		wantNames(t, f, "b", "c")
		if s := p.Stats(); s.Revision != 5 || s.Refused != 1 {
			t.Errorf("stats %+v", s)
		}

		cancel()
		wg.Wait()
		if ended != nil {
			t.Errorf("Follow whose ctx ended: %v", ended)
		}
	})
}

// Follow returns a data plane error, and calling it again recovers. Closing the Proxy makes it return ErrClosed.
func TestFollowEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := openFake(t, Config{})
		src := newServiceSource()
		src.Put("default/a", namedService("a", "10.96.0.1"), 1)
		src.Sync(1)
		fault := errors.New("no")
		f.fail = fault
		if err := p.Follow(t.Context(), src.Watch); !errors.Is(err, fault) {
			t.Errorf("Follow: %v", err)
		}

		wantNames(t, f)
		var wg sync.WaitGroup
		wg.Go(func() {
			if err := p.Follow(t.Context(), src.Watch); !errors.Is(err, clusterparts.ErrClosed) {
				t.Errorf("Follow of a closed Proxy: %v", err)
			}
		})

		wg.Go(func() {
			if err := p.WaitRevision(t.Context(), 9); !errors.Is(err, clusterparts.ErrClosed) {
				t.Errorf("WaitRevision of a closed Proxy: %v", err)
			}
		})

		synctest.Wait()
		wantNames(t, f, "a")
		p.Close()
		wg.Wait()

		// A watch that fails.
		p, _ = openFake(t, Config{})
		err := p.Follow(t.Context(), func(context.Context) iter.Seq2[clusterparts.Event[clusterparts.Service], error] {
			return func(yield func(clusterparts.Event[clusterparts.Service], error) bool) {
				yield(clusterparts.Event[clusterparts.Service]{}, fault)
			}
		})

		if !errors.Is(err, fault) {
			t.Errorf("Follow of a watch that fails: %v", err)
		}
	})
}

// After Close every call returns ErrClosed, even while Follow is still waiting for its watch to end.
func TestClosedWhileFollowing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := openFake(t, Config{})
		end := make(chan struct{})
		watch := func(ctx context.Context) iter.Seq2[clusterparts.Event[clusterparts.Service], error] {
			return func(func(clusterparts.Event[clusterparts.Service], error) bool) {
				<-ctx.Done()
				<-end
			}
		}

		var wg sync.WaitGroup
		wg.Go(func() { p.Follow(t.Context(), watch) })
		synctest.Wait()
		p.Close()

		for what, err := range map[string]error{
			"Set": p.Set(t.Context(), namedService("a", "10.96.0.1")), "Delete": p.Delete(t.Context(), "default/a"),
			"Apply": p.Apply(t.Context(), nil), "Follow": p.Follow(t.Context(), watch),
		} {
			if !errors.Is(err, clusterparts.ErrClosed) {
				t.Errorf("%s after Close: %v", what, err)
			}
		}

		close(end)
		wg.Wait()
	})
}

// A second Follow removes the services that were deleted in between.
func TestFollowAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := openFake(t, Config{})
		for i, all := range [][]string{{"a", "b"}, {"b", "c"}, {}} {
			src := newServiceSource()
			for j, n := range all {
				src.Put("default/"+n, namedService(n, fmt.Sprintf("10.96.%d.%d", j, n[0])), 0)
			}

			src.Sync(0)
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			wg.Go(func() {
				if err := p.Follow(ctx, src.Watch); err != nil {
					t.Error(err)
				}
			})

			synctest.Wait()
			if got := f.names(); !slices.Equal(got, all) {
				t.Errorf("%d: the plane has %v, want %v", i, got, all)
			}

			cancel()
			wg.Wait()
		}
	})
}

// If Follow ends before Synced, its partial snapshot is applied with the next change. Here it moves an address to
// another service.
func TestSetAfterHalfSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, f := openFake(t, Config{})
		defer p.Close()

		if err := p.Apply(t.Context(), []clusterparts.Service{namedService("a", "10.96.0.1")}); err != nil {
			t.Fatal(err)
		}

		src := newServiceSource()
		src.Put("default/a", namedService("a", "10.96.0.2"), 1)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { p.Follow(ctx, src.Watch) })
		synctest.Wait()
		cancel()
		wg.Wait()
		if err := p.Set(t.Context(), namedService("b", "10.96.0.1")); err != nil {
			t.Fatal(err)
		}

		wantNames(t, f, "a", "b")
		wantApplied(t, p, f)
	})
}
