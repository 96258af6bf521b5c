package scenarios

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// overload makes all servers slow for their workers, while their kernels still accept connections.
type overload struct {
	lag                  atomic.Int64 // a time.Duration, until a server reads what a worker has written
	byWorkers, toWorkers atomic.Int64 // connection attempts
}

func (o *overload) configure(c *cluster.Config) {
	c.Network = overloadedNetwork{c.Network, o, strings.HasPrefix(c.Name, "w")}
}

// countAttempts returns the connection attempts of a period with that lag.
func (o *overload) countAttempts(lag, period time.Duration) (byWorkers, toWorkers int64) {
	o.lag.Store(int64(lag))
	o.byWorkers.Store(0)
	o.toWorkers.Store(0)

	time.Sleep(period)
	o.lag.Store(0)
	return o.byWorkers.Load(), o.toWorkers.Load()
}

type overloadedNetwork struct {
	clusterparts.Network
	*overload
	isWorker bool
}

func (n overloadedNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	to, _ := netip.ParseAddrPort(address)
	if n.isWorker {
		n.byWorkers.Add(1)
	} else if to.Addr().Is4() && to.Addr().As4()[3] > 3 { // the servers are the first hosts
		n.toWorkers.Add(1)
	}

	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil || !n.isWorker {
		return c, err
	}
	return &laggingConn{Conn: c, overload: n.overload}, nil
}

type laggingConn struct {
	net.Conn
	*overload
	lastWritten chan struct{}
}

// Write does not wait, so that the lags of several writes overlap. TLS makes one call at a time.
func (c *laggingConn) Write(b []byte) (int, error) {
	data, previous, written := slices.Clone(b), c.lastWritten, make(chan struct{})
	c.lastWritten = written

	time.AfterFunc(time.Duration(c.lag.Load()), func() {
		defer close(written)
		if previous != nil {
			<-previous
		}
		c.Conn.Write(data)
	})
	return len(b), nil
}

// addAbsentNodes makes the cluster large, without the cost of running its nodes.
func (s *simulation) addAbsentNodes(count int) {
	for i := range count {
		must(s.Node("n1").Nodes.Put(s.ctx, fmt.Sprint("absent-", i), cluster.NodeInfo{}))(s.t)
	}
	time.Sleep(10 * time.Second)
}

func (s *simulation) wantOverloadOver(o *overload, nodes int) {
	s.t.Helper()
	time.Sleep(defaultFailover)

	if byWorkers, toWorkers := o.countAttempts(0, time.Minute); byWorkers+toWorkers != 0 {
		s.t.Errorf("after the overload, %d connection attempts by workers and %d to them", byWorkers, toWorkers)
	}
	s.within(0, "all are in use", func() bool { return s.othersSendTo("", nodes) })
}

func TestProbesOfASlowServerBackOff(t *testing.T) {
	scale.Gate(t)

	const workers = 4
	var o overload
	simulateSuspects(t, workers, o.configure, func(s *simulation) {
		const most = 4 * workers // until the tolerated silence has grown to the lag
		byWorkers, toWorkers := o.countAttempts(4*time.Second, 2*time.Minute)
		if max(byWorkers, toWorkers) > most {
			s.t.Errorf("%d connection attempts by workers and %d to them, want at most %d", byWorkers, toWorkers, most)
		}

		s.wantOverloadOver(&o, 3+workers)
		s.wantNoPodRestarted()

		s.Partition("w1")
		s.within(3*time.Second, "all avoid w1", func() bool { return s.othersSendTo("w1", 2+workers) })
	})
}

