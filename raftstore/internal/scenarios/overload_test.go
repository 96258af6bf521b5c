package scenarios

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestGoodputIsFlat(t *testing.T) {
	type trial struct {
		size     int
		factor   float64
		deadline time.Duration
	}
	trials := []trial{{32 << 10, 3, 300 * time.Millisecond}}
	if !testing.Short() {
		trials = append(trials, trial{64 << 10, 10, time.Second}, trial{4 << 10, 2, 200 * time.Millisecond},
			trial{200 << 10, 5, time.Second}, trial{8 << 10, 10, 100 * time.Millisecond})
	}

	forEachBottleneck(t, func(l *overloadLab, s store) {
		for _, tr := range trials {
			closed := workload{warmUp: time.Second, length: 2 * time.Second, call: putNoise(s, tr.size)}
			capacity := float64(closed.loop(8+labRate/4/tr.size).ok) / closed.length.Seconds()
			if carried := capacity * float64(tr.size); carried < 0.7*labRate {
				l.Errorf("%v: the store takes %.0f of %d bytes a second", tr, carried, labRate)
			}

			open := workload{warmUp: 2 * tr.deadline, length: 10 * tr.deadline, deadline: tr.deadline}
			open.call = closed.call
			l.expectGoodput(fmt.Sprint(tr), open.offer(tr.factor*capacity), open, capacity)
			time.Sleep(tr.deadline)
			l.expectPrompt(s)
		}

		if moves := l.client.Client.Stats().Moves; moves > 0 || !l.leader.Stats().Leading {
			l.Errorf("the client has moved %d times, and the leader is %s", moves, l.follower.Stats().Leader)
		}
	})
}

// A commit carries no bytes during its sync or its round trip, and a short deadline leaves little time besides. The
// bounds are those of the guide, and -v shows the shares.
func TestGoodputWithShortDeadlines(t *testing.T) {
	scale.Gate(t)
	limits := map[string]func(l *overloadLab, latency time.Duration){
		"disks": func(l *overloadLab, syncTime time.Duration) {
			l.throttleDisks()
			l.slowSyncs(syncTime)
		},
		"link": func(l *overloadLab, roundTrip time.Duration) {
			l.linkOf(l.leader).up.rate.Store(2 * labRate)
			for _, name := range l.cluster.Names() {
				l.cluster.Delay(l.leader.Stats().Name, name, roundTrip/2)
				l.cluster.Delay(name, l.leader.Stats().Name, roundTrip/2)
			}
		},
	}

	for name, limit := range limits {
		for _, at := range []string{"leader", "client"} {
			for _, latency := range []time.Duration{10 * time.Millisecond, 40 * time.Millisecond} {
				inOverloadLab(t, fmt.Sprint(name, " at the ", at, ", ", latency), func(l *overloadLab) {
					limit(l, latency)
					l.expectGoodputOfShortDeadlines(l.at(at))
				})
			}
		}
	}
}

func (l *overloadLab) expectGoodputOfShortDeadlines(s store) {
	const size = 4 << 10
	put := putNoise(s, size)

	var single time.Duration
	for i := range 4 { // the first puts also wait for connections
		time.Sleep(time.Second)
		began := time.Now()
		l.check(put(l.Context(), i))
		single = time.Since(began)
	}

	closed := workload{warmUp: time.Second, length: 2 * time.Second, call: put}
	capacity := float64(closed.loop(labRate/size).ok) / closed.length.Seconds()

	for _, bound := range []struct {
		puts  time.Duration
		share float64
	}{{5, 0.5}, {8, 0.7}} {
		time.Sleep(5 * time.Second)
		deadline := bound.puts * single
		open := workload{warmUp: 2 * deadline, length: 16 * deadline, deadline: deadline, call: put}
		got := open.offer(3 * capacity)

		share := float64(got.ok) / open.length.Seconds() / capacity
		l.Logf("%d times the latency of a put: %.0f %% of the capacity", bound.puts, 100*share)
		if share < bound.share || got.failed()-got.shed > got.failed()/10 {
			l.Errorf("with a deadline of %v: %v", deadline, got)
		}
	}
}

