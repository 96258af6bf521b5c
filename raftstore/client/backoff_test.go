package client_test

import (
	"context"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// dialLog is a network that records the times of its dials.
type dialLog struct {
	clusterparts.Network

	mu    sync.Mutex
	times []time.Time
}

func (d *dialLog) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	d.mu.Lock()
	d.times = append(d.times, time.Now())
	d.mu.Unlock()
	return d.Network.DialContext(ctx, network, addr)
}

// take returns the dials since the last call.
func (d *dialLog) take() (times []time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	times, d.times = d.times, nil
	return times
}

// openLogged starts a client that knows all nodes.
func (l *lab) openLogged() (*client.Client, *dialLog) {
	dials := &dialLog{Network: l.Network("app")}
	cfg := client.Config{Network: dials}
	for _, name := range l.Names() {
		cfg.Servers = append(cfg.Servers, l.Addr(name))
	}

	c := must(client.Open(cfg))
	l.Cleanup(func() { c.Close() })
	return c, dials
}

// connectLogged is openLogged, and gives the client the time to choose its server.
func (l *lab) connectLogged() (*client.Client, *dialLog) {
	c, dials := l.openLogged()
	l.check(c.WaitReady(l.ctx))
	time.Sleep(2 * time.Second)
	return c, dials
}

// separateNodes leaves the nodes without a leader, and all of them within the client's reach.
func (l *lab) separateNodes() {
	l.Partition([]string{"app", "n0"}, []string{"app", "n1"}, []string{"app", "n2"})
}

func TestConnectDialsEachServerOnce(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		_, dials := l.connectLogged()
		if n := len(dials.take()); n != 3 {
			l.Errorf("the client has dialed %d times", n)
		}
	})
}

// The nearest server is not the first to be ready, since it is far from the leader.
func TestFirstSearchRevealsANearerServer(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		nearest := l.followerName()
		for _, other := range l.othersThan(nearest) {
			l.Delay("app", other, 5*time.Millisecond)
			l.Delay(nearest, other, 100*time.Millisecond)
		}

		c, _ := l.connectLogged()
		if stats := c.Stats(); stats.Server != nearest || stats.Moves != 1 {
			l.Errorf("%+v", stats)
		}
	})
}

func TestClientsStayQuietWithoutALeader(t *testing.T) {
	scale.Gate(t)

	inLab(t, 3, func(l *lab) {
		_, dials := l.connectLogged()
		dials.take()
		l.separateNodes()

		for minute, limit := range []int{18, 6} {
			time.Sleep(time.Minute)
			if n := len(dials.take()); n > limit {
				l.Errorf("the client has dialed %d times in minute %d; want at most %d", n, minute, limit)
			}
		}
	})
}

func TestClientsWithoutAServerRedialApart(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		l.Stop("n0")
		_, first := l.openLogged()
		_, second := l.openLogged()
		time.Sleep(10 * time.Second)

		coincide := func(a, b time.Time) bool { return a.Sub(b).Abs() < 50*time.Millisecond }
		if times := first.take(); slices.EqualFunc(times, second.take(), coincide) {
			l.Errorf("both have dialed at %v", times)
		}
	})
}

// The quorum comes back without the client's server, at any point of a search.
func TestLongOutageDoesNotDelayTheMove(t *testing.T) {
	scale.Gate(t)

	const timeout = 2 * time.Second // the default

	for _, outage := range []time.Duration{0, 3 * time.Second, 20 * time.Second, 100 * time.Second} {
		for _, restarts := range []bool{false, true} {
			inLab(t, 3, func(l *lab) {
				c, _ := l.connectLogged()
				server := c.Stats().Server
				others := l.othersThan(server)

				l.separateNodes()
				if restarts {
					l.Kill(others[0])
					l.Kill(others[1])
				}
				time.Sleep(outage)

				l.Partition([]string{"app", server}, append(others, "app"))
				limit := timeout
				if restarts {
					l.Restart(others[0])
					l.Restart(others[1])
					limit = 2 * timeout // for the next dial
				}

				l.check(l.Node(others[0]).WaitReady(l.ctx))
				began := time.Now()
				l.Until("it has moved", func() bool { return c.Stats().Server != server })
				if took := time.Since(began); took > limit {
					l.Errorf("after %v, with restarts %t, the move took %v", outage, restarts, took)
				}
			})
		}
	}
}
