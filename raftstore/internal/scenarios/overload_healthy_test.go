package scenarios

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestWritesThatFitAreNotShed(t *testing.T) {
	forEachBottleneck(t, func(l *overloadLab, s store) {
		// Each call waits for about two thirds of its deadline.
		queued := workload{length: 2 * time.Second, deadline: time.Second, call: putNoise(s, 32<<10)}
		if got := queued.loop(36); got.failed() > 0 {
			l.Error(got)
		}
	})
}

// A write takes one or two round trips, and sometimes more, so some miss this deadline however light the load is.
func TestMissedDeadlineOnALongLinkIsNoOverload(t *testing.T) {
	for _, at := range []string{"follower", "client"} {
		inOverloadLab(t, at, func(l *overloadLab) {
			const roundTrip = 40 * time.Millisecond
			l.check(putNoise(l.at(at), 0)(l.Context(), 0)) // the gate has known a shorter way
			for _, node := range l.cluster.Names() {
				l.cluster.Delay(l.leader.Stats().Name, node, roundTrip/2)
			}
			l.check(putNoise(l.at(at), 0)(l.Context(), 0))

			light := workload{length: 3 * time.Second, deadline: 2 * roundTrip, call: putNoise(l.at(at), 256)}
			if got := light.offer(100); got.shed > got.ok/4 || got.unknown == 0 {
				l.Error(got)
			}
		})
	}
}

// The disks are busy all the time, so a call first waits for the commit before its own. That is no overload either.
func TestDeadlineOfThreeCommitsIsNoOverload(t *testing.T) {
	for _, at := range []string{"leader", "follower", "client"} {
		inOverloadLab(t, at, func(l *overloadLab) {
			const syncTime, size = 40 * time.Millisecond, 4 << 10
			l.throttleDisks()
			l.slowSyncs(syncTime)
			workload{length: 2 * time.Second, call: putNoise(l.at(at), 0)}.loop(1) // they show the time of a sync

			light := workload{warmUp: time.Second, length: 10 * time.Second, call: putNoise(l.at(at), size)}
			light.deadline = 3 * (syncTime + size*time.Second/labRate)
			if got := light.offer(labRate / 5 / size); got.failed() > got.ok*2/5 {
				l.Error(got)
			}
		})
	}
}

// The callers do not wait for each other, so a batch that waits for them to come back only leaves the disks idle.
func TestSteadyArrivalsTakeTwoSyncs(t *testing.T) {
	for _, at := range []string{"leader", "follower"} {
		inOverloadLab(t, at, func(l *overloadLab) {
			const syncTime = 20 * time.Millisecond
			l.slowSyncs(syncTime)

			var slow atomic.Int64
			steady := workload{length: 50 * syncTime}
			steady.call = func(ctx context.Context, i int) error {
				began := time.Now()
				err := putNoise(l.at(at), 10)(ctx, i)
				if time.Since(began) > syncTime*17/8 {
					slow.Add(1)
				}
				return err
			}

			if got := steady.offer(1000); got.failed() > 0 || int(slow.Load()) > got.ok/6 {
				l.Errorf("%v; %d took over two syncs", got, slow.Load())
			}
		})
	}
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
	for _, name := range []string{"follower", "client"} {
		for _, deadline := range []time.Duration{200 * time.Millisecond, time.Second, 3 * time.Second} {
			inOverloadLab(t, fmt.Sprint(name, " ", deadline), func(l *overloadLab) {
				l.slowSyncs(labSync)
				leader := l.leader.Stats().Name
				defer time.AfterFunc(time.Second, func() { l.cluster.Crash(leader) }).Stop()

				steady := workload{length: 4 * time.Second, deadline: deadline, call: putNoise(l.at(name), 16<<10)}
				if got := steady.offer(100); got.shed > 0 || got.ok < 150 {
					l.Error(got)
				}
			})
		}
	}
}

// Without a quorum the window fills and calls wait until their end, as they would under overload.
func TestOutageShedsNothing(t *testing.T) {
	for _, name := range []string{"follower", "client"} {
		inOverloadLab(t, name, func(l *overloadLab) {
			l.check(putNoise(l.at(name), 0)(l.Context(), 0))
			for _, other := range l.cluster.Names() {
				if other != l.follower.Stats().Name {
					l.cluster.Crash(other)
				}
			}

			steady := workload{length: 2 * time.Second, deadline: 500 * time.Millisecond}
			steady.call = putNoise(l.at(name), 64<<10)
			if got := steady.offer(100); got.shed > 0 || got.noLeader < got.failed()*9/10 {
				l.Error(got)
			}
		})
	}
}

// A sync's time does not depend on its bytes here, so only the size of a burst limits the rate. One group for each
// sync would be 8 writes.
func TestLargeWritesShareASync(t *testing.T) {
	scale.Gate(t)
	for _, sync := range []time.Duration{10 * time.Millisecond, 200 * time.Millisecond} {
		inOverloadLab(t, sync.String(), func(l *overloadLab) {
			l.slowSyncs(sync)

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
				l.slowSyncs(20 * time.Millisecond)
				defer time.AfterFunc(200*time.Millisecond, func() {
					for _, node := range l.cluster.Names() {
						slowDown(l, node)
					}
				}).Stop()

				s := l.at(at)
				closed := workload{warmUp: 20 * commit, length: 20 * commit, call: putNoise(s, 256)}
				if perCommit := closed.loop(600).ok / 20; perCommit < 120 {
					l.Errorf("%d of 600 writes for each commit", perCommit)
				}
			})
		}
	}
}

// Light traffic with short deadlines, and a hiccup, must not make the store look slow.
func TestIdleStoreTakesABurst(t *testing.T) {
	for _, at := range []string{"leader", "client"} {
		inOverloadLab(t, at, func(l *overloadLab) {
			const syncTime, deadline = 20 * time.Millisecond, 200 * time.Millisecond
			s := l.at(at)
			for _, d := range []time.Duration{300 * time.Millisecond, syncTime} {
				l.slowSyncs(d)
				workload{length: 2 * time.Second, deadline: deadline, call: putNoise(s, 10)}.offer(3)
			}

			var got tally
			var burst sync.WaitGroup
			once := workload{length: time.Minute, deadline: deadline, call: putNoise(s, 4<<10)}
			for i := range 100 {
				burst.Go(func() { once.callOnce(time.Now(), i, &got) })
			}
			burst.Wait()

			if got.ok != 100 {
				l.Error(&got)
			}
		})
	}
}