// No client alone fills the store, so it is the server that sheds, by the deadlines that the clients send.
func TestGoodputOfManyClients(t *testing.T) {
	scale.Gate(t)
	inOverloadLab(t, "disks", func(l *overloadLab) {
		const size = 32 << 10
		var puts []func(context.Context, int) error
		for i := range 60 {
			puts = append(puts, putNoise(l.openClient(fmt.Sprint("c", i)), size))
		}
		l.throttleDisks()

		over := workload{warmUp: time.Second, length: 3 * time.Second, deadline: 500 * time.Millisecond}
		over.call = func(ctx context.Context, i int) error { return puts[i%len(puts)](ctx, i) }
		l.expectGoodput("60 clients", over.offer(5*labRate/size), over, 0.9*labRate/size)
		if l.follower.Stats().Shed == 0 {
			l.Error("the server has shed nothing")
		}
	})
}

func TestGoodputOfReadsOverANarrowLink(t *testing.T) {
	const size = 192 << 10
	for name, read := range map[string]func(context.Context, store) error{
		"Get": func(ctx context.Context, s store) error {
			_, err := s.Get(ctx, "k")
			return err
		},
		"Txn": func(ctx context.Context, s store) error {
			_, err := s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.GetKey, Key: "k"}}})
			return err
		},
		"local Range": func(ctx context.Context, s store) (err error) {
			for _, err = range s.Range(ctx, raftstore.Range{Prefix: "r"}, raftstore.Local()) {
			}
			return err
		},
	} {
		inOverloadLab(t, name, func(l *overloadLab) {
			// The range has the same bytes in many messages.
			_, err := l.client.Put(l.Context(), "k", noise()[:size])
			l.check(err)
			for i := range 8 {
				_, err := l.client.Put(l.Context(), fmt.Sprint("r", i), noise()[i*size/8:][:size/8])
				l.check(err)
			}

			held, err := l.client.Lock(l.Context(), "held")
			l.check(err)
			l.linkOf(l.client).down.rate.Store(labRate)

			over := workload{warmUp: 4 * time.Second, length: 5 * time.Second, deadline: time.Second}
			over.call = func(ctx context.Context, _ int) error { return read(ctx, l.client) }
			l.expectGoodput("reads", over.offer(5*labRate/size), over, labRate/size)
			l.check(held.Err())
			if l.client.Client.Stats().Shed == 0 {
				l.Error("the client counts no shed call")
			}
		})
	}
}

func TestShedWritesAreNotApplied(t *testing.T) {
	forEachBottleneck(t, func(l *overloadLab, s store) {
		var shed sync.Map
		over := workload{length: time.Second, deadline: 200 * time.Millisecond}
		over.call = func(ctx context.Context, i int) error {
			_, err := s.Put(ctx, fmt.Sprint("k", i), noise()[:32<<10])
			if errors.Is(err, raftstore.ErrOverloaded) {
				shed.Store(fmt.Sprint("k", i), err)
			}
			return err
		}
		if got := over.offer(300); got.shed == 0 {
			l.Fatal(got)
		}

		time.Sleep(5 * time.Second)
		for key, cause := range shed.Range {
			_, err := l.leader.Get(l.Context(), key.(string))
			if !errors.Is(err, raftstore.ErrNotFound) || !errors.Is(cause.(error), raftstore.ErrNoLeader) {
				l.Errorf("%s after %v: %v", key, cause, err)
			}
		}
	})
}

// The guide's loop repeats a call at once for as long as its context lasts.
func TestRetriesNeitherSpinNorLowerGoodput(t *testing.T) {
	scale.Gate(t)
	forEachBottleneck(t, func(l *overloadLab, s store) {
		const size = 32 << 10
		var calls, tries atomic.Int64
		over := workload{warmUp: time.Second, length: 2 * time.Second, deadline: 500 * time.Millisecond}
		over.call = func(ctx context.Context, i int) (err error) {
			calls.Add(1)
			for err = raftstore.ErrNoLeader; errors.Is(err, raftstore.ErrNoLeader) && ctx.Err() == nil; tries.Add(1) {
				err = putNoise(s, size)(ctx, i)
			}
			return err
		}

		l.expectGoodput("with retries", over.offer(4*labRate/size), over, 0.9*labRate/size)
		if tries.Load() > 10*calls.Load() {
			l.Errorf("%d calls made %d tries", calls.Load(), tries.Load())
		}
	})
}

