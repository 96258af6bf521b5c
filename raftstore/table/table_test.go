package table

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestMain(m *testing.M) { leak.Main(m) }

type pod struct {
	Image string `json:"image"`
	Node  string `json:"node,omitempty"`
	Tags  []string
}

var byNode = Index[pod]{Name: "node", Keys: func(p pod) []string {
	if p.Node == "" {
		return nil
	}
	return []string{p.Node}
}}

var byTag = Index[pod]{Name: "tag", Keys: func(p pod) []string { return p.Tags }}

func must[T any](t testing.TB) func(v T, err error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func TestTable(t *testing.T) {
	f := newFake()
	ctx := t.Context()
	var logged bytes.Buffer
	pods := NewOn(f, "/pods/", byNode)
	pods.Logger = slog.New(slog.NewTextHandler(&logged, nil))
	rev := must[raftstore.Revision](t)

	if _, err := pods.Get(ctx, "a"); !errors.Is(err, raftstore.ErrNotFound) {
		t.Error(err)
	}

	r := rev(pods.Put(ctx, "ns/a", pod{Image: "x"}))
	got, err := pods.Get(ctx, "ns/a")
	if want := (Row[pod]{Key: "ns/a", Value: pod{Image: "x"}, Revision: r}); err != nil ||
		!reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}

	if string(f.kvs["/pods/ns/a"].Value) != `{"image":"x","Tags":null}` {
		t.Errorf("stored %s", f.kvs["/pods/ns/a"].Value)
	}

	rev(pods.Put(ctx, "b", pod{Image: "y"}))
	rev(f.Put(ctx, "/pods/bad", []byte("{")))
	rev(f.Put(ctx, "/other", []byte("{}")))

	var keys []string
	for row, err := range pods.All(ctx) {
		if err != nil {
			t.Fatal(err)
		}
		keys = append(keys, row.Key)
	}

	if !slices.Equal(keys, []string{"b", "ns/a"}) {
		t.Errorf("All: %v", keys)
	}

	for range pods.All(ctx) {
		break
	}

	de := (*DecodeError)(nil)
	if _, err := pods.Get(ctx, "bad"); !errors.As(err, &de) || de.Key != "/pods/bad" || de.Revision != 4 ||
		de.Err == nil {
		t.Errorf("a value that does not decode: %v", err)
	}
	if s := pods.Stats(); s != (Stats{Undecodable: 1, Refused: 1}) || strings.Count(logged.String(), "\n") != 1 {
		t.Errorf("%+v, logged %s", s, &logged)
	}

	rev(pods.Put(ctx, "bad", pod{}))
	if _, err := pods.Get(ctx, "bad"); err != nil {
		t.Error(err)
	}
	if s := pods.Stats(); s != (Stats{Undecodable: 0, Refused: 1}) {
		t.Errorf("%+v", s)
	}

	rev(pods.Delete(ctx, "bad"))
	rev(pods.Delete(ctx, "bad"))
	f.fail(raftstore.ErrNoLeader)

	for _, e := range pods.All(ctx) {
		err = e
	}

	if !errors.Is(err, raftstore.ErrNoLeader) {
		t.Error(err)
	}
}

func TestRefuses(t *testing.T) {
	ctx := t.Context()
	fe := (*clusterparts.FieldError)(nil)

	bad := NewOn(newFake(), "pods", Index[pod]{}, byNode, byNode)
	if _, err := bad.Get(ctx, "a"); !errors.As(err, &fe) {
		t.Error(err)
	}

	for _, want := range []string{"prefix", "indexes[0].Name", "indexes[0].Keys", "indexes[2].Name"} {
		if _, err := bad.Put(ctx, "a", pod{}); !strings.Contains(err.Error(), want) {
			t.Errorf("%v does not name %s", err, want)
		}
	}

	if _, err := OpenCache(ctx, bad); !errors.As(err, &fe) {
		t.Error(err)
	}

	for _, err := range bad.Watch(ctx) {
		if !errors.As(err, &fe) {
			t.Error(err)
		}
	}

	for _, err := range bad.All(ctx) {
		if !errors.As(err, &fe) {
			t.Error(err)
		}
	}

	good := NewOn[func()](newFake(), "/x/")
	if _, err := good.Delete(ctx, ""); !errors.As(err, &fe) {
		t.Error(err)
	}
	if _, err := good.Put(ctx, "a", func() {}); err == nil {
		t.Error("a function was encoded")
	}
}

func TestCodec(t *testing.T) {
	f := newFake()
	n := NewOn[int](f, "/n/")
	n.Codec = Codec[int]{
		Encode: func(i int) ([]byte, error) { return strconv.AppendInt(nil, int64(i), 10), nil },
		Decode: func(b []byte, i *int) (err error) { *i, err = strconv.Atoi(string(b)); return err },
	}
	must[raftstore.Revision](t)(n.Put(t.Context(), "a", 17))

	row, err := n.Get(t.Context(), "a")
	if err != nil || row.Value != 17 || string(f.kvs["/n/a"].Value) != "17" {
		t.Error(row, err)
	}
}

