package raftstore_test

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// A killed leader is replaced well before the heartbeat timeout. A briefly paused leader is not replaced.
func TestLeaderKilled(t *testing.T) {
	for _, n := range []int{2, 3, 5} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, n)
			for range fullOrQuick(5, 2) {
				time.Sleep(time.Second)
				lead := c.Leader()
				name, term := lead.Stats().Name, lead.Stats().Term
				other := c.Follower()
				c.Kill(name)

				begin := time.Now()
				if n == 2 {
					time.Sleep(2 * time.Second)
					if other.Stats().Leading {
						t.Error("one of two leads alone")
					}
				} else {
					mustPut(t, ctx, other, "k", "v")
					if d := time.Since(begin); d > 200*time.Millisecond { // an election takes 500 ms at least
						t.Errorf("of %d: the next put came after %v", n, d)
					}
				}

				c.Restart(name)
				c.Ready()
				if n > 2 && c.Leader().Stats().Term > term+2 {
					t.Errorf("of %d: term %d after %d", n, c.Leader().Stats().Term, term)
				}
			}

			lead := c.Leader()
			c.Pause(lead.Stats().Name)
			time.Sleep(200 * time.Millisecond)
			c.Resume(lead.Stats().Name)
			time.Sleep(2 * time.Second)
			if c.Leader() != lead {
				t.Errorf("of %d: a leader that was paused for a moment is given up", n)
			}
		})
	}
}

// refusingNetwork can refuse connections to an address, as a firewall does, and break established ones.
type refusingNetwork struct {
	clusterparts.Network
	refused atomic.Value // string

	mu    sync.Mutex
	conns []net.Conn
}

type trackingListener struct {
	net.Listener
	w *refusingNetwork
}

func (l trackingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.w.mu.Lock()
		l.w.conns = append(l.w.conns, c)
		l.w.mu.Unlock()
	}
	return c, err
}

func (w *refusingNetwork) Listen(ctx context.Context, network, addr string) (net.Listener, error) {
	l, err := w.Network.Listen(ctx, network, addr)
	return trackingListener{l, w}, err
}

func (w *refusingNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if addr == w.refused.Load() {
		return nil, syscall.ECONNREFUSED
	}
	return w.Network.DialContext(ctx, network, addr)
}

func (w *refusingNetwork) breakAll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		_ = c.Close()
	}
	w.conns = nil
}

// A firewall makes the leader look dead to one follower. The other voters do not confirm it, so there is no election.
func TestFastFailoverNeedsMajority(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		walls := map[string]*refusingNetwork{}
		c := raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) {
			w := &refusingNetwork{Network: cfg.Network}
			cfg.Network, walls[cfg.Name] = w, w
		}))

		lead := c.Leader()
		term := lead.Stats().Term
		w := walls[c.Follower().Stats().Name]
		w.refused.Store(lead.Addr().String())

		for range 10 {
			w.breakAll()
			time.Sleep(300 * time.Millisecond)
			mustPut(t, ctx, lead, "k", "v")
		}

		if st := lead.Stats(); !st.Leading || st.Term != term {
			t.Errorf("leads %v, in term %d after %d", st.Leading, st.Term, term)
		}
	})
}
