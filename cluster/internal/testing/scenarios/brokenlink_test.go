package scenarios

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// linkFault is what happens to the streams from one node to another.
type linkFault int

const (
	linkWorks linkFault = iota
	// linkDrops holds up all that is sent, and the dials of both nodes.
	linkDrops
	// linkRejects is linkDrops with a firewall that refuses dials.
	linkRejects
	// linkSwallows is linkDrops with a proxy that accepts dials.
	linkSwallows
)

// brokenLinks are the faults between the nodes of a simulation. Packets pass, so gossip suspects nobody.
type brokenLinks struct {
	mu     sync.Mutex
	names  map[netip.Addr]string
	faults map[[2]string]linkFault // by sender and receiver
}

func (l *brokenLinks) configure(c *cluster.Config) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.names[netip.MustParseAddrPort(c.Listen).Addr()] = c.Name
	c.Network = breakableNetwork{c.Network, l, c.Name}
}

func (l *brokenLinks) set(from, to string, fault linkFault) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faults[[2]string{from, to}] = fault
}

func (l *brokenLinks) cut(a, b string, fault linkFault) {
	l.set(a, b, fault)
	l.set(b, a, fault)
}

func (l *brokenLinks) heal() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.faults)
}

func (l *brokenLinks) faultsWith(node, address string) (out, in linkFault) {
	addr, _ := netip.ParseAddrPort(address)
	l.mu.Lock()
	defer l.mu.Unlock()
	other := l.names[addr.Addr()]
	return l.faults[[2]string{node, other}], l.faults[[2]string{other, node}]
}

type breakableNetwork struct {
	clusterparts.Network
	links *brokenLinks
	node  string
}

func (n breakableNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	for {
		switch max(n.links.faultsWith(n.node, address)) {
		case linkRejects:
			return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
		case linkDrops:
			if !retry.Sleep(ctx, time.Second) {
				return nil, &net.OpError{Op: "dial", Net: network, Err: ctx.Err()}
			}
		case linkWorks, linkSwallows:
			c, err := n.Network.DialContext(ctx, network, address)
			if err != nil || network != "tcp" {
				return c, err
			}
			return &breakableConn{Conn: c, network: n}, nil
		}
	}
}

func (n breakableNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return breakableListener{l, n}, nil
}

type breakableListener struct {
	net.Listener
	network breakableNetwork
}

func (l breakableListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &breakableConn{Conn: c, network: l.network}, nil
}

// breakableConn delivers what a fault has held up once the link works, in order, as TCP does.
type breakableConn struct {
	net.Conn
	network breakableNetwork

	mu   sync.Mutex
	held []func()
}

func (c *breakableConn) isBroken() bool {
	out, _ := c.network.links.faultsWith(c.network.node, c.RemoteAddr().String())
	return out != linkWorks
}

func (c *breakableConn) hold(deliver func()) (isHeld bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if len(c.held) == 0 && !c.isBroken() {
		return false
	}

	c.held = append(c.held, deliver)
	if len(c.held) == 1 {
		go c.deliverHeld(deliver)
	}
	return true
}

func (c *breakableConn) deliverHeld(deliver func()) {
	for deliver != nil {
		for c.isBroken() {
			time.Sleep(time.Second)
		}
		deliver()

		c.mu.Lock()
		c.held, deliver = c.held[1:], nil
		if len(c.held) > 0 {
			deliver = c.held[0]
		}
		c.mu.Unlock()
	}
}

