package shards_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

// slowDown gives a round trip and a sync 1 ms each.
func (l *lab) slowDown(clients ...string) {
	hosts := slices.Concat(clients, l.Names())
	for _, from := range hosts {
		for _, to := range hosts {
			l.Delay(from, to, time.Millisecond/2)
		}
	}
	for _, name := range l.Names() {
		l.SlowDisk(name, time.Millisecond)
	}
}

func TestShardsClaimedDuringAStopWaitForNoFunction(t *testing.T) {
	scale.Gate(t)

	for apart := 4 * time.Millisecond; apart <= 12*time.Millisecond; apart += time.Millisecond / 2 {
		inLab(t, 12, func(l *lab) {
			var slow *shards.Held
			l.work = func(ctx context.Context, _ *member, held *shards.Held) error {
				<-ctx.Done()
				l.mu.Lock()
				isSlow := held == slow
				l.mu.Unlock()
				if isSlow {
					time.Sleep(8 * time.Second)
				}
				return nil
			}

			l.slowDown("a", "b", "c")
			l.join("a", "b", "c")
			l.awaitBalance()
			for _, runs := range l.history() {
				if last := runs[len(runs)-1]; last.member == "b" {
					l.mu.Lock()
					slow = last.held
					l.mu.Unlock()
				}
			}

			moved := l.observe(func() {
				l.members["a"].stop()
				time.Sleep(apart)
				l.leave("b")
				l.leave("a")
			})
			if moved.longestGap > 100*time.Millisecond {
				l.Errorf("stops %v apart: %+v", apart, moved)
			}
		})
	}
}

func TestSlowFunctionHoldsUpOnlyItsShardAfterALostLease(t *testing.T) {
	inLab(t, 8, func(l *lab) {
		l.work = func(ctx context.Context, _ *member, held *shards.Held) error {
			<-ctx.Done()
			if held.Shard() == 0 {
				time.Sleep(50 * time.Second)
			}
			return nil
		}
		l.joinAs(shards.Member{Name: "a", StopTimeout: time.Minute})
		l.awaitBalance()

		l.Partition([]string{"a"})
		time.Sleep(6 * time.Second)
		l.Heal()
		time.Sleep(10 * time.Second)
		if runs := l.history(); len(runs[0]) != 1 || len(runs[1]) != 2 {
			l.Errorf("the slow shard has had %d runs, and another one %d", len(runs[0]), len(runs[1]))
		}

		l.leave("a")
		if first := l.history()[0][0]; first.ended.IsZero() {
			l.Error("Run has returned before the function of a lost lease")
		}
	})
}

func TestKeepForEndsDespiteNewLeaders(t *testing.T) {
	inLab(t, 4, func(l *lab) {
		l.joinAs(shards.Member{Name: "a", KeepFor: time.Minute})
		l.join("b")
		l.awaitBalance()

		l.leave("a")
		time.Sleep(40 * time.Second)
		l.check(l.Leader().TransferLeadership(l.Context(), ""))
		time.Sleep(22 * time.Second)
		if stats := l.members["b"].Stats(); stats.Local != 4 {
			l.Errorf("after KeepFor the other member has %+v", stats)
		}
	})
}

func TestStatsShowMovingShards(t *testing.T) {
	inLab(t, 4, func(l *lab) {
		l.work = func(ctx context.Context, _ *member, _ *shards.Held) error {
			<-ctx.Done()
			time.Sleep(5 * time.Second)
			return nil
		}
		l.join("a")
		l.awaitBalance()

		l.join("b")
		time.Sleep(time.Second)
		if got, want := l.members["b"].Stats(), (shards.Stats{Members: 2, Owned: 4, Moving: 2}); got != want {
			l.Errorf("Stats are %+v; want %+v", got, want)
		}
	})
}

func TestLostFenceIsReportedBeforeOtherConditions(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		l.join("a")
		l.awaitBalance()
		fence := l.history()[0][0].held.Fence()
		l.leave("a")

		for _, s := range []store{l.Follower(), l.openClient("c")} {
			_, err := s.Put(l.Context(), "k", nil, raftstore.If(raftstore.Exists("none")), raftstore.If(fence))
			if !errors.Is(err, raftstore.ErrLost) {
				l.Errorf("%T: %v", s, err)
			}
		}
	})
}

// overloadedStore sheds each transaction with a deadline.
type overloadedStore struct{ shards.Store }

func (s overloadedStore) Txn(ctx context.Context, t raftstore.Txn) (raftstore.TxnResult, error) {
	if _, hasDeadline := ctx.Deadline(); hasDeadline {
		return raftstore.TxnResult{}, raftstore.ErrOverloaded
	}
	return s.Store.Txn(ctx, t)
}

func TestOverloadCostsNoKeptShards(t *testing.T) {
	inLab(t, 2, func(l *lab) {
		group := l.open(overloadedStore{l.Leader()})
		ctx, stop := context.WithCancel(l.Context())
		time.AfterFunc(time.Second, stop)
		l.check(group.Run(ctx, shards.Member{Name: "a", KeepFor: time.Hour}, nil))

		time.Sleep(time.Second)
		if stats := group.Stats(); stats.Kept != 2 {
			l.Errorf("%+v", stats)
		}
	})
}
