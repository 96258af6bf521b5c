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

	"github.com/clusterparts/clusterparts/internal/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	storeclient "github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// overloadLab is three replicas and a client, whose disks and links can be throttled.
type overloadLab struct {
	*testing.T
	cluster          *raftstoretest.Cluster
	links            map[string]narrowNetwork
	leader, follower *raftstore.Store
	client           *outsider // of the follower
}

func newOverloadLab(t *testing.T) *overloadLab {
	l := &overloadLab{T: t, links: map[string]narrowNetwork{}}
	l.cluster = raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) {
		l.links[cfg.Name] = newNarrowNetwork(cfg.Network)
		cfg.Network = l.links[cfg.Name]
	}))

	l.leader, l.follower = l.cluster.Leader(), l.cluster.Follower()
	l.client = l.openClient("client")
	return l
}

func inOverloadLab(t *testing.T, name string, f func(*overloadLab)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) { f(newOverloadLab(t)) })
	})
}

func (l *overloadLab) openClient(name string) *outsider {
	l.links[name] = newNarrowNetwork(l.cluster.Network(name))
	c, err := storeclient.Open(storeclient.Config{
		Servers: []string{l.cluster.Addr(l.follower.Stats().Name)}, OnlyServers: true, Network: l.links[name],
	})
	l.check(err)
	l.Cleanup(func() { _ = c.Close() })
	l.check(c.WaitReady(l.Context()))
	return &outsider{c, name}
}

func (l *overloadLab) check(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *overloadLab) linkOf(s store) narrowNetwork { return l.links[s.Stats().Name] }

// labSync is the time of a sync, and labRate the bytes a second that a bottleneck carries.
const (
	labSync = 5 * time.Millisecond
	labRate = 2 << 20
)

func (l *overloadLab) throttleDisks() {
	for _, name := range l.cluster.Names() {
		l.cluster.SlowDisk(name, labSync)
		l.cluster.ThrottleDisk(name, labRate)
	}
}

// bottlenecks each limit the writes of the store that they return to labRate.
var bottlenecks = map[string]func(l *overloadLab) store{
	"disks, at the leader":    func(l *overloadLab) store { l.throttleDisks(); return l.leader },
	"disks, at a follower":    func(l *overloadLab) store { l.throttleDisks(); return l.follower },
	"disks, through a client": func(l *overloadLab) store { l.throttleDisks(); return l.client },
	"the leader's link": func(l *overloadLab) store {
		l.linkOf(l.leader).up.rate.Store(2 * labRate) // for two followers
		return l.leader
	},
	"a follower's link": func(l *overloadLab) store { l.linkOf(l.follower).up.rate.Store(labRate); return l.follower },
	"a client's link":   func(l *overloadLab) store { l.linkOf(l.client).up.rate.Store(labRate); return l.client },
}

func forEachBottleneck(t *testing.T, f func(*overloadLab, store)) {
	for name, throttle := range bottlenecks {
		inOverloadLab(t, name, func(l *overloadLab) { f(l, throttle(l)) })
	}
}

// expectGoodput checks an overload by the calls a second that the store can take.
func (l *overloadLab) expectGoodput(what string, got *tally, over workload, capacity float64) {
	l.Helper()
	share := float64(got.ok) / over.length.Seconds() / capacity
	l.Logf("%s: %.0f %% of the capacity; %v", what, 100*share, got)
	if share < 0.8 || got.failed()-got.shed > got.failed()/10 {
		l.Errorf("%s: %.0f %% of the capacity; %v", what, 100*share, got)
	}
}

// expectPrompt checks that a put takes no longer than on an idle store.
func (l *overloadLab) expectPrompt(s store) {
	l.Helper()
	began := time.Now()
	l.check(putNoise(s, 0)(l.Context(), 0))
	if took := time.Since(began); took > 4*labSync {
		l.Errorf("a put after the load took %v", took)
	}
}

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
	const size = 64 << 10
	for name, read := range map[string]func(context.Context, store) error{
		"Get": func(ctx context.Context, s store) error {
			_, err := s.Get(ctx, "k")
			return err
		},
		"local Range": func(ctx context.Context, s store) (err error) {
			for _, err = range s.Range(ctx, raftstore.Range{Prefix: "k"}, raftstore.Local()) {
			}
			return err
		},
	} {
		inOverloadLab(t, name, func(l *overloadLab) {
			_, err := l.client.Put(l.Context(), "k", noise()[:size])
			l.check(err)
			held, err := l.client.Lock(l.Context(), "held")
			l.check(err)
			l.linkOf(l.client).down.rate.Store(labRate)

			over := workload{warmUp: 2 * time.Second, length: 5 * time.Second, deadline: time.Second}
			over.call = func(ctx context.Context, _ int) error { return read(ctx, l.client) }
			l.expectGoodput("reads", over.offer(5*labRate/size), over, labRate/size)
			l.check(held.Err())
			if l.client.Client.Stats().Shed == 0 {
				l.Error("the client counts no shed call")
			}
		})
	}
}

