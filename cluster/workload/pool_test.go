package workload

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

func TestEarlierTakesDoNotHastenABadRollout(t *testing.T) {
	for _, rebalance := range []bool{false, true} {
		inPoolLab(t, func(l *poolLab) {
			s := Set{Pool: &Pool{Buffer: 3}, Rebalance: rebalance, ProgressDeadline: 10 * time.Second}
			l.rollOut(s)
			l.take(TakeOptions{})
			l.expectCounts(3, 1)

			s.Pod.Image = "bad"
			l.check(l.Sets.Put(l.Context(), labPool, s))
			time.Sleep(time.Minute)

			if status, _ := l.Sets.Status(l.Context(), labPool); status.Ready != 3 || status.State != Stalled {
				l.Errorf("with Rebalance %v, the set is %s with %d ready pods", rebalance, status.State, status.Ready)
			}
		})
	}
}

// No pod becomes available within the test, so only the take lets the rollout go on.
func TestOneTakeAdvancesARolloutByOnePod(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		s := Set{Pool: &Pool{Buffer: 3}, Rebalance: true, MinReady: 40 * time.Second}
		l.rollOut(s)

		s.Pod.Image = "new"
		l.check(l.Sets.Put(l.Context(), labPool, s))
		l.expectCounts(4, 0)

		l.take(TakeOptions{})
		if status := l.expectCounts(4, 1); status.Updated != 2 {
			l.Errorf("%d pods are updated, want 2", status.Updated)
		}
	})
}

func TestTakeGivesNoPodThatADrainWouldDelete(t *testing.T) {
	inPoolLab(t, func(l *poolLab) {
		putNode := func(row string) { l.check(l.store.Put(l.Context(), schema.Nodes+"n1", []byte(row))) }
		l.rollOut(Set{Pool: &Pool{Buffer: 2, Max: 2}})
		putNode(`{"draining":true,"status":{"state":"Up"}}`)

		_, err := l.Sets.Take(l.Context(), labPool, TakeOptions{NoWait: true})
		l.expectError(err, ErrNoPod, "drained")
		l.take(TakeOptions{NoWait: true, Protected: true})

		time.AfterFunc(time.Second, func() { putNode(`{"status":{"state":"Up"}}`) })
		l.check(l.Sets.Take(l.within(2*time.Second), labPool, TakeOptions{}))
	})
}
