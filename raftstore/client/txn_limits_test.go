package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

type transactor interface {
	Txn(ctx context.Context, t raftstore.Txn) (raftstore.TxnResult, error)
}

// eachCaller returns the ways to run a transaction.
func (l *lab) eachCaller() map[string]transactor {
	return map[string]transactor{
		"store":  l.Follower(),
		"client": l.connectTo(l.followerName()),
		"guest":  l.openGuest(raftstore.Guest{Name: "g", Check: allowAll}),
	}
}

func (l *lab) putManyKeys(n int) {
	for from := 0; from < n; from += 1000 {
		var puts raftstore.Txn
		for i := range 1000 {
			puts.Then = append(puts.Then, raftstore.Op{Kind: raftstore.PutKey, Key: fmt.Sprint("k/", from+i)})
		}
		must(l.Leader().Txn(l.ctx, puts))
	}
}

func repeatOp(n int, op raftstore.Op, more ...raftstore.Op) raftstore.Txn {
	return raftstore.Txn{Then: append(slices.Repeat([]raftstore.Op{op}, n), more...)}
}

var readManyKeys = raftstore.Op{Kind: raftstore.GetKey, Range: &raftstore.Range{Prefix: "k/"}}

func TestResultAboveTheLimitTellsWhetherAnythingWasWritten(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		must(l.Leader().Put(l.ctx, "big", make([]byte, 512<<10)))
		read := raftstore.Op{Kind: raftstore.GetKey, Key: "big"}

		for name, c := range l.eachCaller() {
			began := time.Now()
			_, err := c.Txn(l.ctx, repeatOp(300, read))
			l.expectError(name+" reads", err, raftstore.ErrResultTooLarge, raftstore.ErrTooLarge)
			if errors.Is(err, raftstore.ErrUnknownOutcome) {
				l.Errorf("%s has written nothing: %v", name, err)
			}

			nested := raftstore.Op{Kind: raftstore.Nested, Txn: new(repeatOp(100, read))}
			_, err = c.Txn(l.ctx, repeatOp(3, nested, raftstore.Op{Kind: raftstore.AddKey, Key: name, Delta: 1}))
			l.expectError(name+" writes", err, raftstore.ErrResultTooLarge, raftstore.ErrUnknownOutcome)
			if errors.Is(err, raftstore.ErrTooLarge) || time.Since(began) > time.Second {
				l.Errorf("%s has written, after %v: %v", name, time.Since(began), err)
			}
			if got := must(l.Leader().Get(l.ctx, name)).Value; string(got) != "1" {
				l.Errorf("the counter of %s is %s", name, got)
			}

			keyOnly := raftstore.Op{
				Kind: raftstore.GetKey, Range: &raftstore.Range{From: "big", To: "big\x00", KeysOnly: true},
			}
			must(c.Txn(l.ctx, repeatOp(300, keyOnly)))
		}
	})
}

func TestTooManyKeysInRangesHaveNoEffect(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		l.putManyKeys(3000)
		put := raftstore.Op{Kind: raftstore.PutKey, Key: "written"}
		exists := raftstore.Cond{Range: readManyKeys.Range, Field: raftstore.Version, Is: raftstore.Greater}

		for name, c := range l.eachCaller() {
			for _, txn := range []raftstore.Txn{
				repeatOp(4000, readManyKeys, put),
				{If: slices.Repeat([]raftstore.Cond{exists}, 4000), Then: []raftstore.Op{put}},
			} {
				l.expectError(name, errorOf(c.Txn(l.ctx, txn)), raftstore.ErrTooLarge)
			}

			if got := must(c.Txn(l.ctx, repeatOp(2, readManyKeys))).Results[1].KVs; len(got) != 3000 {
				l.Errorf("%s has read %d keys", name, len(got))
			}
		}

		l.expectError("the put", errorOf(l.Leader().Get(l.ctx, "written")), raftstore.ErrNotFound)
	})
}