// The store is busy all the time, so no call ever shows the latency of an empty pipeline.
func TestThroughputOutlastsALongerCommit(t *testing.T) {
	scale.Gate(t)
	const commit = 300 * time.Millisecond
	for name, slowDown := range map[string]func(l *overloadLab, node string){
		"sync":       func(l *overloadLab, node string) { l.cluster.SlowDisk(node, commit) },
		"round trip": func(l *overloadLab, node string) { l.cluster.Delay(l.leader.Stats().Name, node, commit) },
	} {
		for _, at := range []string{"leader", "client"} {
			inOverloadLab(t, name+" "+at, func(l *overloadLab) {
				for _, node := range l.cluster.Names() {
					l.cluster.SlowDisk(node, 20*time.Millisecond)
				}
				defer time.AfterFunc(200*time.Millisecond, func() {
					for _, node := range l.cluster.Names() {
						slowDown(l, node)
					}
				}).Stop()

				s := map[string]store{"leader": l.leader, "client": l.client}[at]
				closed := workload{warmUp: 20 * commit, length: 20 * commit, call: putNoise(s, 256)}
				if perCommit := closed.loop(600).ok / 20; perCommit < 180 {
					l.Errorf("%d of 600 writes for each commit", perCommit)
				}
			})
		}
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

func TestBulkWritesCostNoLockAndNoSmallWrite(t *testing.T) {
	scale.Gate(t)
	forEachBottleneck(t, func(l *overloadLab, s store) {
		held, err := s.Lock(l.Context(), "held")
		l.check(err)

		beside := workload{warmUp: time.Second, length: 7 * time.Second, deadline: time.Second}
		small, locks, large, patient := beside, beside, beside, beside
		small.call, large.call = putNoise(s, 10), putNoise(s, 64<<10)
		patient.call, patient.deadline = putNoise(s, 100<<10), 0
		locks.call = func(ctx context.Context, i int) error {
			h, err := s.Lock(ctx, fmt.Sprint("lock", i))
			if err != nil {
				return err
			}
			return h.Release(l.Context())
		}
		locks.deadline = 2 * time.Second

		var got [4]*tally
		var loads sync.WaitGroup
		loads.Go(func() { got[0] = small.offer(100) })
		loads.Go(func() { got[1] = locks.offer(10) })
		loads.Go(func() { got[2] = large.offer(10 * labRate / (64 << 10)) })
		loads.Go(func() { got[3] = patient.loop(20) })
		loads.Wait()
		l.Logf("small: %v\nlocks: %v\nlarge: %v\npatient: %v", got[0], got[1], got[2], got[3])

		if got[0].failed() > 0 || got[1].failed() > 0 || held.Err() != nil {
			l.Errorf("small writes: %v; locks: %v; the lock that was held: %v", got[0], got[1], held.Err())
		}

		third := int(beside.length.Seconds()) * labRate / 3
		if got[2].ok*64<<10 < third || got[3].ok*100<<10 < third || got[3].failed() > 0 {
			l.Errorf("writes with a deadline: %v; without one: %v", got[2], got[3])
		}
	})
}

// One request takes longer than a lease may go without renewal, and than a peer may take to answer.
func TestHugeWriteCostsNoLock(t *testing.T) {
	scale.Gate(t)
	for name, pick := range map[string]func(l *overloadLab) store{
		"follower": func(l *overloadLab) store { return l.follower },
		"client":   func(l *overloadLab) store { return l.client },
	} {
		inOverloadLab(t, name, func(l *overloadLab) {
			s := pick(l)
			held, err := s.Lock(l.Context(), "held")
			l.check(err)
			l.linkOf(s).up.rate.Store(128 << 10)

			ctx, cancel := context.WithTimeout(l.Context(), 20*time.Second)
			defer cancel()
			l.check(errors.Join(putNoise(s, 1000<<10)(ctx, 0), putNoise(s, 1000<<10)(ctx, 1), held.Err()))
		})
	}
}

func TestGrantsStarveNoWrite(t *testing.T) {
	scale.Gate(t)
	inOverloadLab(t, "disks", func(l *overloadLab) {
		for _, name := range l.cluster.Names() {
			l.cluster.ThrottleDisk(name, 128<<10)
		}

		grants := workload{length: 3 * time.Second, deadline: time.Second}
		puts := workload{warmUp: time.Second, length: 2 * time.Second, deadline: time.Second}
		puts.call = putNoise(l.leader, 2<<10)
		grants.call = func(ctx context.Context, _ int) error {
			_, err := l.leader.GrantLease(ctx, 0, time.Hour)
			return err
		}

		var flood sync.WaitGroup
		flood.Go(func() {
			if got := grants.offer(15_000); got.shed == 0 {
				l.Errorf("the grants are no overload: %v", got)
			}
		})
		if got := puts.offer(10); got.failed() > 0 {
			l.Errorf("puts beside the grants: %v", got)
		}
		flood.Wait()
	})
}

func TestWritesThatFitAreNotShed(t *testing.T) {
	forEachBottleneck(t, func(l *overloadLab, s store) {
		// Each call waits for about two thirds of its deadline.
		queued := workload{length: 2 * time.Second, deadline: time.Second, call: putNoise(s, 32<<10)}
		if got := queued.loop(36); got.failed() > 0 {
			l.Error(got)
		}
	})
}

// The callers wait for each other, so their load fits again as soon as the others' has ended.
func TestSheddingEndsWithTheOverload(t *testing.T) {
	scale.Gate(t)
	forEachBottleneck(t, func(l *overloadLab, s store) {
		queued := workload{warmUp: 12 * time.Second, length: 2 * time.Second, deadline: time.Second}
		queued.call = putNoise(s, 32<<10)

		var burst sync.WaitGroup
		burst.Go(func() {
			others := workload{length: 2 * time.Second, deadline: time.Second, call: queued.call}
			if got := others.offer(300); got.shed == 0 {
				l.Errorf("the burst is no overload: %v", got)
			}
		})
		if got := queued.loop(24); got.failed() > 0 {
			l.Error(got)
		}
		burst.Wait()
	})
}

func TestElectionShedsNothing(t *testing.T) {
	for name, pick := range map[string]func(l *overloadLab) store{
		"follower": func(l *overloadLab) store { return l.follower },
		"client":   func(l *overloadLab) store { return l.client },
	} {
		for _, deadline := range []time.Duration{200 * time.Millisecond, time.Second, 3 * time.Second} {
			inOverloadLab(t, fmt.Sprint(name, " ", deadline), func(l *overloadLab) {
				for _, name := range l.cluster.Names() {
					l.cluster.SlowDisk(name, labSync)
				}
				leader := l.leader.Stats().Name
				defer time.AfterFunc(time.Second, func() { l.cluster.Crash(leader) }).Stop()

				steady := workload{length: 4 * time.Second, deadline: deadline, call: putNoise(pick(l), 16<<10)}
				if got := steady.offer(100); got.shed > 0 || got.ok < 150 {
					l.Error(got)
				}
			})
		}
	}
}

// A sync's time does not depend on its bytes here, so only the size of a burst limits the rate. One group for each
// sync would be 8 writes.
func TestLargeWritesShareASync(t *testing.T) {
	scale.Gate(t)
	for _, sync := range []time.Duration{10 * time.Millisecond, 200 * time.Millisecond} {
		inOverloadLab(t, sync.String(), func(l *overloadLab) {
			for _, name := range l.cluster.Names() {
				l.cluster.SlowDisk(name, sync)
			}

			for name, s := range map[string]store{"leader": l.leader, "follower": l.follower, "client": l.client} {
				l.check(putNoise(s, 0)(l.Context(), 0)) // it shows the time of a sync
				closed := workload{warmUp: 25 * sync, length: 12 * sync, call: putNoise(s, 32<<10)}
				perSync := closed.loop(64).ok / 12
				if perSync < 16 {
					l.Errorf("%s: %d of 64 writes for each sync", name, perSync)
				}
			}
		})
	}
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
