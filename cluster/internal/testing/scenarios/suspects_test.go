package scenarios

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const defaultFailover = 30 * time.Second

// simulateSuspects has three servers and the workers, each with one pod of the headless service default/web.
func simulateSuspects(t *testing.T, workers int, configure func(*cluster.Config), test func(*simulation)) {
	cfg := cluster.LocalConfig{Workers: workers, Node: cluster.Config{Failover: defaultFailover}, Configure: configure}
	cfg.Node.Run = (&servers{listeners: map[string]net.Listener{}}).Run

	simulate(t, cfg, func(s *simulation) {
		service, set := webService(), webSet(0, "")
		service.Headless, set.Kind = true, workload.DaemonSet
		must(s.Node("n1").Services.Put(s.ctx, "default/web", service))(s.t)
		s.rollOut(s.Node("n1"), "default/web", set)

		time.Sleep(10 * time.Second)
		test(s)
	})
}

// targetsOf returns the nodes to which a node sends the traffic of default/web.
func (s *simulation) targetsOf(n *cluster.Node) (nodes []string) {
	services := must(clusterparts.Collect(s.ctx, n.Endpoints.Watch))(s.t)
	targets, _ := services["default/web"].For("http", false, n.Name(), "", clusterparts.ToVIP)
	for _, target := range targets {
		nodes = append(nodes, target.Node)
	}
	return nodes
}

// othersSendTo reports whether all nodes but one have so many targets.
func (s *simulation) othersSendTo(but string, count int) bool {
	return !slices.ContainsFunc(s.Nodes(), func(n *cluster.Node) bool {
		return n.Name() != but && len(s.targetsOf(n)) != count
	})
}

func (s *simulation) othersResolveTo(but string, count int) bool {
	return !slices.ContainsFunc(s.Nodes(), func(n *cluster.Node) bool {
		return n.Name() != but && len(s.lookUp(n, "web.default.svc.cluster.local.")) != count
	})
}

func (s *simulation) staysTrue(period time.Duration, what string, holds func() bool) {
	s.t.Helper()
	for began := time.Now(); time.Since(began) < period; time.Sleep(100 * time.Millisecond) {
		if !holds() {
			s.t.Fatalf("not after %v: %s", time.Since(began), what)
		}
	}
}

func TestTrafficLeavesAMachineWithoutPower(t *testing.T) {
	scale.Gate(t)

	victims := map[string]func(*simulation) string{
		"the store's leader": func(s *simulation) string { return s.Node("n1").Store.Stats().Leader },
		"a worker's server":  func(s *simulation) string { return s.serverOf("w1") },
		"a worker":           func(*simulation) string { return "w1" },
	}

	for role, choose := range victims {
		for _, stopsFirst := range []bool{false, true} {
			t.Run(fmt.Sprint(role, ", after Shutdown: ", stopsFirst), func(t *testing.T) {
				simulateSuspects(t, 4, nil, func(s *simulation) {
					victim := choose(s)
					if stopsFirst {
						check(s.t, s.Node(victim).Shutdown(s.ctx))
					}

					s.Partition(victim)
					isAvoided := func() bool { return s.othersSendTo(victim, 6) && s.othersResolveTo(victim, 6) }
					s.t.Log(s.within(3*time.Second, "all avoid "+victim, isAvoided))
					s.staysTrue(defaultFailover, "all avoid "+victim, isAvoided)
				})
			})
		}
	}
}

// The end of a suspicion must not overtake the rows that make the pods unready.
func TestSuspicionOutlastsTheLease(t *testing.T) {
	scale.Gate(t)

	simulateSuspects(t, 1, nil, func(s *simulation) {
		// No controller changes this slice, so it stands for the rows of a node that lags.
		n := s.Node("n1")
		check(s.t, n.Endpoints.SetSlice(clusterparts.EndpointSlice{
			Namespace: "default", Name: "stale", Service: "web",
			Ports:     []clusterparts.EndpointPort{{Name: "http", Port: 8080}},
			Endpoints: []clusterparts.Endpoint{{Addr: netip.MustParseAddr("192.0.2.1"), Node: "w1", Ready: true}},
		}))

		s.Partition("w1")
		s.within(defaultFailover, "w1 is Down", func() bool { return s.nodeStatus(n, "w1").State == cluster.Down })
		s.staysTrue(5*time.Second, "n1 avoids w1", func() bool { return !slices.Contains(s.targetsOf(n), "w1") })
	})
}

