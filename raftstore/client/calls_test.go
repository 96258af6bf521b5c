package client_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// calls are those that a store and a client must answer alike.
type calls interface {
	table.Store
	Query(context.Context, raftstore.Query, ...raftstore.ReadOption) (raftstore.Page, error)
	Count(context.Context, raftstore.Range, ...raftstore.ReadOption) (int, error)
	DeleteRange(context.Context, raftstore.Range, ...raftstore.WriteOption) (int, raftstore.Revision, error)
	Txn(context.Context, raftstore.Txn) (raftstore.TxnResult, error)
	Compact(context.Context, raftstore.Revision) error
	Hash(context.Context, raftstore.Revision) (uint64, raftstore.Revision, error)
	History(
		context.Context, raftstore.Range, raftstore.Revision, ...raftstore.WatchOption,
	) iter.Seq2[raftstore.Batch, error]
	GrantLease(context.Context, raftstore.LeaseID, time.Duration) (raftstore.LeaseInfo, error)
	KeepAlive(context.Context, raftstore.LeaseID) (raftstore.LeaseInfo, error)
	Revoke(context.Context, raftstore.LeaseID) error
	Leases(context.Context) ([]raftstore.LeaseID, error)
	LeaseKeys(context.Context, raftstore.LeaseID) ([]string, error)
}

// randomCalls makes arguments, of which some are invalid.
type randomCalls struct {
	*rand.Rand
	now raftstore.Revision
}

func oneOf[T any](r randomCalls, values ...T) T { return values[r.IntN(len(values))] }

func (r randomCalls) sometimes() bool { return r.IntN(5) == 0 }
func (r randomCalls) key() string {
	return oneOf(r, "a", "a", "a/1", "a/2", "b", "b", "c", "d", "\xff", "\x00", "")
}
func (r randomCalls) value() []byte                { return oneOf(r, nil, []byte{}, []byte("x"), []byte("yy")) }
func (r randomCalls) lease() raftstore.LeaseID     { return oneOf[raftstore.LeaseID](r, 1, 2, -3) }
func (r randomCalls) revision() raftstore.Revision { return max(r.now+1, 8) - r.Uint64N(9) }

func (r randomCalls) keys() raftstore.Range {
	keys := oneOf(r, raftstore.Range{}, raftstore.Range{Prefix: r.key()}, raftstore.Range{From: r.key(), To: r.key()})
	if r.sometimes() {
		keys.Limit, keys.Reverse, keys.KeysOnly = r.IntN(4)-1, r.IntN(2) == 0, r.IntN(2) == 0
	}
	return keys
}

func (r randomCalls) query() raftstore.Query {
	q := raftstore.Query{
		Range:     r.keys(),
		By:        raftstore.SortBy(r.IntN(5)),
		Order:     raftstore.Order(r.IntN(3)),
		CountOnly: r.sometimes(),
	}
	*oneOf(r, &q.MinMod, &q.MaxMod, &q.MinCreate, &q.MaxCreate, new(uint64)) = r.revision()
	return q
}

func (r randomCalls) condition() raftstore.Cond {
	c := oneOf(r, raftstore.Cond{Key: r.key()}, raftstore.Cond{Range: new(r.keys())})
	c.Field, c.Is = raftstore.Field(r.IntN(5)), raftstore.Compare(r.IntN(4))
	if c.Field == raftstore.Value {
		c.Bytes = r.value()
	} else {
		c.Number = oneOf(r, 0, 1, r.revision())
	}
	return c
}