func (c *breakableConn) Write(b []byte) (int, error) {
	data := string(b)
	deliver := func() {
		_ = c.SetWriteDeadline(time.Now().Add(time.Second))
		_, _ = io.WriteString(c.Conn, data)
	}

	if c.hold(deliver) {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *breakableConn) Close() error {
	if c.hold(func() { c.Conn.Close() }) {
		return c.SetReadDeadline(time.Unix(1, 0))
	}
	return c.Conn.Close()
}

// linkSimulation has gateways, and so few addresses that each round of pods reuses some.
type linkSimulation struct {
	*simulation
	links  *brokenLinks
	serial int
}

const addressesPerNode = 8

func simulateLinks(t *testing.T, cfg cluster.LocalConfig, test func(*linkSimulation)) {
	links := &brokenLinks{names: map[netip.Addr]string{}, faults: map[[2]string]linkFault{}}
	own := cfg.Configure
	cfg.Configure = func(c *cluster.Config) {
		links.configure(c)
		if own != nil {
			own(c)
		}
	}

	cfg.Node.PodNetwork.NodeBits = 3
	cfg.Node.Addons = append(cfg.Node.Addons, ingress.Addon(ingress.Config{}))
	cfg.Node.Run = func(ctx context.Context, r cluster.Running) error {
		fmt.Fprint(r.Log, "hello")
		return servePodName(ctx, r)
	}

	simulate(t, cfg, func(s *simulation) {
		defer links.heal()
		test(&linkSimulation{simulation: s, links: links})
	})
}

// runPod returns the error of waiting for a new pod on a node.
func (s *linkSimulation) runPod(ctx context.Context, through *cluster.Node, node string) (key string, _ error) {
	s.serial++
	key = fmt.Sprint("default/p", s.serial)
	must(through.Pods.Put(ctx, key, pinnedTo(node, workload.Pod{Ports: httpPort})))(s.t)
	_, err := through.Pods.Wait(ctx, key)
	return key, err
}

// checkAllGoesOn runs more pods on each node than it has addresses, exposes one, and reads its log on each server.
func (s *linkSimulation) checkAllGoesOn(when string, through *cluster.Node, nodes []*cluster.Node) {
	s.t.Helper()
	for _, n := range nodes {
		ctx, cancel := context.WithTimeout(s.ctx, 4*failover)
		for i := range addressesPerNode + 1 {
			key, err := s.runPod(ctx, through, n.Name())
			if err == nil && i == 0 {
				err = s.usePod(ctx, key, through, nodes)
			}
			if err != nil {
				s.t.Fatalf("%s: pod %d on %s: %v", when, i, n.Name(), err)
			}
			must(through.Pods.Delete(ctx, key))(s.t)
		}
		cancel()
	}
}

func (s *linkSimulation) usePod(ctx context.Context, key string, through *cluster.Node, nodes []*cluster.Node) error {
	host := fmt.Sprintf("p%d.example.com", s.serial)
	if _, err := through.Expose(ctx, key, state.ExposeOptions{Port: "http", Host: host}); err != nil {
		return err
	}

	for _, n := range nodes {
		if n.IsWorker() {
			continue
		}

		log, err := n.Logs(ctx, key, cluster.LogOptions{})
		if err != nil {
			return fmt.Errorf("opening the log on %s: %w", n.Name(), err)
		}

		text, err := io.ReadAll(log)
		log.Close()
		if err != nil || string(text) != "hello" {
			s.t.Errorf("%s reads the log %q: %v", n.Name(), text, err)
		}
	}

	return nil
}

func (s *linkSimulation) moveStoreLeader(to string) {
	if old := s.Node(to).Store.Stats().Leader; old != to {
		check(s.t, s.Node(old).Store.TransferLeadership(s.ctx, to))
	}
}

// pinWorkers gives w1 to n1, w2 to n2 and so on, by letting each reach no other server.
func (s *linkSimulation) pinWorkers() {
	for _, w := range s.Nodes() {
		if !w.IsWorker() {
			continue
		}

		own := "n" + w.Name()[1:]
		for _, n := range s.Nodes() {
			if !n.IsWorker() && n.Name() != own {
				s.links.cut(w.Name(), n.Name(), linkRejects)
			}
		}
		s.within(4*failover, w.Name()+" has "+own, func() bool { return s.serverOf(w.Name()) == own })
	}

	s.links.heal()
	time.Sleep(2 * failover)
}

func TestOneBrokenLinkStopsNothing(t *testing.T) {
	// lead runs the controllers. The store's leader is one of the three, and third reaches all.
	type roles struct{ lead, other, third string }
	lead := func(r roles) string { return r.lead }
	other := func(r roles) string { return r.other }
	third := func(r roles) string { return r.third }

	for name, c := range map[string]struct {
		servers               int
		storeLeader, from, to func(roles) string
		fault                 linkFault
		isOneWay              bool
	}{
		"the leader of both":        {3, lead, lead, other, linkDrops, false},
		"the controllers' leader":   {3, third, lead, other, linkDrops, false},
		"the store's leader":        {3, third, third, other, linkDrops, false},
		"between the two leaders":   {3, other, lead, other, linkDrops, false},
		"between followers":         {3, lead, third, other, linkDrops, false},
		"only from the leader":      {3, lead, lead, other, linkDrops, true},
		"only to the leader":        {3, lead, other, lead, linkDrops, true},
		"a firewall that rejects":   {3, third, lead, other, linkRejects, false},
		"a proxy that accepts":      {3, third, lead, other, linkSwallows, false},
		"the leader of five":        {5, lead, lead, other, linkDrops, false},
		"one way, among five nodes": {5, third, other, lead, linkDrops, true},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "the leader of both" {
				scale.Gate(t)
			}

			simulateLinks(t, cluster.LocalConfig{Nodes: c.servers, Workers: 3}, func(s *linkSimulation) {
				s.pinWorkers()
				r := roles{lead: s.Node("n1").Leader()}
				r.other = s.otherThan(r.lead).Name()
				r.third = s.otherThan(r.lead, r.other).Name()
				s.moveStoreLeader(c.storeLeader(r))
				s.checkAllGoesOn("before", s.Node(r.third), s.Nodes()[:1]) // so there are connections to break

				s.links.set(c.from(r), c.to(r), c.fault)
				if !c.isOneWay {
					s.links.set(c.to(r), c.from(r), c.fault)
				}

				time.Sleep(2 * failover)
				for _, through := range []string{r.third, r.other} {
					s.checkAllGoesOn("through "+through, s.Node(through), s.Nodes())
				}

				s.links.heal()
				s.checkAllGoesOn("healed", s.Node(r.lead), s.Nodes())
				for _, n := range s.Nodes() {
					if lagging := n.Stats().Lagging; lagging != 0 {
						s.t.Errorf("%s counts %d nodes that lag", n.Name(), lagging)
					}
				}
			})
		})
	}
}