func TestSuspectedPodKeepsItsOwnName(t *testing.T) {
	scale.Gate(t)

	simulateSuspects(t, 1, nil, func(s *simulation) {
		named := webSet(0, "").Pod
		named.Hostname, named.Subdomain = "db-0", "web"
		s.startPod("default/db-0", "w1", named)

		n := s.Node("n1")
		n.Endpoints.SetSuspects([]string{"w1"})
		s.within(time.Second, "the service's name leaves w1 out", func() bool {
			return len(s.lookUp(n, "web.default.svc.cluster.local.")) == 3
		})

		if records := s.lookUp(n, "db-0.web.default.svc.cluster.local."); len(records) != 1 {
			s.t.Errorf("the pod's name has %v", records)
		}
		if name, err := fetchName(s.ctx, n.Dialer, "db-0.web.default.svc:8080"); name != "db-0" {
			s.t.Errorf("a dial of the pod's name gives %q, %v", name, err)
		}
	})
}

// countingNetwork counts the writes to the connections that it dials.
type countingNetwork struct {
	clusterparts.Network
	writes *atomic.Int64
}

type countingConn struct {
	net.Conn
	writes *atomic.Int64
}

func (n countingNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return countingConn{c, n.writes}, nil
}

func (c countingConn) Write(b []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(b)
}

func TestWorkersOfALargeClusterOnlyRenewTheirLeases(t *testing.T) {
	scale.Gate(t)

	var writes atomic.Int64
	configure := func(c *cluster.Config) {
		if c.Name == "w1" {
			c.Network = countingNetwork{c.Network, &writes}
		}
	}

	simulateSuspects(t, 2, configure, func(s *simulation) {
		s.addAbsentNodes(250)
		writes.Store(0)
		time.Sleep(time.Minute)
		if n := writes.Load(); n > 22 { // 16 renewals, and 6 comparisons of clocks
			s.t.Errorf("an idle worker has written %d times in a minute", n)
		}

		for _, victim := range []string{"w1", s.serverOf("w2")} {
			s.Partition(victim)
			s.within(5500*time.Millisecond, "all avoid "+victim, func() bool { return s.othersSendTo(victim, 4) })

			s.Heal()
			time.Sleep(defaultFailover)
		}
	})
}

func TestTrafficReturnsAfterAShortOutage(t *testing.T) {
	scale.Gate(t)

	simulateSuspects(t, 3, nil, func(s *simulation) {
		for _, victim := range []string{"w1", s.serverOf("w1")} {
			s.Partition(victim)
			s.within(3*time.Second, "all avoid "+victim, func() bool { return s.othersSendTo(victim, 5) })

			s.Heal()
			s.within(3*time.Second, "all use "+victim, func() bool { return s.othersSendTo("", 6) })
			time.Sleep(defaultFailover)
		}

		s.wantNoPodRestarted()
	})
}

func (s *simulation) wantNoPodRestarted() {
	s.t.Helper()
	for pod, starts := range s.startsByPod() {
		if starts != 1 {
			s.t.Errorf("%s has started %d times", pod, starts)
		}
	}
}

func TestARestartedProcessKeepsItsTraffic(t *testing.T) {
	scale.Gate(t)

	simulateSuspects(t, 2, nil, func(s *simulation) {
		for _, name := range []string{"w1", "n2"} {
			for _, isOrderly := range []bool{true, false} {
				if isOrderly {
					check(s.t, s.Node(name).Shutdown(s.ctx))
				}
				s.Node(name).Close()

				usesAll := func() bool { return s.othersSendTo(name, 5) }
				s.staysTrue(5*time.Second, "the others use the stopped "+name, usesAll)
				must(s.Start(name))(s.t)
				s.staysTrue(10*time.Second, "the others use the restarted "+name, usesAll)
			}
		}
	})
}

// droppingNetwork gets no response from workers' machines, as behind NAT. It counts those attempts.
type droppingNetwork struct {
	clusterparts.Network
	isWorker func(addr string) bool
	probes   *atomic.Int64
}