// follower is the state of a consumer that follows the watch contract.
type follower[T any] struct {
	have   map[string]T
	synced int
	resets int
	rev    uint64
	fresh  map[string]bool
}

func (w *follower[T]) take(ev clusterparts.Event[T]) {
	switch ev.Op {
	case clusterparts.Put:
		w.have[ev.Key] = ev.Value
		w.fresh[ev.Key] = true
	case clusterparts.Delete:
		delete(w.have, ev.Key)
		delete(w.fresh, ev.Key)
	case clusterparts.Reset:
		w.resets++
		w.fresh = map[string]bool{}
	case clusterparts.Synced:
		w.synced++
		for k := range w.have {
			if !w.fresh[k] {
				delete(w.have, k)
			}
		}
		w.rev = ev.Revision
	case clusterparts.Progress:
		w.rev = ev.Revision
	}
}

func newFollower[T any]() *follower[T] {
	return &follower[T]{have: map[string]T{}, fresh: map[string]bool{}}
}

// TestWatchKeepsTheLastGoodValue makes a value undecodable, also across a Reset.
func TestWatchKeepsTheLastGoodValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		pods := NewOn[pod](f, "/pods/")
		rev := must[raftstore.Revision](t)
		rev(pods.Put(ctx, "a", pod{Image: "1"}))
		rev(f.Put(ctx, "/pods/never", []byte("no")))

		w := newFollower[pod]()
		done := make(chan error)
		go func() {
			for ev, err := range pods.Watch(ctx) {
				if err != nil {
					done <- err
					return
				}
				if strings.HasPrefix(ev.Key, "/") {
					t.Errorf("key %q", ev.Key)
				}
				w.take(ev)
			}
		}()

		is := func(want map[string]string) {
			t.Helper()
			synctest.Wait()
			got := map[string]string{}
			for k, v := range w.have {
				got[k] = v.Image
			}
			if !reflect.DeepEqual(got, want) {
				t.Errorf("watched %v, want %v", got, want)
			}
		}

		is(map[string]string{"a": "1"})
		rev(f.Put(ctx, "/pods/a", []byte("no")))
		rev(pods.Put(ctx, "b", pod{Image: "2"}))
		is(map[string]string{"a": "1", "b": "2"})
		f.reset(func() { delete(f.kvs, "/pods/b") })
		is(map[string]string{"a": "1"})
		if w.resets != 1 || w.synced != 2 {
			t.Errorf("%+v", w)
		}

		rev(f.Delete(ctx, "/pods/never"))
		rev(f.Delete(ctx, "/pods/a"))
		is(map[string]string{})
		if s := pods.Stats(); s.Undecodable != 0 || s.Refused != 2 || w.rev != f.rev {
			t.Errorf("%+v, at %d of %d", s, w.rev, f.rev)
		}

		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
}

func TestCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		ctx := t.Context()
		pods := NewOn(f, "/pods/", byNode, byTag)
		rev := must[raftstore.Revision](t)
		rev(pods.Put(ctx, "b", pod{Node: "n1", Tags: []string{"x", "y", "x"}}))
		rev(pods.Put(ctx, "a", pod{Node: "n1", Tags: []string{"y"}}))
		c := must[*Cache[pod]](t)(OpenCache(ctx, pods))
		defer c.Close()

		by := func(index, value string, want ...string) {
			t.Helper()
			var got []string
			for _, r := range c.By(index, value) {
				got = append(got, r.Key)
			}
			if !slices.Equal(got, want) {
				t.Errorf("By(%s, %s) is %v, want %v", index, value, got, want)
			}
		}

		by("node", "n1", "a", "b")
		by("tag", "x", "b")
		by("tag", "y", "a", "b")
		by("none", "x")
		if c.Len() != 2 || len(c.All()) != 2 || c.Revision() != 3 {
			t.Error(c.Len(), c.All(), c.Revision())
		}

		r := rev(pods.Put(ctx, "b", pod{Node: "n2"}))
		if err := c.WaitRevision(ctx, r); err != nil {
			t.Fatal(err)
		}

		by("node", "n1", "a")
		by("node", "n2", "b")
		by("tag", "x")
		if row, ok := c.Get("b"); !ok || row.Revision != r || row.Value.Node != "n2" {
			t.Error(row, ok)
		}

		r = rev(pods.Delete(ctx, "b"))
		if err := c.WaitRevision(ctx, r); err != nil {
			t.Fatal(err)
		}

		by("node", "n2")
		r = rev(f.Put(ctx, "/elsewhere", nil))
		if err := c.WaitRevision(ctx, r); err != nil {
			t.Fatal(err)
		}

		short, cancel := context.WithCancel(ctx)
		cancel()
		if err := c.WaitRevision(short, 1000); !errors.Is(err, context.Canceled) {
			t.Error(err)
		}

		// A reset with the same revision but a different value, as after restoring a backup.
		f.reset(func() {
			kv := f.kvs["/pods/a"]
			kv.Value = []byte(`{"node":"n9"}`)
			f.kvs["/pods/a"] = kv
		})

		synctest.Wait()
		by("node", "n9", "a")
		by("node", "n1")

		if c.Err() != nil {
			t.Error(c.Err())
		}

		f.fail(raftstore.ErrStorage)
		<-c.Done()
		if !errors.Is(c.Err(), raftstore.ErrStorage) {
			t.Error(c.Err())
		}

		if _, ok := c.Get("a"); !ok {
			t.Error("what the cache had is gone with the store")
		}

		for _, err := range c.Watch(ctx) {
			if err != nil && !errors.Is(err, raftstore.ErrStorage) {
				t.Error(err)
			}
		}

		if err := c.WaitRevision(ctx, 1000); !errors.Is(err, raftstore.ErrStorage) {
			t.Error(err)
		}
	})
}