// Each restart moves the leader of the controllers or the store, or ends a detour.
func TestServersRestartBesideABrokenLink(t *testing.T) {
	scale.Gate(t)

	simulateLinks(t, cluster.LocalConfig{Nodes: 5, Workers: 1}, func(s *linkSimulation) {
		lead := s.makeOneNodeLeadAll()
		s.links.cut(lead, s.otherThan(lead).Name(), linkDrops)
		time.Sleep(2 * failover)

		for _, name := range []string{"n5", "n4", "n3", "n2", "n1"} {
			check(s.t, s.Node(name).Shutdown(s.ctx))
			must(s.Start(name))(s.t)
			time.Sleep(4 * failover)
			s.checkAllGoesOn("after the restart of "+name, s.Node(name), s.Nodes())
		}
	})
}

// A server that no voter of the store reaches loses its lease, and its worker moves.
func TestLearnerThatIsCutFromAllVotersStopsNoOtherNode(t *testing.T) {
	scale.Gate(t)

	configure := func(c *cluster.Config) { c.Learner = c.Name == "n4" }
	simulateLinks(t, cluster.LocalConfig{Nodes: 4, Workers: 4, Configure: configure}, func(s *linkSimulation) {
		s.pinWorkers()
		lead := s.Node(s.makeOneNodeLeadAll())
		for _, voter := range []string{"n1", "n2", "n3"} {
			s.links.cut(voter, "n4", linkDrops)
		}
		time.Sleep(4 * failover)

		if status := s.nodeStatus(lead, "n4"); status.State.HasLease() {
			s.t.Errorf("n4 is %s", status.State)
		}
		s.checkAllGoesOn("without n4", lead, []*cluster.Node{lead, s.Node("w4")})

		s.links.heal()
		time.Sleep(2 * failover)
		s.checkAllGoesOn("healed", lead, s.Nodes())
	})
}