func (n droppingNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if network != "tcp" || !n.isWorker(address) {
		return n.Network.DialContext(ctx, network, address)
	}

	n.probes.Add(1)
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestWorkersBehindNATAreNotProbedWhileTheyRespond(t *testing.T) {
	scale.Gate(t)

	var probes atomic.Int64
	isServer := func(addr string) bool {
		return netip.MustParseAddrPort(addr).Addr().As4()[3] <= 3 // the servers are the first hosts
	}
	configure := func(c *cluster.Config) {
		c.Network = droppingNetwork{c.Network, func(addr string) bool { return !isServer(addr) }, &probes}
	}

	simulateSuspects(t, 4, configure, func(s *simulation) {
		probes.Store(0)
		s.staysTrue(defaultFailover, "all are in use", func() bool { return s.othersSendTo("", 7) })

		// The election holds up the renewals of the other servers' workers.
		leader := s.Node("n1").Store.Stats().Leader
		s.Partition(leader)
		s.Node(leader).Close()
		s.within(3*time.Second, "all avoid "+leader, func() bool { return s.othersSendTo(leader, 6) })
		probes.Store(0)
		s.staysTrue(defaultFailover, "the workers stay in use", func() bool { return s.othersSendTo(leader, 6) })

		if probes.Load() != 0 {
			s.t.Errorf("%d probes of workers", probes.Load())
		}
	})
}

// rejectingNetwork is a machine in front of which a firewall rejects new connections to some addresses.
type rejectingNetwork struct {
	*memnet.Host
	rejects *sync.Map // by IP address
}

func (n rejectingNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	host, _, _ := net.SplitHostPort(address)
	if _, isRejected := n.rejects.Load(host); isRejected && host != n.Addr().String() {
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	}
	return n.Host.DialContext(ctx, network, address)
}

func TestWrongSuspicionsAreHarmless(t *testing.T) {
	scale.Gate(t)

	all, troubled := []string{"n1", "n2", "n3", "w1", "w2", "w3"}, []string{"n3", "w1", "w2", "w3"}
	degrade := func(network *memnet.Net, quality memnet.Link) {
		for _, from := range all {
			for _, to := range troubled {
				network.SetLink(from, to, quality)
			}
		}
	}

	// No trouble is long enough to end a lease.
	for name, c := range map[string]struct {
		trouble   func(network *memnet.Net, rejects *sync.Map)
		period    time.Duration
		isSuspect bool
	}{
		"starved of CPU": {func(network *memnet.Net, _ *sync.Map) {
			degrade(network, memnet.Link{Latency: 1200 * time.Millisecond})
		}, defaultFailover, true},
		"all packets lost one way": {func(network *memnet.Net, _ *sync.Map) {
			for _, from := range all {
				for _, to := range troubled {
					network.Cut(from, to)
				}
			}
		}, 4 * time.Second, true},
		"a REJECT rule": {func(network *memnet.Net, rejects *sync.Map) {
			for _, name := range troubled {
				rejects.Store(network.Host(name).Addr().String(), true)
			}
		}, defaultFailover, false},
	} {
		t.Run(name, func(t *testing.T) {
			var network *memnet.Net
			var rejects sync.Map
			configure := func(c *cluster.Config) {
				if network == nil { // in the bubble, and with the addresses that Local has chosen
					network = memnet.New(memnet.Config{})
					for _, name := range all {
						network.Host(name)
					}
				}
				c.Network = rejectingNetwork{network.Host(c.Name), &rejects}
			}

			simulateSuspects(t, 3, configure, func(s *simulation) {
				s.t.Cleanup(func() { network.Close() })
				s.startLonelyService("w1")

				c.trouble(network, &rejects)
				if hasSuspected := s.watchServicesSurvive(c.period); hasSuspected != c.isSuspect {
					s.t.Errorf("a node was suspected: %v", hasSuspected)
				}

				network.Heal()
				network.SetLinks(memnet.Link{})
				rejects.Clear()

				s.watchServicesSurvive(defaultFailover)
				s.within(0, "all are in use", func() bool { return s.othersSendTo("", 6) })
				s.wantNoPodRestarted()
			})
		})
	}
}

// startLonelyService starts default/lonely, which has one pod.
func (s *simulation) startLonelyService(node string) {
	lonely := webService()
	lonely.Selector = clusterparts.Labels{"app": "lonely"}
	must(s.Node("n1").Services.Put(s.ctx, "default/lonely", lonely))(s.t)

	s.startPod("default/lonely", node, workload.Pod{Labels: lonely.Selector, Ports: httpPort})
	time.Sleep(5 * time.Second)
}

func (s *simulation) watchServicesSurvive(period time.Duration) (hasSuspected bool) {
	s.t.Helper()
	s.staysTrue(period, "each service keeps half of its nodes", func() bool {
		for _, n := range s.Nodes() {
			targets := len(s.targetsOf(n))
			hasSuspected = hasSuspected || targets < len(s.Nodes())

			services := must(clusterparts.Collect(s.ctx, n.Endpoints.Watch))(s.t)
			_, verdict := services["default/lonely"].For("http", false, n.Name(), "", clusterparts.ToVIP)
			if 2*targets < len(s.Nodes()) || verdict != clusterparts.Serve {
				return false
			}
		}
		return true
	})

	return hasSuspected
}
