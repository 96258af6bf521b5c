package heartbeat

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestOneRegistrationSufficesHoweverSlowItsSteps(t *testing.T) {
	for name, slow := range map[string]struct{ write, load time.Duration }{
		"writes take half a lease": {write: 4 * time.Second},
		"writes outlast the lease": {write: 12 * time.Second},
		"the rows load for long":   {load: 10 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := raftstoretest.New(t, 1)
				store, timings := c.Leader(), timing.For(30*time.Second)
				c.SlowDisk(c.Names()[0], slow.write)
				defer c.SlowDisk(c.Names()[0], 0)

				nodes := state.NewTables(state.Config{Store: store}).Nodes
				h := New(Config{
					Registry:   &Row{Store: store, Nodes: nodes, Node: "n1", Timings: timings},
					Replica:    store,
					Timings:    timings,
					Renewals:   6,
					Attributes: func() state.NodeAttributes { return state.NodeAttributes{} },
					BeforeJoin: func(context.Context) error { return nil },
					WaitLoaded: func(ctx context.Context, _ uint64) error { time.Sleep(slow.load); return ctx.Err() },

					WaitLocally:  store.WaitRevision,
					CaughtUp:     func(Session) {},
					Ready:        func() {},
					LeaseChanged: func() {},
					Repeat: func(ctx context.Context, _ string, session func(context.Context) error) {
						if err := session(ctx); ctx.Err() == nil {
							t.Errorf("the session has ended: %v", err)
						}
					},
				})

				ctx, stop := context.WithCancel(t.Context())
				var running sync.WaitGroup
				defer running.Wait()
				defer stop()
				running.Go(func() { h.Run(ctx) })

				// A registration takes the time of 5 to 15 syncs, which varies from run to run.
				time.Sleep(slow.load + time.Minute + 40*slow.write)
				if wait := h.DescribeWait(); wait != "" {
					t.Error(wait)
				}
			})
		})
	}
}