func TestCacheOpenAndClose(t *testing.T) {
	f := newFake()
	pods := NewOn[pod](f, "/pods/")

	c := must[*Cache[pod]](t)(OpenCache(t.Context(), pods))
	for range 2 {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}

	if !errors.Is(c.Err(), clusterparts.ErrClosed) {
		t.Error(c.Err())
	}

	var last error
	for _, err := range c.Watch(t.Context()) {
		last = err
	}

	if !errors.Is(last, clusterparts.ErrClosed) {
		t.Error(last)
	}

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := OpenCache(ended, pods); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}

	f.fail(raftstore.ErrRemoved)
	if _, err := OpenCache(t.Context(), pods); err != nil && !errors.Is(err, raftstore.ErrRemoved) {
		t.Error(err)
	}
}

// TestCacheAgainstModel changes a table at random, with values that do not decode and resets, and compares the
// cache, its indexes and a watch of it with what they should hold.
func TestCacheAgainstModel(t *testing.T) {
	for seed := range scale.Seeds(t, 200) { // a unit costs a few ms
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewSource(int64(seed)))
			f := newFake()
			ctx, cancel := context.WithCancel(t.Context())
			pods := NewOn(f, "/pods/", byNode, byTag)
			want := map[string]pod{}

			c := must[*Cache[pod]](t)(OpenCache(ctx, pods))
			w := newFollower[pod]()
			go func() {
				for ev, err := range c.Watch(ctx) {
					if err == nil {
						w.take(ev)
					}
				}
			}()

			for range 60 {
				key := fmt.Sprint("k", rng.Intn(6))
				switch rng.Intn(6) {
				case 0:
					f.Delete(ctx, "/pods/"+key)
					delete(want, key)
				case 1:
					f.Put(ctx, "/pods/"+key, []byte("broken"))
				case 2:
					gone := fmt.Sprint("k", rng.Intn(6))
					f.reset(func() { delete(f.kvs, "/pods/"+gone); f.rev += 3 })
					delete(want, gone)
				default:
					p := pod{
						Image: fmt.Sprint(rng.Int()),
						Node:  fmt.Sprint(rng.Intn(3)),
						Tags:  []string{fmt.Sprint(rng.Intn(3)), fmt.Sprint(rng.Intn(3))},
					}
					pods.Put(ctx, key, p)
					want[key] = p
				}

				synctest.Wait() // skip no value, so that the last good one is predictable
				have := map[string]pod{}
				for _, row := range c.All() {
					have[row.Key] = row.Value
				}

				if !reflect.DeepEqual(have, want) || !reflect.DeepEqual(w.have, want) {
					t.Fatalf("seed %d: cache %v, watch %v, want %v", seed, have, w.have, want)
				}

				for _, v := range []string{"0", "1", "2"} {
					for _, ix := range []Index[pod]{byNode, byTag} {
						var got, wanted []string
						for _, row := range c.By(ix.Name, v) {
							got = append(got, row.Key)
						}

						for k, p := range want {
							if slices.Contains(ix.Keys(p), v) {
								wanted = append(wanted, k)
							}
						}

						slices.Sort(wanted)
						if !slices.Equal(got, wanted) {
							t.Fatalf("seed %d: By(%s, %s) is %v, want %v", seed, ix.Name, v, got, wanted)
						}
					}
				}

				if c.Revision() != f.rev {
					t.Fatalf("seed %d: at revision %d of %d", seed, c.Revision(), f.rev)
				}
			}

			c.Close()
			cancel()
			synctest.Wait()
		})
	}
}
