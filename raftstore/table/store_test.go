package table

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// oneNode opens a real single-node store on an in-memory disk.
func oneNode(t *testing.T) (*raftstore.Store, context.Context) {
	t.Helper()
	leak.Check(t)

	s, err := raftstore.Open(raftstore.Config{
		Name:             "a",
		Dir:              "data",
		FS:               disk.New(),
		BootstrapExpect:  1,
		HeartbeatTimeout: 50 * time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	t.Cleanup(func() {
		cancel()
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})

	return s, ctx
}

type counter struct{ N int }

func TestUpdate(t *testing.T) {
	s, ctx := oneNode(t)
	counters := New[counter](s, "/counters/")

	add := func(c *counter) error { c.N++; return nil }
	if _, err := counters.Update(ctx, "a", add); !errors.Is(err, raftstore.ErrNotFound) {
		t.Errorf("updating what is not there: %v", err)
	}

	rev := must[raftstore.Revision](t)
	rev(counters.Put(ctx, "a", counter{}, raftstore.IfAbsent()))
	if _, err := counters.Put(ctx, "a", counter{9}, raftstore.IfAbsent()); !errors.Is(err, raftstore.ErrConflict) {
		t.Errorf("created twice: %v", err)
	}

	const workers, each = 4, 25
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			for range each {
				if _, err := counters.Update(ctx, "a", add); err != nil {
					t.Error(err)
				}
			}
		})
	}

	wg.Wait()
	row := must[Row[counter]](t)(counters.Get(ctx, "a"))
	if row.Value.N != workers*each {
		t.Errorf("%d of %d updates are there", row.Value.N, workers*each)
	}

	// A no-op update writes nothing. Nor does a failing function, whose error is returned unchanged.
	rev(counters.Update(ctx, "a", func(*counter) error { return nil }))
	mine := errors.New("mine")
	if _, err := counters.Update(ctx, "a", func(c *counter) error { c.N = 0; return mine }); !errors.Is(err, mine) {
		t.Error(err)
	}
	if again := must[Row[counter]](t)(counters.Get(ctx, "a")); again != row {
		t.Errorf("%+v, was %+v", again, row)
	}

	// A fence that does not hold.
	if _, err := counters.Update(ctx, "a", add, raftstore.If(raftstore.Exists("/lock"))); !errors.Is(err,
		raftstore.ErrConflict) {
		t.Error(err)
	}

	// The update applies only if the row is unchanged, and is not retried.
	tries := 0
	count := func(c *counter) error { tries++; return add(c) }
	for _, o := range []raftstore.WriteOption{
		raftstore.IfRevision(row.Revision - 1),
		raftstore.IfAbsent(),
		raftstore.If(raftstore.Exists("/lock")),
	} {
		if _, err := counters.Update(ctx, "a", count, o); !errors.Is(err, raftstore.ErrConflict) {
			t.Error(err)
		}
	}

	rev(counters.Update(ctx, "a", count, raftstore.IfRevision(row.Revision)))
	if got := must[Row[counter]](t)(counters.Get(ctx, "a")); tries != 4 || got.Value.N != row.Value.N+1 {
		t.Errorf("%d tries, %+v", tries, got)
	}

	// The row keeps its lease.
	lease, err := s.Grant(ctx, time.Minute)
	if err != nil {
		t.Fatal(err)
	}

	rev(counters.Put(ctx, "b", counter{}, raftstore.OnLease(lease.ID())))
	rev(counters.Update(ctx, "b", add))
	if kv, err := s.Get(ctx, "/counters/b"); err != nil || kv.Lease != lease.ID() {
		t.Error(kv, err)
	}

	rev(s.Put(ctx, "/counters/c", []byte("?")))
	if _, err := counters.Update(ctx, "c", add); !errors.As(err, new(*DecodeError)) {
		t.Error(err)
	}
}

// TestCacheOnStore reads what others wrote, by revision, and loses nothing when the store is closed.
func TestCacheOnStore(t *testing.T) {
	s, ctx := oneNode(t)
	pods := New(s, "/pods/", byNode)
	rev := must[raftstore.Revision](t)
	rev(pods.Put(ctx, "a", pod{Node: "n1"}))
	c := must[*Cache[pod]](t)(OpenCache(ctx, pods))
	defer c.Close()

	if row, ok := c.Get("a"); !ok || row.Value.Node != "n1" {
		t.Fatal(row, ok)
	}

	for i := range 200 {
		node := []string{"n1", "n2"}[i%2]
		r := rev(pods.Put(ctx, "a", pod{Node: node}))
		if err := c.WaitRevision(ctx, r); err != nil {
			t.Fatal(err)
		}
		if rows := c.By("node", node); len(rows) != 1 || rows[0].Revision != r {
			t.Fatalf("%d: %+v", i, rows)
		}
	}

	r := rev(s.Put(ctx, "/elsewhere", nil)) // Progress advances the cache past writes outside its table
	if err := c.WaitRevision(ctx, r); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}

	<-c.Done()
	if c.Err() == nil || c.Len() != 1 {
		t.Error(c.Err(), c.Len())
	}
}

