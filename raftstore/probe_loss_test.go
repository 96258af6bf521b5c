package raftstore_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// synDropper delays a dial as the loss of its SYN does.
type synDropper struct {
	clusterparts.Network
	dropsNext *atomic.Bool
}

func (n synDropper) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if n.dropsNext.Swap(false) && !retry.Sleep(ctx, 1100*time.Millisecond) {
		return nil, ctx.Err()
	}
	return n.Network.DialContext(ctx, network, addr)
}

func TestOneLostSYNFailsNoProbe(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		var dropsNext atomic.Bool
		c := raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.Network, cfg.HeartbeatTimeout = synDropper{cfg.Network, &dropsNext}, 500*time.Millisecond
		}))
		time.Sleep(7 * time.Second)

		dropsNext.Store(true)
		if q, err := c.Leader().CheckQuorum(ctx); err != nil || q.FailureTolerance() != 1 || dropsNext.Load() {
			t.Errorf("the quorum is %+v, %v", q, err)
		}
	})
}