func (r randomCalls) txn(depth int) (t raftstore.Txn) {
	for range r.IntN(3) {
		t.If = append(t.If, r.condition())
	}

	for range r.IntN(4) {
		op := oneOf(r,
			raftstore.Op{Kind: raftstore.GetKey, Key: r.key(), At: oneOf(r, 0, r.revision())},
			raftstore.Op{Kind: raftstore.GetKey, Query: new(r.query())},
			raftstore.Op{
				Kind:      raftstore.PutKey,
				Key:       r.key(),
				Value:     r.value(),
				Prev:      r.sometimes(),
				KeepLease: r.sometimes(),
			},
			raftstore.Op{Kind: raftstore.PutKey, Key: r.key(), Keep: true, Lease: r.lease()},
			raftstore.Op{Kind: raftstore.DeleteKey, Range: new(r.keys()), Prev: true})
		if depth < 2 && r.sometimes() {
			op = raftstore.Op{Kind: raftstore.Nested, Txn: new(r.txn(depth + 1))}
		}

		branch := oneOf(r, &t.Then, &t.Else)
		*branch = append(*branch, op)
	}

	return t
}

// nextCall returns a call, whose results end with its error.
func (r randomCalls) nextCall(ctx context.Context) func(calls) []any {
	key, value, keys, lease, rev, q, txn := r.key(), r.value(), r.keys(), r.lease(), r.revision(), r.query(), r.txn(0)
	read := oneOf(r, nil, nil, []raftstore.ReadOption{raftstore.Local()}, []raftstore.ReadOption{
		raftstore.AtRevision(rev),
	})
	write := oneOf(r, nil, nil, nil, []raftstore.WriteOption{
		oneOf(r, raftstore.If(r.condition()), raftstore.IfAbsent(), raftstore.OnLease(lease)),
	})

	all := func(results ...any) []any { return results }
	put := func(s calls) []any { return all(s.Put(ctx, key, value, write...)) }
	return oneOf(r, put, put, put, put,
		func(s calls) []any { return all(s.Get(ctx, key, read...)) },
		func(s calls) []any { return all(s.Query(ctx, q, read...)) },
		func(s calls) []any { return all(s.Count(ctx, keys, read...)) },
		func(s calls) []any { return all(s.Delete(ctx, key, write...)) },
		func(s calls) []any { return all(s.DeleteRange(ctx, keys, write...)) },
		func(s calls) []any { return all(s.Txn(ctx, txn)) },
		func(s calls) []any { return all(s.Txn(ctx, txn)) },
		func(s calls) []any { return all(s.Compact(ctx, rev)) },
		func(s calls) []any { return all(s.Hash(ctx, rev)) },
		func(s calls) []any { return all(s.GrantLease(ctx, lease, time.Hour)) },
		func(s calls) []any { return all(s.KeepAlive(ctx, lease)) },
		func(s calls) []any { return all(s.Revoke(ctx, lease)) },
		func(s calls) []any { return all(s.Leases(ctx)) },
		func(s calls) []any { return all(s.LeaseKeys(ctx, lease)) },
		func(s calls) (results []any) {
			for kv, err := range s.Range(ctx, keys, read...) {
				results = append(results, kv, err)
			}
			return results
		},
		func(s calls) (results []any) {
			for b, err := range s.History(ctx, raftstore.Range{KeysOnly: keys.KeysOnly}, min(rev, r.now),
				raftstore.Prev()) {
				if len(b.Changes) > 0 || err != nil {
					results = append(results, b, err)
				}
				if b.Revision >= r.now {
					break
				}
			}

			return results
		},
		func(s calls) (results []any) {
			rev, err := s.Update(ctx, func(tx *raftstore.Tx) error {
				tx.Put(key, value, write...)
				for kv := range tx.Range(keys) {
					results = append(results, kv)
				}
				results = append(append(results, tx.Revision()), all(tx.Get("a"))...)
				return nil
			})
			return append(results, rev, err)
		})
}