// Calls that arrive together would share an entry, and the replica would have all their results at once.
func TestLargeResultsWaitForEachOther(t *testing.T) {
	scale.Gate(t)

	inLab(t, 3, func(l *lab) {
		l.putManyKeys(20_000)
		leader := l.leaderName()
		s, c := l.Node(leader), l.connectTo(leader)
		for _, name := range l.othersThan(leader) {
			l.Delay(leader, name, 50*time.Millisecond)
		}

		for name, caller := range map[string]transactor{"store": s, "client": c} {
			// Each covers 3 million keys, and is applied with a result that is too large.
			txn := repeatOp(150, readManyKeys, raftstore.Op{Kind: raftstore.PutKey, Key: name})
			before := s.Stats().Entries

			var calls sync.WaitGroup
			for range 6 {
				calls.Go(func() { l.expectError(name, errorOf(caller.Txn(l.ctx, txn)), raftstore.ErrResultTooLarge) })
			}
			calls.Wait()

			if entries := s.Stats().Entries - before; entries < 6 {
				l.Errorf("%s: six large results came from %d entries", name, entries)
			}
		}
	})
}

// A replica frees memory between groups, and each Touch writes the whole value again. A small device has few in flight.
func TestTouchesOfALargeValueShareNoEntry(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		s := l.Leader()
		must(s.Put(l.ctx, "big", make([]byte, 300<<10)))
		for _, name := range l.othersThan(l.leaderName()) {
			l.Delay(l.leaderName(), name, time.Millisecond)
		}
		before := s.Stats().Entries

		var calls sync.WaitGroup
		for range 40 {
			calls.Go(func() { must(s.Touch(l.ctx, "big", raftstore.NoTTL())) })
		}
		calls.Wait()

		// Two of the values fill the window.
		if entries := s.Stats().Entries - before; entries < 20 {
			l.Errorf("40 touches took %d entries", entries)
		}
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.SnapshotBytes = 4 << 20 }))
}

func TestCopyThatIsTooLargeDoesNotHideTheWrite(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		first := l.followerName()
		l.check(l.Node(first).RaiseTxnLimit(4 << 20)) // the others reject the copy
		c := l.connectTo(first)
		l.Delay("app", first, 50*time.Millisecond)

		failed := make(chan error, 1)
		before := l.Leader().Revision()
		go func() { failed <- errorOf(c.Put(l.ctx, "k", make([]byte, 2<<20))) }()
		l.check(l.Leader().WaitRevision(l.ctx, before+1))
		l.Partition([]string{first})
		l.Cut("app", first)

		if err := <-failed; !errors.Is(err, raftstore.ErrUnknownOutcome) || errors.Is(err, raftstore.ErrTooLarge) {
			l.Errorf("the write was applied: %v", err)
		}
	})
}

// The clients cannot acknowledge anything for a while, so the replica has all their batches at once.
func TestWatchersOfALargeRevisionHoldNoCopyOfIt(t *testing.T) {
	scale.Gate(t)

	inLab(t, 1, func(l *lab) {
		const keys, watchers = 200, 10
		s, value := l.Any(), make([]byte, 50<<10)
		for i := range keys {
			must(s.Put(l.ctx, fmt.Sprint("k/", i), value))
		}

		var watching sync.WaitGroup
		from := s.Revision() + 1
		for range watchers {
			c := l.connectTo("n0")
			watching.Go(func() {
				for batch, err := range c.History(l.ctx, *readManyKeys.Range, from, raftstore.Prev()) {
					if err == nil && len(batch.Changes) == 0 {
						continue
					}
					if err != nil || len(batch.Changes) != keys || len(batch.Changes[keys-1].Prev.Value) != len(value) {
						l.Errorf("%d changes, %v", len(batch.Changes), err)
					}
					return
				}
			})
		}
		time.Sleep(time.Second)

		heap := func() int64 { return int64(leak.HeapBytes()) }

		l.Delay("app", "n0", 20*time.Millisecond)
		before := heap()
		_, _, err := s.DeleteRange(l.ctx, *readManyKeys.Range)
		l.check(err)
		time.Sleep(10 * time.Millisecond)
		if held := heap() - before; held > int64(watchers*keys*len(value)/4) {
			l.Errorf("the watchers hold %d bytes", held)
		}
		watching.Wait()
	})
}
