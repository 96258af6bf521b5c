package raftstore_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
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

// A transfer can begin during the probes that precede a demotion. If its successor then lost the vote, the transfer
// would hold up all writes until its timeout.
func TestNoDemotionDuringATransfer(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 5)
		leader, successor := c.Leader(), c.Follower()
		time.Sleep(10 * time.Second) // the disks come to rest

		var beginTransfer sync.Once
		c.Disk(leader.Stats().Name).Intercept(func(disk.Op) disk.Fault { // the probe
			beginTransfer.Do(func() { raftstore.SetTransferring(leader, true) })
			return disk.Fault{}
		})

		demoted := make(chan error, 1)
		go func() { demoted <- successor.RequestDemotion(ctx) }()

		time.Sleep(3 * time.Second)
		if voters := leader.Stats().Voters; voters != 5 {
			t.Errorf("%d voters during the transfer, want 5", voters)
		}

		raftstore.SetTransferring(leader, false)
		if err := <-demoted; err != nil {
			t.Errorf("the demotion after the transfer: %v", err)
		}
	})
}