func TestBrokenLinkEndsNoLeaseOfAServerWithoutAVote(t *testing.T) {
	for name, c := range map[string]struct {
		servers   int
		isLearner bool
		out, in   linkFault // from the voter, and to it
	}{
		"the fourth":              {4, false, linkDrops, linkDrops},
		"only from the voter":     {4, false, linkDrops, linkWorks},
		"only to the voter":       {4, false, linkWorks, linkDrops},
		"a firewall that rejects": {4, false, linkRejects, linkRejects},
		"a proxy that accepts":    {4, false, linkSwallows, linkSwallows},
		"a learner among five":    {5, true, linkDrops, linkDrops},
		"the sixth":               {6, false, linkDrops, linkDrops},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "the fourth" {
				scale.Gate(t)
			}

			configure := func(cfg *cluster.Config) { cfg.Learner = c.isLearner && cfg.Name == "n5" }
			simulateLinks(t, cluster.LocalConfig{Nodes: c.servers, Configure: configure}, func(s *linkSimulation) {
				time.Sleep(2 * failover)

				var voters []string
				var server string
				for _, peer := range s.Node("n1").Store.Peers() {
					if peer.Learner {
						server = peer.Name
					} else {
						voters = append(voters, peer.Name)
					}
				}

				through := s.Node(voters[0])
				key := must(s.runPod(s.ctx, through, server))(s.t)
				for _, voter := range voters[:2] {
					s.moveStoreLeader(voter)
					time.Sleep(failover)
					s.links.set(voter, server, c.out)
					s.links.set(server, voter, c.in)

					for began := time.Now(); time.Since(began) < 4*failover; time.Sleep(time.Second / 2) {
						state := s.nodeStatus(through, server).State
						if !state.HasLease() || !s.pod(through, key).Status.Ready {
							s.t.Fatalf("%v after the break with %s, %s is %s", time.Since(began), voter, server, state)
						}
					}

					s.links.heal()
					time.Sleep(failover)
				}
			})
		})
	}
}

// The server behind the broken link keeps its lease, but its data plane does not follow.
func TestNoAddressIsReusedBeforeTheServerBehindABrokenLinkKnows(t *testing.T) {
	var stuck atomic.Value
	addon := cluster.Addon{Name: "slow", Open: func(n *cluster.Node) (cluster.Attachment, error) {
		return cluster.Attachment{WaitRevision: func(ctx context.Context, _ uint64) error {
			for stuck.Load() == n.Name() && ctx.Err() == nil {
				retry.Sleep(ctx, 100*time.Millisecond)
			}
			return ctx.Err()
		}}, nil
	}}

	cfg := cluster.LocalConfig{Workers: 1, Node: cluster.Config{Addons: []cluster.Addon{addon}}}
	simulateLinks(t, cfg, func(s *linkSimulation) {
		lead := s.Node("n1").Leader()
		other := s.otherThan(lead).Name()
		third := s.otherThan(lead, other)
		s.moveStoreLeader(third.Name())
		s.links.cut(lead, other, linkDrops)
		stuck.Store(other)

		used := map[string]bool{}
		for {
			ctx, cancel := context.WithTimeout(s.ctx, 10*failover)
			key, err := s.runPod(ctx, third, "w1")
			cancel()

			if err != nil {
				stuck.Store("")
				s.within(failover, key+" starts", func() bool { return s.pod(third, key).Status.Ready })
				return
			}

			address := fmt.Sprint(s.pod(third, key).Status.Addrs)
			if used[address] {
				s.t.Fatalf("%s has %s, which %s may take for another pod's", key, address, other)
			}
			used[address] = true
			must(third.Pods.Delete(s.ctx, key))(s.t)
		}
	})
}
