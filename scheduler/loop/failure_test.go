package loop

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

func TestPreemptorKeepsItsRoomWhileBindFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, allowedAt := &gangCluster{}, time.Now().Add(time.Minute)
		c.putNode("n1", 4)
		c.put(scheduler.Pod{Name: "low", Node: "n1"}, 4)
		c.preempt()
		c.bind = func(to scheduler.Placement) error {
			if to.Pod.Name == "vip" && time.Now().Before(allowedAt) {
				return errors.New("refused")
			}
			return nil
		}
		c.markSynced()

		cfg := c.config()
		cfg.Preempt = scheduler.PreemptLower
		runLoop(t, cfg, func() { advanceTime(2 * time.Minute) })

		if got := c.evicted(); len(got) != 1 || c.nodeOf("vip") != "n1" {
			t.Errorf("%d evictions, and the preemptor is on %q", len(got), c.nodeOf("vip"))
		}
	})
}

func TestPreemptorTriesEachNodeInTurn(t *testing.T) {
	for name, test := range map[string]struct {
		yields string
		after  time.Duration
	}{
		"the last victim goes":        {"3", 0},
		"the first victim goes later": {"1", 20 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, allowedAt := newBudgetCluster(), time.Now().Add(test.after)
				c.preempt()
				c.run(t, func(e Eviction) error {
					if e.Pod.Name != "low"+test.yields || time.Now().Before(allowedAt) {
						return errors.New("refused")
					}
					return nil
				}, func() { advanceTime(test.after + 15*time.Minute) })

				if got := c.nodeOf("vip"); got != "n"+test.yields {
					t.Errorf("the preemptor is on %q", got)
				}
			})
		})
	}
}
