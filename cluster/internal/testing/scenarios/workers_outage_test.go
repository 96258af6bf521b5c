package scenarios

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

const outageWorkers = 10

// outage is a fleet with the default Failover, whose servers can be made slow.
type outage struct {
	*simulation
	isLoading  atomic.Bool  // the servers' data planes are behind
	sync       atomic.Int64 // a time.Duration, of each synced write of a server
	handshakes atomic.Int64 // that servers have begun with workers
}

func simulateOutage(t *testing.T, test func(*outage)) {
	o := new(outage)
	cfg := cluster.LocalConfig{Node: cluster.Config{Failover: defaultFailover}, Configure: o.configure}
	simulate(t, withWorkers(outageWorkers, cfg), func(s *simulation) {
		defer o.sync.Store(0)
		o.simulation = s
		s.rollOut(s.Node("n1"), "default/web", webSet(outageWorkers, "1"))
		time.Sleep(2 * defaultFailover)

		o.handshakes.Store(0)
		test(o)
	})
}

func (o *outage) configure(c *cluster.Config) {
	if strings.HasPrefix(c.Name, "w") {
		c.Network = handshakeCounter{c.Network, &o.handshakes}
		return
	}

	c.Tune = func(p *cluster.Parts) {
		p.Store.FS.(*disk.Disk).Intercept(func(op disk.Op) disk.Fault {
			if op.Kind == disk.WriteSync {
				time.Sleep(time.Duration(o.sync.Load()))
			}
			return disk.Fault{}
		})

		p.WaitRevision = func(ctx context.Context, _ uint64) error {
			for o.isLoading.Load() && retry.Sleep(ctx, time.Second) {
			}
			return ctx.Err()
		}
	}
}

// handshakeCounter counts the connections whose response begins with a handshake of TLS.
type handshakeCounter struct {
	clusterparts.Network
	count *atomic.Int64
}

func (n handshakeCounter) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &countedConn{Conn: c, count: n.count}, nil
}

type countedConn struct {
	net.Conn
	count   *atomic.Int64
	hasRead bool
}

func (c *countedConn) Read(b []byte) (int, error) {
	const handshakeRecord = 22
	n, err := c.Conn.Read(b)
	if n > 0 && !c.hasRead && b[0] == handshakeRecord {
		c.count.Add(1)
	}
	c.hasRead = c.hasRead || n > 0
	return n, err
}

func (o *outage) restartServers() {
	for _, name := range siteNodes {
		check(o.t, o.Node(name).Close())
	}
	for _, name := range siteNodes {
		must(o.Start(name))(o.t)
	}
}

// watchWorkers fails the test if one of the workers that run is Down or Lost at some time in a period.
func (o *outage) watchWorkers(period time.Duration) {
	o.t.Helper()
	for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(2 * time.Second) {
		for row, err := range o.Node("n1").Nodes.All(o.ctx) {
			check(o.t, err)
			runs := slices.ContainsFunc(o.Nodes(), func(n *cluster.Node) bool { return n.Name() == row.Key })
			if s := row.Value.Status; s.Worker && runs && !s.State.HasLease() {
				o.t.Fatalf("%s is %s", row.Key, s.State)
			}
		}
	}
}

// expectCost checks that all nodes are ready, and what the outage has cost each worker.
func (o *outage) expectCost(handshakes int64, registrations uint64) {
	o.t.Helper()
	for _, n := range o.Nodes() {
		if stats := n.Stats(); !stats.Ready {
			o.t.Errorf("%s is not ready: %s", n.Name(), stats.Waiting)
		}
		if s := o.nodeStatus(o.Node("n1"), n.Name()); s.Worker && s.Session > 1+registrations {
			o.t.Errorf("%s has registered %d times", n.Name(), s.Session-1)
		}
	}

	if got := o.handshakes.Load(); got > handshakes*outageWorkers {
		o.t.Errorf("%d handshakes for %d workers", got, outageWorkers)
	}
	for key, starts := range o.startsByPod() {
		if starts != 1 {
			o.t.Errorf("%s has started %d times", key, starts)
		}
	}
}

func TestServersThatLoadForLongCostEachWorkerOneHandshake(t *testing.T) {
	scale.Gate(t)

	simulateOutage(t, func(o *outage) {
		o.isLoading.Store(true)
		o.restartServers()
		o.watchWorkers(6 * time.Minute)
		if got := o.handshakes.Load(); got != 0 {
			t.Errorf("servers that take no workers have made %d handshakes", got)
		}

		o.isLoading.Store(false)
		o.watchWorkers(2 * time.Minute)
		o.expectCost(1, 0)
	})
}

func TestAWorkerThatHasDiedInAnOutageIsFoundOnceTheServersAreBack(t *testing.T) {
	scale.Gate(t)

	simulateOutage(t, func(o *outage) {
		o.isLoading.Store(true)
		o.restartServers()
		check(t, o.Node("w1").Close())
		time.Sleep(6 * time.Minute)

		o.isLoading.Store(false)
		isDown := func() bool { return !o.nodeStatus(o.Node("n1"), "w1").State.HasLease() }
		o.within(2*defaultFailover, "w1 is Down", isDown)
	})
}

func TestServersWithSlowDisksCostEachWorkerOneHandshake(t *testing.T) {
	scale.Gate(t)

	for _, sync := range []time.Duration{500 * time.Millisecond, 2 * time.Second, 4 * time.Second} {
		t.Run(sync.String(), func(t *testing.T) {
			simulateOutage(t, func(o *outage) {
				o.restartServers()
				must(o.Node("n1").Store.Put(o.ctx, "elected", nil))(t)
				o.sync.Store(int64(sync))
				o.watchWorkers(5 * time.Minute)
				o.expectCost(1, 1)
			})
		})
	}
}

func TestServersWithAQuorumKeepTheirWorkersWhileNoneIsUp(t *testing.T) {
	scale.Gate(t)

	simulateOutage(t, func(o *outage) {
		o.isLoading.Store(true)
		for _, name := range siteNodes {
			must(o.Node("n1").Store.Delete(o.ctx, schema.Leases+name))(t)
		}
		o.watchWorkers(5 * time.Minute)

		o.isLoading.Store(false)
		o.watchWorkers(time.Minute)
		o.expectCost(0, 0)
	})
}
