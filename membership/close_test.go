package membership_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// Close may be called at any time from any goroutine. Afterwards no event is delivered and no call succeeds.
func TestCloseAtAnyMoment(t *testing.T) {
	forEachSeed(t, 5, func(t *testing.T, seed uint64) {
		simulate(t, seed, memnet.Link{Latency: lan.Latency, Jitter: lan.Jitter, Loss: 0.1}, func(c *cluster) {
			pace := time.Duration(1 + seed%uint64(max(5, scale.N(5))))
			for i := range scale.ForRace(12, 6) {
				c.open(nodeName(i), nodeName(i), c.seeds(3))
				time.Sleep(pace * 37 * time.Millisecond)
			}

			c.nodes[0].crash() // probes and suspicion are under way
			for i, n := range c.nodes[1:] {
				time.Sleep(time.Duration(i) * pace * 53 * time.Millisecond)
				if i%3 == 0 {
					go n.Leave(c.t.Context())
					time.Sleep(time.Duration(i) * 11 * time.Millisecond)
				}

				if n.Err() != nil && i%3 != 0 {
					t.Errorf("%s: Err before Close: %v", n.name, n.Err())
				}

				go n.Close()
				t0 := time.Now()
				n.close()
				if d := time.Since(t0); d > 100*time.Millisecond {
					t.Errorf("%s: Close took %v", n.name, d)
				}

				n.mu.Lock()
				events := len(n.log)
				n.mu.Unlock()

				time.Sleep(time.Second)
				if len(n.log) != events {
					t.Errorf("%s: event after Close", n.name)
				}

				<-n.Done()
				for what, err := range map[string]error{
					"Err": n.Err(), "Set": n.Set(func(a *membership.Attributes) { a.Cordoned = true }),
					"Forget": n.Forget(c.t.Context(), "x"), "WaitReady": n.WaitReady(t.Context(), 1),
				} {
					if !errors.Is(err, clusterparts.ErrClosed) {
						t.Errorf("%s after Close: %v", what, err)
					}
				}
			}
		})
	})
}

// lingering is a network that leaks a goroutine when it dials.
type lingering struct {
	clusterparts.Network
	dials *atomic.Int32
	stop  chan struct{}
	wg    *sync.WaitGroup
}

func (l lingering) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	l.dials.Add(1)
	l.wg.Go(func() { <-l.stop })
	return l.Network.DialContext(ctx, network, addr)
}

// Close stops waiting, with a warning, for goroutines that a Network started from a memberlist goroutine.
func TestCloseGivesUp(t *testing.T) {
	var b bytes.Buffer
	simulate(t, 1, lan, func(c *cluster) {
		l := lingering{dials: &atomic.Int32{}, stop: make(chan struct{}), wg: &sync.WaitGroup{}}
		c.edit = func(cfg *membership.Config) {
			if cfg.Name == nodeName(0) {
				l.Network = cfg.Network
				cfg.Network, cfg.Logger = l, slog.New(slog.NewTextHandler(&b, nil))
			}
		}

		c.form(2, 1, 0, 3*time.Second)
		l.dials.Store(0)
		c.nodes[1].crash() // memberlist falls back to a TCP probe

		c.within(20*time.Second, "dial", func() string {
			if l.dials.Load() == 0 {
				return "not yet"
			}
			return ""
		})

		t0 := time.Now()
		c.nodes[0].close()
		if d := time.Since(t0); d < 1500*time.Millisecond || d > 3*time.Second {
			t.Errorf("Close took %v", d)
		}

		close(l.stop)
		l.wg.Wait()
	})

	out := b.String()
	if strings.Count(out, "level=WARN msg=\"memberlist goroutines are still running after Close\"") != 1 {
		t.Errorf("not said once:\n%s", out)
	}
}
