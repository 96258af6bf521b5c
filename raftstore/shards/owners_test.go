package shards_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

func TestWatchFollowsTheOwners(t *testing.T) {
	inLab(t, 6, func(l *lab) {
		a := l.joinAs(shards.Member{Name: "a"})
		var mu sync.Mutex
		var ended error
		seen := map[string]shards.Owner{}
		go func() {
			for event, err := range a.Watch(context.Background()) {
				mu.Lock()
				ended = err
				if event.Op == clusterparts.Put {
					seen[event.Key] = event.Value
				} else if event.Op == clusterparts.Delete {
					delete(seen, event.Key)
				}
				mu.Unlock()
			}
		}()

		expect := func(count int) {
			l.Helper()
			time.Sleep(time.Second)
			want := map[string]shards.Owner{}
			for _, owner := range a.Owners() {
				want[fmt.Sprint(owner.Shard)], _ = a.OwnerOf(owner.Shard)
			}

			mu.Lock()
			defer mu.Unlock()
			if len(want) != count || !maps.Equal(seen, want) {
				l.Errorf("the watch has %v; want %d owners: %v", seen, count, want)
			}
		}

		expect(6)
		l.join("b")
		expect(6)
		l.leave("a")
		expect(6)
		l.leave("b")
		expect(0)

		a.Close()
		synctest.Wait()
		if _, ok := a.OwnerOf(6); ok || !errors.Is(ended, clusterparts.ErrClosed) {
			l.Errorf("the watch has ended with %v; shard 6 has an owner: %v", ended, ok)
		}
	})
}

func TestACrashAndARestartMoveNoShardOfAnotherMember(t *testing.T) {
	names := []string{"a", "b", "c"}
	for count := 30; count <= 32; count++ {
		for _, crashed := range names {
			inLab(t, count, func(l *lab) {
				for _, name := range slices.Backward(names) {
					l.join(name)
					l.awaitBalance()
				}

				before := l.members["a"].Owners()
				l.Partition([]string{crashed})
				time.Sleep(7 * time.Second)
				l.Heal()
				time.Sleep(15 * time.Second)
				l.awaitBalance()

				for shard, now := range l.members["a"].Owners() {
					if before[shard].Name != crashed && now.Token != before[shard].Token {
						l.Errorf("%d shards, %s crashes: %+v has become %+v", count, crashed, before[shard], now)
					}
				}
			})
		}
	}
}

func TestMaxShardsLeavesTheRestToOthers(t *testing.T) {
	inLab(t, 10, func(l *lab) {
		expect := func(unowned int, want map[string]int) {
			l.Helper()
			time.Sleep(time.Second)
			if got, _ := l.countRunning(); !maps.Equal(got, want) || l.members["a"].Stats().Unowned != unowned {
				l.Errorf("the members run %v, want %v; %+v", got, want, l.members["a"].Stats())
			}
		}

		l.joinAs(shards.Member{Name: "a", MaxShards: 4})
		expect(6, map[string]int{"a": 4})
		l.joinAs(shards.Member{Name: "b", MaxShards: 2})
		expect(4, map[string]int{"a": 4, "b": 2})
		l.join("c")
		expect(0, map[string]int{"a": 4, "b": 2, "c": 4})

		if moves := l.members["a"].Stats().Moves; moves != 0 {
			l.Errorf("%d shards have moved", moves)
		}
	})
}

func TestStatsShowShardsWhoseFunctionsDoNotRun(t *testing.T) {
	inLab(t, 4, func(l *lab) {
		l.work = func(_ context.Context, _ *member, held *shards.Held) error {
			if held.Shard() == 0 {
				return errors.New("it fails")
			}
			return nil
		}
		a := l.joinAs(shards.Member{Name: "a"})
		time.Sleep(time.Minute)
		if s := a.Stats(); s.Unowned != 1 {
			l.Errorf("with a function that fails: %+v", s)
		}

		l.Partition([]string{"a"})
		defer l.Heal()
		time.Sleep(time.Minute)
		if s := a.Stats(); s.Unowned != 4 {
			l.Errorf("when cut off: %+v", s)
		}
	})
}

// Allocated bytes stand for the CPU time, since they do not depend on the machine.
func TestAHandoverCostsWhatMoves(t *testing.T) {
	scale.Gate(t)

	costOfJoin := func(count int) (bytes uint64) {
		inLab(t, count, func(l *lab) {
			l.join("a", "b", "c")
			l.awaitBalance()
			l.work = func(ctx context.Context, _ *member, held *shards.Held) error {
				<-ctx.Done()
				time.Sleep(time.Duration(held.Shard()*7919%2000) * time.Millisecond)
				return nil
			}
			l.join("d")
			l.awaitBalance()
			l.leave("d")
			l.awaitBalance()

			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			l.join("d")
			time.Sleep(3 * time.Second)
			runtime.ReadMemStats(&after)
			bytes = after.TotalAlloc - before.TotalAlloc
		})
		return bytes
	}

	if few, many := costOfJoin(400), costOfJoin(4000); many > 15*few {
		t.Errorf("a join allocates %d KB with 400 shards, and %d KB with 4,000", few>>10, many>>10)
	}
}
