package raftstore_test

import (
	"context"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestWritesGoOnAfterTransfersToADeadVoter(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		leader, dead := c.Leader(), c.Follower().Stats().Name
		c.Kill(dead)
		mustPut(t, ctx, leader, "k", "missed")

		for range 3 {
			if err := leader.TransferLeadership(ctx, dead); err == nil {
				t.Fatal("the transfer to a dead voter succeeded")
			}
			mustPut(t, timeoutContext(t, 10*time.Second), leader, "k", "later")
		}

		if err := leader.TransferLeadership(ctx, ""); err != nil {
			t.Errorf("the transfer to the live voter: %v", err)
		}
	})
}
