package client_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const shortHistoryBytes = 64 << 10

var (
	shortHistory = raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.HistoryBytes = shortHistoryBytes })
	ownKeys      = raftstore.Range{Prefix: "own/"}
)

// atEachPlace runs a test with a short history, on a follower and through a client of the follower.
func atEachPlace(t *testing.T, test func(*lab, calls)) {
	t.Run("follower", func(t *testing.T) {
		inLab(t, 3, func(l *lab) { test(l, l.Follower()) }, shortHistory)
	})
	t.Run("client", func(t *testing.T) {
		inLab(t, 3, func(l *lab) { test(l, l.connectTo(l.followerName())) }, shortHistory)
	})
}

// outlastHistory writes other keys until all that was written before is compacted on all nodes that the leader reaches.
func (l *lab) outlastHistory() {
	leader := l.Leader()
	for before := leader.Revision(); leader.Stats().Oldest <= before+1; time.Sleep(time.Millisecond) {
		must(leader.Put(l.ctx, "other", make([]byte, shortHistoryBytes/4)))
	}
	time.Sleep(200 * time.Millisecond)
}

func ownKey(i int) string { return fmt.Sprintf("own/%04d", i) }

func (l *lab) putOwn(i, size int) { must(l.Leader().Put(l.ctx, ownKey(i), make([]byte, size))) }
func (l *lab) deleteOwn(i int)    { must(l.Leader().Delete(l.ctx, ownKey(i))) }

func (l *lab) fillOwn(keys, size int) {
	for i := range keys {
		l.putOwn(i, size)
	}
}

// mirror is the consumer of a watch, which takes events only when the test lets it.
type mirror struct {
	*lab
	next func() (clusterparts.Event[raftstore.KV], error, bool)

	mods         map[string]raftstore.Revision
	rev          raftstore.Revision // of the last Synced or Progress
	puts, resets int
}

func (l *lab) newMirror(s table.Store, keys raftstore.Range) *mirror {
	next, stop := iter.Pull2(s.Watch(l.ctx, keys))
	l.Cleanup(stop)
	return &mirror{lab: l, next: next, mods: map[string]raftstore.Revision{}}
}

func (m *mirror) take() clusterparts.Op {
	event, err, _ := m.next()
	m.check(err)

	switch event.Op {
	case clusterparts.Put:
		if event.Revision <= m.mods[event.Key] {
			m.Errorf("%s goes from revision %d to %d", event.Key, m.mods[event.Key], event.Revision)
		}
		m.mods[event.Key] = event.Revision
		m.puts++
	case clusterparts.Delete:
		if m.mods[event.Key] == 0 {
			m.Errorf("%s is deleted, and was never put", event.Key)
		}
		delete(m.mods, event.Key)
	case clusterparts.Reset:
		clear(m.mods)
		m.resets++
	default:
		m.rev = event.Revision
	}

	return event.Op
}

func (m *mirror) takeSnapshot() {
	for m.take() != clusterparts.Synced {
	}
}

// expectInSync takes all events, and compares the result with the store.
func (m *mirror) expectInSync(resets int) {
	m.Helper()
	for last := m.Leader().Revision(); m.rev < last; {
		m.take()
	}

	want := map[string]raftstore.Revision{}
	for kv, err := range m.Leader().Range(m.ctx, ownKeys) {
		m.check(err)
		want[kv.Key] = kv.Mod
	}
	if !maps.Equal(m.mods, want) || m.resets != resets {
		m.Errorf("after %d resets, want %d, the watcher has\n%v\nand the store\n%v", m.resets, resets, m.mods, want)
	}
}

// The range changes by many times the history during the list, and again during what follows it.
func TestSlowListIsNotRepeated(t *testing.T) {
	atEachPlace(t, func(l *lab, s calls) {
		l.fillOwn(20, 10)
		m := l.newMirror(s, ownKeys)
		m.take()

		for range 20 {
			l.putOwn(1, 20_000)
		}
		l.deleteOwn(0)
		l.deleteOwn(19)
		l.deleteOwn(2)
		l.putOwn(2, 10)
		l.putOwn(20, 10)
		l.outlastHistory()

		m.takeSnapshot()
		m.take()
		l.deleteOwn(3)
		l.deleteOwn(20)
		l.outlastHistory()

		m.expectInSync(0)
		if m.puts != 20+3 {
			l.Errorf("%d puts for 20 keys and 3 that have changed", m.puts)
		}

		l.putOwn(4, 10)
		m.expectInSync(0)
	})
}

