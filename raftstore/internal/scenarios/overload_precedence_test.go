package scenarios

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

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
	for _, name := range []string{"follower", "client"} {
		inOverloadLab(t, name, func(l *overloadLab) {
			s := l.at(name)
			held, err := s.Lock(l.Context(), "held")
			l.check(err)
			l.linkOf(s).up.rate.Store(128 << 10)

			ctx, cancel := context.WithTimeout(l.Context(), 20*time.Second)
			defer cancel()
			l.check(errors.Join(putNoise(s, 1000<<10)(ctx, 0), putNoise(s, 1000<<10)(ctx, 1), held.Err()))
		})
	}
}

func TestSmallWriteOvertakesAHugeOneInAClientsLink(t *testing.T) {
	inOverloadLab(t, "client", func(l *overloadLab) {
		l.linkOf(l.client).up.rate.Store(128 << 10)
		huge := make(chan error, 1)
		go func() { huge <- putNoise(l.client, 1000<<10)(l.Context(), 0) }()

		time.Sleep(time.Second)
		l.check(errors.Join(putWithin(l.client, "small", time.Second), <-huge))
	})
}

func TestGrantsStarveNoWrite(t *testing.T) {
	scale.Gate(t)
	inOverloadLab(t, "disks", func(l *overloadLab) {
		for _, name := range l.cluster.Names() {
			l.cluster.ThrottleDisk(name, 128<<10)
		}

		// The first window is sized for a faster disk. This one needs two seconds for it, which delays any call.
		grants := workload{length: 7 * time.Second, deadline: time.Second}
		puts := workload{warmUp: 4 * time.Second, length: 3 * time.Second, deadline: 2 * time.Second}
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

func TestBulkMakesWayForShortDeadlines(t *testing.T) {
	scale.Gate(t)
	forEachBottleneck(t, func(l *overloadLab, s store) {
		bulk := workload{warmUp: time.Second, length: 3 * time.Second, call: putNoise(s, 32<<10)}
		small := bulk
		small.deadline, small.call = 200*time.Millisecond, putNoise(s, 10)

		var loads sync.WaitGroup
		loads.Go(func() {
			if got := bulk.loop(16); got.ok*32<<10 < 3*labRate/2 {
				l.Errorf("bulk: %v", got)
			}
		})
		if got := small.offer(100); got.failed() > got.ok/20 {
			l.Errorf("small writes: %v", got)
		}
		loads.Wait()
	})
}

func TestBulkCannotPassForALock(t *testing.T) {
	inOverloadLab(t, "disks", func(l *overloadLab) {
		lease, err := l.leader.Grant(l.Context(), time.Minute)
		l.check(err)
		l.throttleDisks()

		bulk := workload{length: time.Second}
		bulk.call = func(ctx context.Context, _ int) error {
			key := fmt.Sprintf("k/%016x", lease.ID())
			_, err := l.leader.Put(ctx, key, noise()[:64<<10], raftstore.OnLease(lease.ID()))
			return err
		}

		var loading sync.WaitGroup
		defer loading.Wait()
		loading.Go(func() { bulk.loop(100) })

		time.Sleep(500 * time.Millisecond)
		began := time.Now()
		_, err = l.leader.Lock(l.Context(), "lock")
		if took := time.Since(began); err != nil || took > time.Second {
			l.Errorf("the lock took %v: %v", took, err)
		}
	})
}

// The kernel and a proxy take megabytes at once, so the client's writes never block.
func TestBuffersOfANarrowLinkCostNoLock(t *testing.T) {
	scale.Gate(t)
	inOverloadLab(t, "client", func(l *overloadLab) {
		link := l.linkOf(l.client)
		link.up.rate.Store(1 << 20)
		c := l.connect("buffered", newBufferedNetwork(l.T, link), l.follower)

		held, err := c.Lock(l.Context(), "held")
		l.check(err)

		bulk := workload{length: 15 * time.Second, call: putNoise(c, 100<<10)}
		var loading sync.WaitGroup
		loading.Go(func() { bulk.loop(64) })
		small := workload{length: bulk.length, call: putNoise(c, 10)}
		if got := small.loop(1); got.slowest > time.Second || held.Err() != nil {
			l.Errorf("small writes: %v; the lock: %v", got, held.Err())
		}
		loading.Wait()
	})
}
