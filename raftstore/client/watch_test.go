package client_test

import (
	"context"
	"errors"
	"iter"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestWatchContract(t *testing.T) {
	watchtest.ProducerVirtual(t, func(t *testing.T) watchtest.Producing[raftstore.KV] {
		l := &lab{t, raftstoretest.New(t, 1), context.Background()}
		c := l.connectTo("n0")

		// The suite counts goroutines at once, while those of a stream come and go with the network's delay. So one
		// stream stays.
		go func() {
			for range c.Watch(l.ctx, raftstore.Range{Prefix: "k"}) {
			}
		}()

		time.Sleep(time.Millisecond)
		return watchtest.Producing[raftstore.KV]{
			Watch: func(ctx context.Context) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
				return func(yield func(clusterparts.Event[raftstore.KV], error) bool) {
					c.Watch(ctx, raftstore.Range{Prefix: "k"})(yield)
					time.Sleep(200 * time.Millisecond) // the goroutine of its list waits for another call
				}
			},
			N:      func(kv raftstore.KV) int { return must(strconv.Atoi(string(kv.Value))) },
			Set:    func(i, n int) { must(l.Any().Put(l.ctx, watchtest.Key(i), []byte(strconv.Itoa(n)))) },
			Delete: func(i int) { must(l.Any().Delete(l.ctx, watchtest.Key(i))) },
			Close:  func() { c.Close() },
		}
	})
}

// Each watcher owns its values, and one that stalls for more than a feed retains misses nothing and delays nobody.
func TestWatchersShareAStreamUntilOneFallsBehind(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		const watchers, writes = 10, 40
		c, resume := l.connectTo("n0"), make(chan struct{})
		var quick, slow sync.WaitGroup

		follow := func(stalls bool) {
			version := uint64(0)
			for batch, err := range c.History(l.ctx, raftstore.Range{}, 2) {
				for _, change := range batch.Changes {
					version++
					if change.KV.Version != version || change.KV.Value[0] != 0 {
						l.Errorf("got version %d, want %d, or another watcher's value", change.KV.Version, version)
					}
					change.KV.Value[0]++
					if stalls {
						<-resume
					}
				}

				if err != nil {
					l.Error(err)
				}
				if version == writes {
					return
				}
			}
		}

		slow.Go(func() { follow(true) })
		for range watchers {
			quick.Go(func() { follow(false) })
		}

		time.Sleep(time.Second)
		if streams := l.Any().Stats().Watchers; streams != 1 {
			l.Errorf("the node serves %d streams", streams)
		}

		for range writes {
			must(c.Put(l.ctx, "k", make([]byte, 50_000)))
		}

		quick.Wait()
		close(resume)
		slow.Wait()
		l.Until("the streams have ended", func() bool { return l.Any().Stats().Watchers == 0 })
	})
}

func TestStalledWatchHoldsUpNoCallAndMissesNoCompactedChange(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		m := l.newMirror(c, ownKeys)
		m.takeSnapshot()
		last := must(c.Put(l.ctx, ownKey(0), nil))
		m.take()

		for range 40 { // more than the client and the server buffer
			last = must(c.Put(l.ctx, ownKey(0), make([]byte, 50_000)))
		}

		l.check(c.Compact(l.ctx, last))
		m.expectInSync(0)
		if m.puts != 41 {
			l.Errorf("%d of 41 puts", m.puts)
		}

		for _, err := range c.History(l.ctx, raftstore.Range{}, 2) {
			if compacted, ok := errors.AsType[*raftstore.CompactedError](err); !ok || compacted.Oldest != last {
				l.Error(err)
			}
		}
	})
}

func TestHistoryReportsProgressOnRequest(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c, ask := l.connectTo("n0"), make(chan struct{}, 1)
		now := must(c.Put(l.ctx, "k", nil))
		ask <- struct{}{}

		for batch, err := range c.History(l.within(50*time.Millisecond), raftstore.Range{}, now+10,
			raftstore.ProgressOn(ask)) {
			if err != nil || batch.Revision != now || batch.Changes != nil {
				l.Errorf("%+v, %v", batch, err)
			}
			break
		}
	})
}

// Progress follows each wake-up, which costs more than an event.
func TestManyWatchersAreWokenOnceForSeveralWrites(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		const watchers, puts = 300, 40
		c := l.connectTo("n0")

		var wakeUps atomic.Int64
		var running sync.WaitGroup
		for range watchers {
			running.Go(func() {
				for event, err := range c.Watch(l.ctx, raftstore.Range{Prefix: "k"}) {
					if err != nil || event.Value.Version == puts {
						return
					}
					if event.Op == clusterparts.Progress {
						wakeUps.Add(1)
					}
				}
			})
		}

		time.Sleep(time.Second)
		for range puts {
			must(l.Any().Put(l.ctx, "k", nil))
			time.Sleep(time.Millisecond)
		}

		running.Wait()
		if wakeUps.Load() > watchers*puts/2 {
			l.Errorf("%d wake-ups for %d events", wakeUps.Load(), watchers*puts)
		}

		l.Log(wakeUps.Load(), "wake-ups")
	})
}