// describeError has all that a caller can find out about an error.
func describeError(err error) string {
	text := err.Error()
	for _, kind := range []error{
		raftstore.ErrNotFound, raftstore.ErrConflict, raftstore.ErrNoLease, raftstore.ErrLeaseTaken,
		raftstore.ErrFuture,
	} {
		text += fmt.Sprint(" ", errors.Is(err, kind))
	}

	notFound, _ := errors.AsType[*raftstore.NotFoundError](err)
	conflict, _ := errors.AsType[*raftstore.ConflictError](err)
	compacted, _ := errors.AsType[*raftstore.CompactedError](err)
	field, _ := errors.AsType[*clusterparts.FieldError](err)
	return fmt.Sprint(text, notFound, conflict, compacted, field)
}

func TestClientAnswersAsTheStoreDoes(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 10) {
		inLab(t, 1, func(l *lab) {
			c, direct := l.connectTo("n0"), raftstoretest.New(l.T, 1).Any()
			must(c.Put(l.ctx, "a", nil))
			must(direct.Put(l.ctx, "a", nil))

			rng := rand.New(rand.NewPCG(seed, 0))
			for step := range scale.ForRace(3000, 600) {
				call := randomCalls{rng, direct.Revision()}.nextCall(l.ctx)
				results := [2][]any{call(c), call(direct)}
				for _, side := range results {
					for i, result := range side {
						if err, ok := result.(error); ok {
							side[i] = describeError(err)
						}
					}
				}

				if !reflect.DeepEqual(results[0], results[1]) {
					l.Fatalf("step %d:\nclient %#v\nstore  %#v", step, results[0], results[1])
				}
			}
		})
	}
}

func TestRepliesLargerThanTheWindow(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c, value := l.connectTo("n0"), bytes.Repeat([]byte("0123456789"), 60_000)
		for i := range 3 {
			must(c.Put(l.ctx, fmt.Sprint(i), value))
		}

		page := must(c.Query(l.ctx, raftstore.Query{}))
		if len(page.KVs) != 3 || !bytes.Equal(page.KVs[2].Value, value) {
			l.Errorf("got %d keys", len(page.KVs))
		}

		var backup bytes.Buffer
		if info := must(c.Backup(l.ctx, &backup)); info.Keys != 3 ||
			must(raftstore.VerifyBackup(&backup)).Revision != info.Revision {
			l.Errorf("backup: %+v", info)
		}

		for _, size := range []int{1 << 20, 5 << 20} { // refused by the node, and by the client
			l.expectError("put", errorOf(c.Put(l.ctx, "k", make([]byte, size))), raftstore.ErrTooLarge)
		}

		if moves := c.Stats().Moves; moves != 0 {
			l.Errorf("the connection was replaced %d times", moves)
		}
	})
}

func TestReplyThatIsNotReadIsNotBuilt(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		must(l.Any().Put(l.ctx, "k", make([]byte, 500_000)))
		c := l.connectTo("n0")
		l.Cut("n0", "app")
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		c.Txn(l.within(time.Second), raftstore.Txn{
			Then: slices.Repeat([]raftstore.Op{{Kind: raftstore.GetKey, Key: "k"}}, 1000),
		})
		runtime.ReadMemStats(&after)
		if after.TotalAlloc-before.TotalAlloc > 20<<20 {
			l.Errorf("%d MiB were allocated", (after.TotalAlloc-before.TotalAlloc)>>20)
		}
	})
}

func TestUpdateTriesAgainAfterAConflictOrCompaction(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c, tries := l.connectTo("n0"), 0
		must(c.Update(l.ctx, func(tx *raftstore.Tx) error {
			first, _ := tx.Get("k")
			tries++
			if tries < 3 {
				if rev := must(l.Any().Put(l.ctx, "k", []byte("theirs"))); tries == 2 {
					l.check(l.Any().Compact(l.ctx, rev))
				}
			}

			tx.Get("other") // its error is ignored
			tx.Put("copy", first.Value)
			return nil
		}))

		if got := must(c.Get(l.ctx, "copy")); tries != 3 || string(got.Value) != "theirs" {
			l.Errorf("%q after %d tries", got.Value, tries)
		}
	})
}