// The test is not parallel, since it measures the heap.
func TestWaitingWritesAreNotCopied(t *testing.T) {
	scale.Gate(t)
	synctest.Test(t, func(t *testing.T) {
		l := newOverloadLab(t)
		l.throttleDisks()

		for name, s := range map[string]store{"node": l.leader, "client": l.client} {
			ctx, cancel := context.WithCancel(t.Context())
			var calls sync.WaitGroup
			before := liveHeap()
			for i := range 400 {
				calls.Go(func() { _ = putNoise(s, 500<<10)(ctx, i) })
			}

			time.Sleep(100 * time.Millisecond)
			if grown := liveHeap() - before; grown > 50<<20 {
				t.Errorf("%s: 200 MB of waiting writes take %d MB", name, grown>>20)
			}

			cancel()
			calls.Wait()
			time.Sleep(time.Second)
			l.expectPrompt(s)
		}
	})
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// The backlog waits for its turn at the key, and not for the disks.
func TestGoodputOfUpdatesOfOneKey(t *testing.T) {
	scale.Gate(t)
	for _, at := range []string{"leader", "client"} {
		inOverloadLab(t, at, func(l *overloadLab) {
			l.slowSyncs(labSync)
			over := workload{warmUp: time.Second, length: 2 * time.Second}
			over.call = func(ctx context.Context, i int) error {
				_, err := l.at(at).Update(ctx, func(tx *raftstore.Tx) error {
					tx.Get("k")
					tx.Put("k", fmt.Append(nil, i))
					return nil
				})
				return err
			}

			capacity := float64(over.loop(8).ok) / over.length.Seconds()
			over.deadline = 500 * time.Millisecond
			l.expectGoodput("updates", over.offer(3*capacity), over, capacity)
		})
	}
}

// The first window takes several deadlines, so at first nothing tells the overload from an outage.
func TestGoodputOfTinyWritesOnCrawlingDisks(t *testing.T) {
	scale.Gate(t)
	inOverloadLab(t, "client", func(l *overloadLab) {
		for _, name := range l.cluster.Names() {
			l.cluster.ThrottleDisk(name, 64<<10)
		}

		over := workload{warmUp: 2 * time.Second, length: 3 * time.Second, call: putNoise(l.client, 256)}
		capacity := float64(over.loop(50).ok) / over.length.Seconds()
		over.length, over.deadline = 10*time.Second, 400*time.Millisecond
		l.expectGoodput("tiny writes", over.offer(5*capacity), over, capacity)
	})
}

// The callers are HTTP handlers, whose clients give up after a while.
func TestGoodputOfCallsThatAreCanceled(t *testing.T) {
	scale.Gate(t)
	forEachBottleneck(t, func(l *overloadLab, s store) {
		const size = 32 << 10
		over := workload{warmUp: 2 * time.Second, length: 4 * time.Second}
		patient := over
		patient.call = putNoise(s, size)
		over.call = func(ctx context.Context, i int) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			defer time.AfterFunc(time.Second, cancel).Stop()
			return patient.call(ctx, i)
		}

		var waiting sync.WaitGroup
		waiting.Go(func() {
			if got := patient.loop(1); got.ok == 0 || got.slowest > 3*time.Second {
				l.Errorf("a caller that does not give up: %v", got)
			}
		})

		got := over.offer(5 * labRate / size)
		if got.ok*size < 4*labRate*7/10 || got.shed > 0 {
			l.Error(got)
		}
		waiting.Wait()
	})
}