// A quiet range costs no second list either, although a client's history begins only after its list.
func TestSlowListOfAQuietRange(t *testing.T) {
	atEachPlace(t, func(l *lab, s calls) {
		l.fillOwn(5, 10)
		m := l.newMirror(s, ownKeys)
		m.takeSnapshot()
		l.outlastHistory()

		m.expectInSync(0)
		if m.puts != 5 {
			l.Errorf("%d puts for 5 keys", m.puts)
		}
	})
}

func TestPausedWatcherIsNotOvertakenByOtherKeys(t *testing.T) {
	atEachPlace(t, func(l *lab, s calls) {
		l.fillOwn(5, 10)
		m := l.newMirror(s, ownKeys)
		l.putOwn(0, 10)
		m.takeSnapshot()
		l.putOwn(0, 10)
		m.expectInSync(0)

		for i := range 4 {
			l.putOwn(4, 10)
			l.deleteOwn(i)
			l.outlastHistory()
		}

		m.puts = 0
		m.expectInSync(0)
		if m.puts != 4 {
			l.Errorf("%d of 4 puts", m.puts)
		}
	})
}

func TestValuesDoNotOvertakeAWatcherOfKeys(t *testing.T) {
	atEachPlace(t, func(l *lab, s calls) {
		m := l.newMirror(s, raftstore.Range{Prefix: ownKeys.Prefix, KeysOnly: true})
		m.takeSnapshot()
		l.fillOwn(2, 10)
		m.expectInSync(0)

		l.deleteOwn(0)
		for range 20 {
			l.putOwn(1, shortHistoryBytes/4)
		}
		m.expectInSync(0)
	})
}

// The node keeps no more for a stalled watcher than its limit. Only a deletion then makes the watcher list again.
func TestWatcherThatIsTooSlowForItsOwnRange(t *testing.T) {
	for resets := range 2 {
		atEachPlace(t, func(l *lab, s calls) {
			m := l.newMirror(s, ownKeys)
			m.takeSnapshot()
			l.fillOwn(3, 10)
			l.deleteOwn(2)
			m.expectInSync(0)

			for range 60 { // more than the client and the server buffer
				l.putOwn(1, shortHistoryBytes/4)
			}
			if resets > 0 {
				l.deleteOwn(0)
			}
			l.outlastHistory()

			m.expectInSync(resets)
			if n := l.Follower().Stats().Relists; n != uint64(resets) {
				l.Errorf("the node counts %d lists that were repeated, want %d", n, resets)
			}
			if c, ok := s.(*client.Client); ok && c.Stats().Relists != uint64(resets) {
				l.Errorf("the client counts %d lists that were repeated, want %d", c.Stats().Relists, resets)
			}
		})
	}
}

// The stalled watcher lags by more than the shared feed retains, and by less than that and the node's backlog.
func TestStalledWatcherOfASharedFeedIsNotOvertaken(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		quick, stalled := l.newMirror(c, ownKeys), l.newMirror(c, ownKeys)
		quick.takeSnapshot()
		stalled.takeSnapshot()
		l.fillOwn(2, 10)
		quick.expectInSync(0)
		stalled.expectInSync(0)

		l.deleteOwn(0)
		for range 32 {
			l.putOwn(1, 50_000)
			quick.expectInSync(0)
		}
		l.outlastHistory()

		stalled.expectInSync(0)
		if stalled.puts != quick.puts {
			l.Errorf("%d of %d puts", stalled.puts, quick.puts)
		}
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.HistoryBytes = 1 << 20 }))
}

// whileCutOff runs f while a client is away, and then has it move to another server.
func (l *lab) whileCutOff(c *client.Client, f func()) {
	server := c.Stats().Server
	l.Partition(l.Names(), []string{"app"})
	f()
	l.outlastHistory()
	l.Kill(server)
	l.Heal()
}

func TestWatchResumesBeyondTheHistory(t *testing.T) {
	for name, c := range map[string]struct {
		change       func(*lab)
		puts, resets int
	}{
		"quiet":    {func(*lab) {}, 0, 0},
		"puts":     {func(l *lab) { l.putOwn(1, 10); l.putOwn(50, 10) }, 2, 0},
		"replaced": {func(l *lab) { l.deleteOwn(1); l.putOwn(50, 10) }, 40, 1},
	} {
		for _, isListed := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", listed: ", isListed), func(t *testing.T) {
				inLab(t, 3, func(l *lab) {
					l.fillOwn(40, 20_000) // more than the server sends ahead
					remote := l.connectTo(l.followerName())
					m := l.newMirror(remote, ownKeys)
					m.take()
					m.take()
					if isListed {
						m.takeSnapshot()
					}

					l.whileCutOff(remote, func() { c.change(l) })
					m.expectInSync(c.resets)
					if m.puts > 40+c.puts {
						l.Errorf("%d puts, want %d", m.puts, 40+c.puts)
					}

					l.deleteOwn(2)
					m.expectInSync(c.resets)
				}, shortHistory)
			})
		}
	}
}

