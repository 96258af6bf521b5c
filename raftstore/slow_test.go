package raftstore_test

import (
	"context"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// A process that is starved of CPU runs now and then.
func TestLeaderOutlastsPausesBelowTheHeartbeatTimeout(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		term := c.Leader().Stats().Term
		for range 20 {
			for _, name := range c.Names() {
				c.Pause(name)
			}
			time.Sleep(350 * time.Millisecond)
			for _, name := range c.Names() {
				c.Resume(name)
			}
			time.Sleep(30 * time.Millisecond)
		}

		mustPut(t, ctx, c.Any(), "k", "")
		if c.Leader().Stats().Term != term {
			t.Errorf("%d elections", c.Leader().Stats().Term-term)
		}
	})
}