func TestCloseEndsTheWritesThatWaitInAClient(t *testing.T) {
	inOverloadLab(t, "link", func(l *overloadLab) {
		l.linkOf(l.client).up.rate.Store(labRate)
		results := make([]error, 200)
		var calls sync.WaitGroup
		for i := range results {
			calls.Go(func() { results[i] = putNoise(l.client, 64<<10)(l.Context(), i) })
		}

		time.Sleep(100 * time.Millisecond)
		l.check(l.client.Close())
		calls.Wait()

		notBegun := 0
		for _, err := range results {
			switch {
			case err == nil, errors.Is(err, raftstore.ErrUnknownOutcome):
			case errors.Is(err, clusterparts.ErrClosed):
				notBegun++
			default:
				l.Error(err)
			}
		}
		if notBegun < len(results)*9/10 {
			l.Errorf("only %d of %d writes were not begun", notBegun, len(results))
		}
		time.Sleep(time.Second) // for the connection's last write
	})
}

// Each client measures the others' queue. With the larger values, one write of each takes the link for two deadlines.
func TestClientsShareTheirServersLink(t *testing.T) {
	scale.Gate(t)
	for size, clients := range map[int]int{8 << 10: 40, 64 << 10: 60} {
		inOverloadLab(t, fmt.Sprint(size), func(l *overloadLab) {
			var puts []func(context.Context, int) error
			for i := range clients {
				name := fmt.Sprint("c", i)
				puts = append(puts, putNoise(l.connect(name, l.cluster.Network(name), l.leader), size))
			}
			l.linkOf(l.leader).down.rate.Store(labRate)

			over := workload{warmUp: 10 * time.Second, length: 25 * time.Second, deadline: time.Second}
			over.call = func(ctx context.Context, i int) error { return puts[i%len(puts)](ctx, i) }
			got := over.offer(float64(5 * labRate / size))
			if got.ok*size < 25*labRate*7/10 || got.unknown > got.failed()/10 {
				l.Error(got)
			}

			time.Sleep(2 * over.deadline)
			l.expectPrompt(l.client)
			after := workload{length: 2 * time.Second, deadline: over.deadline, call: over.call}
			if got := after.loop(1); got.failed() > 0 || got.slowest > over.deadline/4 {
				l.Errorf("after the overload: %v", got)
			}
		})
	}
}

// lockHolder is a client of the leader that holds a lock.
type lockHolder struct {
	*outsider
	held *raftstore.Held
}

func (l *overloadLab) connectLockHolders(count int) (holders []lockHolder) {
	for i := range count {
		name := fmt.Sprint("c", i)
		c := l.connect(name, l.cluster.Network(name), l.leader)
		held, err := c.Lock(l.Context(), name)
		l.check(err)
		holders = append(holders, lockHolder{c, held})
	}
	return holders
}

func TestClientsThatStartAtOnceCostNoLock(t *testing.T) {
	scale.Gate(t)
	inOverloadLab(t, "link", func(l *overloadLab) {
		const size = 64 << 10
		holders := l.connectLockHolders(60)
		l.linkOf(l.leader).down.rate.Store(labRate)

		over := workload{length: 20 * time.Second, deadline: time.Second}
		over.call = func(ctx context.Context, i int) error { return putNoise(holders[i%len(holders)], size)(ctx, i) }
		if got := over.offer(10 * labRate / size); got.shed == 0 {
			l.Error(got)
		}
		for _, h := range holders {
			l.check(h.held.Err())
		}
	})
}

// The buffers of each connection hold a burst, and the link needs longer for these than a lock lasts.
func TestBurstsInBuffersCostNoLockAndNoServer(t *testing.T) {
	scale.Gate(t)
	const size, clients, burst = 64 << 10, 30, 4

	inOverloadLab(t, "link", func(l *overloadLab) {
		holders := l.connectLockHolders(clients)
		l.linkOf(l.leader).down.rate.Store(labRate / 2)

		var got tally
		var calls sync.WaitGroup
		for i := range clients * burst {
			calls.Go(func() { got.add(putNoise(holders[i%clients], size)(l.Context(), i), 0) })
		}
		calls.Wait()

		if got.failed() > 0 {
			l.Error(&got)
		}
		for _, h := range holders {
			if moves := h.Client.Stats().Moves; moves > 0 || h.held.Err() != nil {
				l.Fatalf("%s has moved %d times; its lock: %v", h.name, moves, h.held.Err())
			}
		}
	})
}