func TestUpdateNeverCommitsOnAFailedRead(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.openClient(client.Config{}, "n0")
		ctx, cancel := context.WithCancel(l.ctx)
		_, err := c.Update(ctx, func(tx *raftstore.Tx) error {
			cancel()
			for range tx.Range(raftstore.Range{}) {
			}
			return nil
		})
		l.expectError("Update", err, context.Canceled)
	})
}

func TestTableAndCacheOnAClient(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		server := l.followerName()
		scores := table.NewOn[int](l.connectTo(server), "/scores/")
		must(scores.Put(l.ctx, "ann", 1))
		cache := must(table.OpenCache(l.ctx, scores))
		defer cache.Close()

		l.Kill(server)
		time.Sleep(time.Second)
		must(scores.Update(l.ctx, "ann", func(n *int) error { *n++; return nil }))
		unrelated, began := must(l.Leader().Put(l.ctx, "other", nil)), time.Now()
		l.check(cache.WaitRevision(l.ctx, unrelated))
		if row, _ := cache.Get("ann"); row.Value != 2 || time.Since(began) > 200*time.Millisecond {
			l.Errorf("%+v after %v", row, time.Since(began))
		}
	})
}

func TestMembersAreManagedThroughAnyNode(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		server := l.followerName()
		c := l.connectTo(server)
		l.check(c.TransferLeadership(l.ctx, server))
		l.Until("it leads", func() bool { return must(c.ServerStats(l.ctx)).Leading })
		l.check(c.Forget(l.ctx, server))
		l.Until("it has gone", func() bool { return len(must(c.Peers(l.ctx))) == 2 })
		if err := c.Forget(l.ctx, "a b"); !errors.As(err, new(*clusterparts.FieldError)) {
			l.Errorf("an invalid name: %v", err)
		}
	})
}

func TestOpenNamesEachBadField(t *testing.T) {
	_, err := client.Open(client.Config{
		Servers: []string{"a:1", "http://a:1"},
		Cluster: strings.Repeat("c", 64),
		Timeout: 2,
		TLS:     &tls.Config{},
	})

	for _, path := range []string{
		"Servers[1]", "Cluster", "Timeout", "TLS: has no RootCAs", "TLS: has no certificate",
	} {
		if !errors.As(err, new(*clusterparts.FieldError)) || !strings.Contains(err.Error(), "client.Config: "+path) {
			t.Errorf("%s is not named in %v", path, err)
		}
	}

	if _, err := client.Open(client.Config{}); err == nil {
		t.Error("it opens without servers")
	}
}

func TestCloseEndsAllCalls(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		held := must(c.Lock(l.ctx, "l"))
		waiting := []func() error{
			func() error { return errorOf(c.Lock(l.ctx, "l")) },
			func() error { return c.WaitRevision(l.ctx, 1000) },
			func() (err error) {
				for _, err = range c.Watch(l.ctx, raftstore.Range{}) {
				}
				return err
			},
		}

		errs := make(chan error)
		for _, wait := range waiting {
			go func() { errs <- wait() }()
		}

		time.Sleep(time.Second)
		c.Close()
		for range waiting {
			l.expectError("a call that waited", <-errs, clusterparts.ErrClosed)
		}

		l.expectError("the lock", held.Err(), clusterparts.ErrClosed)
		l.expectError("a later call", errorOf(c.Put(l.ctx, "k", nil)), clusterparts.ErrClosed)
		l.Until("the node has let go", func() bool { s := l.Any().Stats(); return s.Clients == 0 && s.Watchers == 0 })
	})
}

func TestWaiterThatGivesUpAndClosesLeavesTheQueue(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		must(l.Any().Lock(l.ctx, "l"))
		l.expectError("Lock", errorOf(c.Lock(l.within(time.Second), "l")), context.DeadlineExceeded)
		c.Close()
		if must(l.Any().Count(l.ctx, raftstore.Range{Prefix: "l/"})) != 1 {
			l.Error("its key is still there")
		}
	})
}