func TestASlowWorkerThatDiesIsAvoidedAfterAboutItsLag(t *testing.T) {
	scale.Gate(t)

	const (
		usual, lag = 3 * time.Second, 5 * time.Second
		margin     = time.Second // the detector samples a silence at this interval, and tolerates one sample more
	)
	for _, period := range []time.Duration{20 * time.Second, 40 * time.Second, 70 * time.Second, 90 * time.Second} {
		var o overload
		simulateSuspects(t, 1, o.configure, func(s *simulation) {
			o.countAttempts(lag, period)
			s.Partition("w1")
			s.within(usual+lag+margin, "all avoid w1", func() bool { return s.othersSendTo("w1", 3) })
		})
	}
}

// UDP flows move after 1.5 s.
func TestALargeClusterRetractsASuspicionPromptly(t *testing.T) {
	scale.Gate(t)

	simulateSuspects(t, 1, nil, func(s *simulation) {
		s.addAbsentNodes(6000)
		n := s.Node(s.serverOf("w1"))
		isInUse := func() bool { return slices.Contains(s.targetsOf(n), "w1") }

		s.Partition("w1")
		s.within(defaultFailover, "w1 is avoided", func() bool { return !isInUse() })
		s.Heal()
		s.within(1400*time.Millisecond, "w1 is in use", isInUse)
	})
}

// The renewals are overdue, and so the workers look for another server. None is faster.
func TestWorkersKeepASlowServerUnlessAnotherIsFaster(t *testing.T) {
	scale.Gate(t)

	const workers = 4
	var o overload
	simulateSuspects(t, workers, o.configure, func(s *simulation) {
		s.addAbsentNodes(5000)
		session := s.nodeStatus(s.Node("n1"), "w1").Session

		if byWorkers, _ := o.countAttempts(7*time.Second, 2*time.Minute); byWorkers > 4*workers {
			s.t.Errorf("%d connection attempts, want one search of each worker", byWorkers)
		}
		if got := s.nodeStatus(s.Node("n1"), "w1"); got.Session != session || got.State != cluster.Up {
			s.t.Errorf("w1 has lost its lease: it is %s, in session %d after %d", got.State, got.Session, session)
		}

		s.wantOverloadOver(&o, 3+workers)
		s.wantNoPodRestarted()
	})
}

func TestALargeClusterWaitsLongerBeforeItProbes(t *testing.T) {
	scale.Gate(t)

	var o overload
	simulateSuspects(t, 2, o.configure, func(s *simulation) {
		s.addAbsentNodes(3000)
		if byWorkers, toWorkers := o.countAttempts(2500*time.Millisecond, time.Minute); byWorkers+toWorkers != 0 {
			s.t.Errorf("%d connection attempts by workers and %d to them", byWorkers, toWorkers)
		}

		for _, victim := range []string{"w1", s.serverOf("w2")} {
			s.Partition(victim)
			s.within(8500*time.Millisecond, "all avoid "+victim, func() bool { return s.othersSendTo(victim, 4) })

			s.Heal()
			time.Sleep(defaultFailover)
		}
	})
}

func TestRetriesBackOffWithTheSizeOfTheCluster(t *testing.T) {
	scale.Gate(t)

	const workers = 4
	var o overload
	simulateSuspects(t, workers, o.configure, func(s *simulation) {
		s.addAbsentNodes(10_000)
		for _, server := range []string{"n1", "n2", "n3"} {
			s.Node(server).Close()
		}

		// A small cluster's pauses are 4.5 s on average, and these 9.5 s. Each try dials three servers.
		const period, most = 10 * time.Minute, 3 * workers * int64(10*time.Minute/(7*time.Second))
		if attempts, _ := o.countAttempts(0, period); attempts > most {
			s.t.Errorf("%d connection attempts, want at most %d", attempts, most)
		}

		for _, server := range []string{"n1", "n2", "n3"} {
			must(s.Start(server))(s.t)
		}
		time.Sleep(defaultFailover)

		s.wantOverloadOver(&o, 3+workers)

		starts := 0
		for _, count := range s.startsByPod() {
			starts += count
		}
		if starts != 2*3+workers {
			s.t.Errorf("only the servers' own pods may start again: %v", s.startsByPod())
		}
	})
}
