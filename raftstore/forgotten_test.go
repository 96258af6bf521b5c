package raftstore_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func crashAndForget(t *testing.T, c *raftstoretest.Cluster, name string) {
	t.Helper()
	c.Crash(name)
	if err := c.Leader().Forget(t.Context(), name); err != nil {
		t.Fatal(err)
	}
	time.Sleep(2 * time.Second)
}

func expectToStayOut(c *raftstoretest.Cluster, name string) {
	c.Restart(name)
	c.Until("it stops", func() bool { return errors.Is(c.Node(name).Err(), raftstore.ErrRemoved) })
}

func TestForgottenNodeStaysOutAfterAllHaveRestarted(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		c := raftstoretest.New(t, 3)
		lost, others := c.Names()[0], c.Names()[1:]
		crashAndForget(t, c, lost)

		for _, name := range others {
			c.Crash(name)
		}
		for _, name := range others {
			c.Restart(name)
		}

		expectToStayOut(c, lost)
	})
}

func TestEarlierRemovalsCostNoTrafficAndReachNewNodes(t *testing.T) {
	scale.Gate(t)

	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		c := raftstoretest.New(t, 3)
		lost := c.Names()[0]
		crashAndForget(t, c, lost)

		var idleBytes [2]uint64
		for round := range idleBytes {
			for range 12 {
				name := c.Add(func(cfg *raftstore.Config) { cfg.Learner = true })
				c.Ready()
				crashAndForget(t, c, name)
			}

			time.Sleep(time.Minute)
			before := c.Traffic()
			time.Sleep(time.Minute)
			idleBytes[round] = c.Traffic() - before
		}
		if idleBytes[1] > idleBytes[0]*11/10 {
			t.Errorf("the idle traffic has grown from %d to %d bytes", idleBytes[0], idleBytes[1])
		}

		newcomer := c.Add(nil)
		c.Until("the new node votes", func() bool { return c.Node(newcomer).Stats().Voters == 3 })
		if err := c.Leader().TransferLeadership(t.Context(), newcomer); err != nil {
			t.Fatal(err)
		}

		expectToStayOut(c, lost)
	})
}
