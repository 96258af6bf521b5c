package scenarios

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// slowFollowers each limit what the follower can store to labRate. The other two nodes are a quorum without it.
var slowFollowers = map[string]func(l *overloadLab){
	"disk": func(l *overloadLab) {
		l.cluster.SlowDisk(l.follower.Stats().Name, labSync)
		l.cluster.ThrottleDisk(l.follower.Stats().Name, labRate)
	},
	"link": func(l *overloadLab) { l.linkOf(l.follower).down.rate.Store(labRate) },
}

const laggingValue = 32 << 10

func TestGoodputAtASlowFollower(t *testing.T) {
	scale.Gate(t)
	for name, throttle := range slowFollowers {
		inOverloadLab(t, name, func(l *overloadLab) {
			throttle(l)
			over := workload{warmUp: time.Second, length: 3 * time.Second, deadline: 500 * time.Millisecond}
			over.call = putNoise(l.follower, laggingValue)
			l.expectGoodput("puts", over.offer(3*labRate/laggingValue), over, 0.9*labRate/laggingValue)
		})
	}
}

// outrunFollower offers the leader twice what the follower can store, for a while.
func (l *overloadLab) outrunFollower(length time.Duration) (wait func()) {
	var writer sync.WaitGroup
	load := workload{length: length, call: putNoise(l.leader, laggingValue)}
	writer.Go(func() { load.offer(2 * labRate / laggingValue) })
	return writer.Wait
}

// The follower's own writes are so few that its gate would admit them all.
func TestLaggingFollowerBeginsNoWriteInVain(t *testing.T) {
	for name, throttle := range slowFollowers {
		inOverloadLab(t, name, func(l *overloadLab) {
			throttle(l)
			l.check(putNoise(l.follower, 0)(l.Context(), 0))
			wait := l.outrunFollower(3 * time.Second)
			time.Sleep(2 * time.Second)

			const deadline = 200 * time.Millisecond
			for _, s := range []store{l.follower, l.client} {
				began := time.Now()
				err := putWithin(s, "shed", deadline)
				if took := time.Since(began); !errors.Is(err, raftstore.ErrOverloaded) || took < deadline/2 {
					l.Errorf("%s, after %v: %v", s.Stats().Name, took, err)
				}
			}
			if stats := l.follower.Stats(); stats.Shed != 2 || stats.Unknown != 0 {
				l.Errorf("the follower counts %d writes as shed, and %d as unknown", stats.Shed, stats.Unknown)
			}

			l.check(putWithin(l.follower, "patient", time.Minute))
			_, err := l.follower.Get(l.Context(), "patient", raftstore.Local())
			l.check(err)

			wait()
			if _, err := l.follower.Get(l.Context(), "shed"); !errors.Is(err, raftstore.ErrNotFound) {
				l.Errorf("reading the key of the writes that were shed: %v", err)
			}
			l.check(putWithin(l.follower, "caught up", deadline))
		})
	}
}

// The follower could go on renewing its lease, while none of its work gets done.
func TestLeadLeavesALaggingFollower(t *testing.T) {
	inOverloadLab(t, "disk", func(l *overloadLab) {
		ctx, cancel := context.WithTimeout(l.Context(), 20*time.Second)
		var leading sync.WaitGroup
		defer leading.Wait()
		defer cancel()

		leading.Go(func() {
			_ = l.follower.Lead(ctx, "job", nil, func(ctx context.Context, _ *raftstore.Held) error {
				for ctx.Err() == nil {
					time.Sleep(2 * time.Second) // the lag has grown by then, so no write is begun in vain
					if err := putWithin(l.follower, "work", 200*time.Millisecond); err != nil {
						return err
					}
				}
				return nil
			})
		})
		time.Sleep(100 * time.Millisecond)

		slowFollowers["disk"](l)
		defer l.outrunFollower(5 * time.Second)()

		soon, cancelSoon := context.WithTimeout(ctx, 4*time.Second)
		defer cancelSoon()
		hasLed := false
		_ = l.leader.Lead(soon, "job", nil, func(context.Context, *raftstore.Held) error { hasLed = true; return nil })
		if !hasLed {
			l.Error("the follower has kept the leadership")
		}
	})
}

func TestLaggingFollowerShedsNothingWithoutAQuorum(t *testing.T) {
	inOverloadLab(t, "disk", func(l *overloadLab) {
		slowFollowers["disk"](l)
		l.outrunFollower(2 * time.Second)()
		l.cluster.SlowDisk(l.follower.Stats().Name, 3*time.Second) // it cannot catch up with what it has got
		time.Sleep(time.Second)
		l.cluster.Cut(l.leader.Stats().Name, l.follower.Stats().Name)

		err := putWithin(l.follower, "k", 200*time.Millisecond)
		if !errors.Is(err, raftstore.ErrNoLeader) || errors.Is(err, raftstore.ErrOverloaded) {
			l.Error(err)
		}
	})
}

func putWithin(s store, key string, deadline time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	_, err := s.Put(ctx, key, nil)
	return err
}