// A key that came with a part of a delta is unknown to the next server, which could not report its deletion.
func TestWatchThatLosesItsServerWithinADelta(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		remote := l.connectTo(l.followerName())
		m := l.newMirror(remote, ownKeys)
		m.takeSnapshot()
		l.fillOwn(40, 20_000)
		l.outlastHistory()

		m.take()
		l.whileCutOff(remote, func() { l.deleteOwn(0) })
		m.expectInSync(1)
		if n := must(remote.ServerStats(l.ctx)).Relists; n != 1 {
			l.Errorf("the node counts %d lists that were repeated", n)
		}
	}, shortHistory)
}

func TestCacheWithASlowIndexListsOnce(t *testing.T) {
	atEachPlace(t, func(l *lab, s calls) {
		rows := table.New[int](l.Leader(), ownKeys.Prefix)
		for i := range 10 {
			must(rows.Put(l.ctx, fmt.Sprint(i), i))
		}

		resume, indexed := make(chan struct{}), 0
		slow := table.Index[int]{Name: "slow", Keys: func(int) []string { <-resume; indexed++; return nil }}
		var writer sync.WaitGroup
		writer.Go(func() {
			defer close(resume)
			time.Sleep(time.Second)
			must(rows.Put(l.ctx, "1", 100))
			must(rows.Delete(l.ctx, "2"))
			l.outlastHistory()
		})

		cache := must(table.OpenCache(l.ctx, table.NewOn(s, ownKeys.Prefix, slow)))
		writer.Wait()
		l.check(cache.WaitRevision(l.ctx, l.Leader().Revision()))
		l.check(cache.Close())

		row, _ := cache.Get("1")
		relists := l.Follower().Stats().Relists
		if row.Value != 100 || cache.Len() != 9 || indexed != 11 || relists > 0 {
			l.Errorf("%v after %d rows and %d repeated lists", cache.All(), indexed, relists)
		}
	})
}

func TestTableCountsTheListsThatItsCacheRepeats(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		remote := l.connectTo(l.followerName())
		rows := table.NewOn[int](remote, ownKeys.Prefix)
		must(rows.Put(l.ctx, "gone", 1))
		cache := must(table.OpenCache(l.ctx, rows))
		defer cache.Close()

		l.whileCutOff(remote, func() { must(l.Leader().Delete(l.ctx, ownKeys.Prefix+"gone")) })
		l.check(cache.WaitRevision(l.ctx, l.Leader().Revision()))
		if cache.Len() != 0 || rows.Stats().Relists != 1 {
			l.Errorf("%d rows, and %+v", cache.Len(), rows.Stats())
		}
	}, shortHistory)
}

// Watchers of one range take a few events now and then, between writes, compactions and broken connections.
func TestWatchersAtRandomPacesGetInSync(t *testing.T) {
	scale.Gate(t)
	for seed := range scale.Seeds(t, 30) {
		inLab(t, 1, func(l *lab) {
			random, c := rand.New(rand.NewPCG(uint64(seed), 0)), l.connectTo("n0")
			l.fillOwn(30, 15_000)
			mirrors := []*mirror{l.newMirror(l.Any(), ownKeys)}
			for range 3 {
				mirrors = append(mirrors, l.newMirror(c, ownKeys))
			}

			for range 200 {
				switch m, kind := mirrors[random.IntN(len(mirrors))], random.IntN(40); {
				case kind < 20:
					l.putOwn(random.IntN(40), random.IntN(2)*30_000)
				case kind < 24:
					_, _, err := l.Any().DeleteRange(l.ctx, raftstore.Range{Prefix: ownKey(random.IntN(40))})
					l.check(err)
				case kind < 27:
					l.outlastHistory()
				case kind < 28:
					l.Stop("n0")
					l.Restart("n0")
					l.Ready()
					mirrors[0] = l.newMirror(l.Any(), ownKeys)
				default:
					for n := random.IntN(30); n > 0 && m.rev < l.Any().Revision(); n-- {
						m.take()
					}
				}
			}

			for _, m := range mirrors {
				for m.rev < l.Any().Revision() {
					m.take()
				}
				m.expectInSync(m.resets)
			}
		}, shortHistory)
	}
}

func TestReadOfACompactedRevisionNamesTheSetting(t *testing.T) {
	atEachPlace(t, func(l *lab, s calls) {
		l.outlastHistory()
		_, err := s.Get(context.Background(), "k", raftstore.AtRevision(1))
		if !errors.As(err, new(*raftstore.CompactedError)) || !strings.Contains(err.Error(), "HistoryBytes") {
			l.Error(err)
		}
	})
}