// TestCacheRequestsProgress waits for a write to another table: the cache must request progress instead of waiting for
// it.
func TestCacheRequestsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		s := raftstoretest.New(t, 1).Any()
		c := must[*Cache[pod]](t)(OpenCache(ctx, New(s, "/pods/", byNode)))
		defer c.Close()

		for range 20 {
			r := must[raftstore.Revision](t)(s.Put(ctx, "/elsewhere", nil))
			began := time.Now()
			if err := c.WaitRevision(ctx, r); err != nil {
				t.Fatal(err)
			}
			if took := time.Since(began); took > 0 { // in virtual time
				t.Errorf("it took %v", took)
			}
		}
	})
}

// TestReconcileWhileLeading places rows as the leader, with fenced writes, until ctx ends.
func TestReconcileWhileLeading(t *testing.T) {
	s, ctx := oneNode(t)
	pods := New(s, "/pods/", byNode)
	c := must[*Cache[pod]](t)(OpenCache(ctx, pods))
	defer c.Close()

	run, cancel := context.WithCancel(ctx)
	led := make(chan error, 1)
	var fence raftstore.Cond
	go func() {
		led <- s.Lead(run, "placer", nil, func(ctx context.Context, held *raftstore.Held) error {
			fence = held.Fence()
			return Reconcile(ctx, c, func(ctx context.Context, key string) (time.Duration, error) {
				_, err := pods.Update(ctx, key, func(p *pod) error { p.Node = "n1"; return nil },
					raftstore.If(held.Fence()))
				return 0, err
			}, ReconcileConfig{})
		})
	}()

	var last raftstore.Revision
	for _, key := range []string{"a", "b", "c"} {
		last = must[raftstore.Revision](t)(pods.Put(ctx, key, pod{Image: key}))
	}

	for placed := 0; placed < 3; placed = len(c.By("node", "n1")) {
		last++
		if err := c.WaitRevision(ctx, last); err != nil {
			t.Fatal(err)
		}
	}

	cancel()
	if err := <-led; err != nil {
		t.Error(err)
	}
	if _, err := pods.Put(ctx, "a", pod{}, raftstore.If(fence)); !errors.Is(err, raftstore.ErrConflict) {
		t.Errorf("a write with the fence of a leadership that is over: %v", err)
	}
}

// Admit sees every kind of write with the stored value, and its own writes share the transaction.
func TestAdmit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, s := t.Context(), raftstoretest.New(t, 1).Any()
		type row struct{ Wanted, Allotted int }

		rows, errOdd := New[row](s, "/rows/"), errors.New("odd")
		rows.Admit = func(tx *raftstore.Tx, key string, old, v *row) error {
			switch {
			case v == nil:
				tx.Delete("/claims/" + key)
			case v.Wanted%2 == 1:
				tx.Put("/claims/odd", nil)
				return errOdd
			case old == nil:
				tx.Put("/claims/"+key, nil)
				v.Allotted = 7
			default:
				v.Allotted = old.Allotted
			}

			return nil
		}

		expect := func(_ raftstore.Revision, err error) func(error, row, int) {
			return func(wantErr error, want row, claims int) {
				t.Helper()
				got, _ := rows.Get(ctx, "a")
				n, _ := s.Count(ctx, raftstore.Range{Prefix: "/claims/"})
				if !errors.Is(err, wantErr) || got.Value != want || n != claims {
					t.Errorf("%v, %v, %d claims; want %v, %v, %d", err, got.Value, n, wantErr, want, claims)
				}
			}
		}

		expect(rows.Put(ctx, "a", row{Wanted: 2}))(nil, row{2, 7}, 1)
		expect(rows.Put(ctx, "a", row{Wanted: 4, Allotted: 1}))(nil, row{4, 7}, 1)
		expect(rows.Put(ctx, "a", row{Wanted: 5}))(errOdd, row{4, 7}, 1)
		expect(rows.Put(ctx, "a", row{Wanted: 6}, raftstore.IfAbsent()))(raftstore.ErrConflict, row{4, 7}, 1)
		expect(rows.Update(ctx, "a", func(r *row) error { *r = row{Wanted: 8}; return nil }))(nil, row{8, 7}, 1)
		expect(rows.Update(ctx, "a", func(r *row) error { r.Wanted++; return nil }))(errOdd, row{8, 7}, 1)
		expect(rows.Delete(ctx, "a", raftstore.IfRevision(1)))(raftstore.ErrConflict, row{8, 7}, 1)
		expect(rows.Delete(ctx, "a"))(nil, row{}, 0)
	})
}
