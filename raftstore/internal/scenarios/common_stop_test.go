package scenarios

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// saveAtTheEnd returns a function for Lead that writes some time after its context has ended.
func saveAtTheEnd(t *testing.T, s *raftstore.Store, after time.Duration) func(context.Context, *raftstore.Held) error {
	return func(ctx context.Context, held *raftstore.Held) error {
		<-ctx.Done()
		time.Sleep(after)

		saving, cancel := context.WithTimeout(context.WithoutCancel(ctx), 4*time.Second)
		defer cancel()
		if _, err := s.Put(saving, "saved", nil, raftstore.If(held.Fence())); err != nil {
			t.Errorf("saving: %v", err)
		}
		return nil
	}
}

func TestAStopOfAllKeepsTheLastSave(t *testing.T) {
	stops := map[string]func(*raftstore.Store, context.Context) error{
		"GracefulStop": (*raftstore.Store).GracefulStop, "Shutdown": (*raftstore.Store).Shutdown,
	}

	for name, stop := range stops {
		for _, voters := range []int{3, 5} {
			for slowest := range voters {
				t.Run(fmt.Sprint(name, "/", voters, "/", slowest), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						stopAllWhileOneSaves(t, raftstoretest.New(t, voters), slowest, stop)
					})
				})
			}
		}
	}
}

func stopAllWhileOneSaves(
	t *testing.T, c *raftstoretest.Cluster, slowest int, stop func(*raftstore.Store, context.Context) error,
) {
	const saveTakes = 8 * time.Second
	signal, terminate := context.WithCancel(t.Context())

	var programs sync.WaitGroup
	for i, s := range c.Stores() {
		programs.Go(func() {
			if i == slowest {
				s.Lead(signal, "job", nil, saveAtTheEnd(t, s, saveTakes))
			}
			<-signal.Done()
			time.Sleep(time.Duration(i) * time.Millisecond)

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if err := stop(s, ctx); err != nil {
				t.Errorf("stopping node %d: %v", i, err)
			}
		})
	}

	time.Sleep(5 * time.Second)
	began := time.Now()
	terminate()
	programs.Wait()
	if took := time.Since(began); took > saveTakes+3*time.Second {
		t.Errorf("the stop has taken %v", took)
	}
}

func TestAStopOfAllOutlastsAStallOfTheSlowest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		time.AfterFunc(6*time.Second, func() {
			c.Pause("n2")
			time.Sleep(2 * time.Second)
			c.Resume("n2")
		})
		stopAllWhileOneSaves(t, c, 2, (*raftstore.Store).GracefulStop)
	})
}

func TestAStopThatLeavesAQuorumWaitsForNoOtherSave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		saver := c.Leader()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()

		var leading sync.WaitGroup
		defer leading.Wait()
		leading.Go(func() { saver.Lead(ctx, "job", nil, saveAtTheEnd(t, saver, time.Minute)) })
		time.Sleep(6 * time.Second)

		began := time.Now()
		if err := c.Follower().GracefulStop(t.Context()); err != nil || time.Since(began) > time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestALeaderThatHasJustBeenCutOffDoesNotHearItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := raftstoretest.New(t, 3)
		time.Sleep(10 * time.Second)
		leader := c.Leader()
		c.Partition([]string{leader.Stats().Name})
		defer c.Heal()

		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		if err := leader.GracefulStop(ctx); !errors.Is(err, raftstore.ErrNoMajority) {
			t.Errorf("the stop returns %v", err)
		}
	})
}
