package scenarios

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// movingSite has machines whose addresses change, and one name in DNS for all its servers.
type movingSite struct {
	*tokenSite
	machines map[string]*movingMachine
	configs  map[string]cluster.Config
	runtime  containers
	inDNS    atomic.Pointer[[]string]
	oldHosts []string
}

const serversName = "servers.example.com"

// movingMachine is the network of a machine: that of its present host.
type movingMachine struct {
	site *movingSite
	host atomic.Pointer[memnet.Host]
}

func (m *movingMachine) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	return m.host.Load().Listen(ctx, network, address)
}

func (m *movingMachine) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	return m.host.Load().ListenPacket(ctx, network, address)
}

func (m *movingMachine) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return m.host.Load().DialContext(ctx, network, address)
}

func (m *movingMachine) LookupHost(_ context.Context, host string) ([]string, error) {
	if host == serversName {
		return *m.site.inDNS.Load(), nil
	}
	return []string{host}, nil
}

// atMovingSite starts three servers and the worker w1, which has a pod. They join through join, or else through n1.
func atMovingSite(t *testing.T, join []string, test func(*movingSite)) {
	atTokenSite(t, func(site *tokenSite) {
		s := &movingSite{tokenSite: site, machines: map[string]*movingMachine{}, configs: map[string]cluster.Config{}}
		for _, name := range append(slices.Clone(siteNodes), "w1") {
			s.machines[name] = &movingMachine{site: s}
			s.machines[name].host.Store(s.network.Host(name))
		}

		s.updateDNS()
		if join == nil {
			join = s.addrsOf("n1")
		}

		n := s.add("n1", cluster.NewCluster, nil)
		for name, role := range map[string]state.Role{
			"n2": cluster.ServerRole,
			"n3": cluster.ServerRole,
			"w1": cluster.WorkerRole,
		} {
			token, _ := s.createToken(n, cluster.TokenOptions{Role: role})
			s.add(name, token, join)
		}

		must(n.Pods.Put(s.ctx, "default/p", pinnedTo("w1", workload.Pod{})))(t)
		s.within(failover, "the pod is ready", func() bool { return s.pod(n, "default/p").Status.Ready })
		time.Sleep(time.Minute)
		test(s)
	})
}

func (s *movingSite) add(name, token string, join []string) *cluster.Node {
	cfg := s.config(name, token)
	cfg.Listen, cfg.Join, cfg.Network = "0.0.0.0:7000", join, s.machines[name]
	cfg.Failover, cfg.PodNetwork.Mode, cfg.Run = 30*time.Second, cluster.Loopback, s.runtime.Run

	// Gossip would ask the system's resolver for the name.
	tune := cfg.Tune
	cfg.Tune = func(p *cluster.Parts) {
		tune(p)
		p.Gossip.Seeds = peer.ResolveAll(s.ctx, cfg.Network, join)
	}

	s.configs[name] = cfg
	return s.openAgain(name)[0]
}

func (s *movingSite) openAgain(names ...string) (nodes []*cluster.Node) {
	s.t.Helper()
	for _, name := range names {
		nodes = append(nodes, s.start(s.configs[name]))
	}
	for _, n := range nodes {
		check(s.t, n.WaitReady(s.limited(time.Minute)))
	}
	return nodes
}

func (s *movingSite) updateDNS() {
	var addrs []string
	for _, name := range siteNodes {
		addrs = append(addrs, s.machines[name].host.Load().Addr().String())
	}
	s.inDNS.Store(&addrs)
}

// move gives a machine a new address. Packets to and from the old one vanish.
func (s *movingSite) move(name string) netip.Addr {
	host := s.network.Host(fmt.Sprint(name, "-", len(s.oldHosts)))
	s.oldHosts = append(s.oldHosts, s.machines[name].host.Swap(host).Name())
	s.network.Partition(s.oldHosts)
	return host.Addr()
}

// follow moves a running node, and does what its program should.
func (s *movingSite) follow(name string) {
	s.t.Helper()
	n := s.nodes[name]
	if chans.IsClosed(n.Outdated()) {
		s.t.Fatalf("%s is outdated before it has moved", name)
	}

	addr := s.move(name)
	s.within(5*time.Second, name+" is outdated", func() bool { return chans.IsClosed(n.Outdated()) })
	check(s.t, n.Shutdown(s.ctx))

	n = s.openAgain(name)[0]
	if status := s.nodeStatus(n, name); status.Addr.Addr() != addr || len(status.Conditions)+len(status.Warnings) > 0 {
		s.t.Errorf("at %v, %s has %+v", addr, name, status)
	}

	time.Sleep(time.Minute)
}

func (s *movingSite) expectPodUndisturbed() {
	s.t.Helper()
	alive, created := s.runtime.counts()
	if status := s.pod(s.nodes["n1"], "default/p").Status; alive != 1 || created != 1 || !status.Ready {
		s.t.Errorf("%d pods were started, and %d run: %+v", created, alive, status)
	}
}

func TestNodesFollowTheirAddressesOneByOne(t *testing.T) {
	scale.Gate(t)

	atMovingSite(t, nil, func(s *movingSite) {
		for _, name := range []string{"w1", "n1", "n2", "n3"} {
			s.follow(name)
		}

		// No address in any Join is right now.
		s.close("w1", "n1", "n2", "n3")
		s.openAgain("n1", "n2", "n3", "w1")
		time.Sleep(time.Minute)
		s.expectPodUndisturbed()
	})
}

func TestServersThatAllMoveAreFoundBehindTheirName(t *testing.T) {
	scale.Gate(t)

	atMovingSite(t, []string{serversName + ":7000"}, func(s *movingSite) {
		s.close(siteNodes...)
		for _, name := range siteNodes {
			s.move(name)
		}

		s.updateDNS()
		s.openAgain(siteNodes...)
		time.Sleep(2 * time.Minute)
		if stats := s.nodes["w1"].Stats(); !stats.Ready || chans.IsClosed(s.nodes["w1"].Outdated()) {
			t.Errorf("the worker says %q", stats.Waiting)
		}

		s.expectPodUndisturbed()
	})
}

func TestANodeThatLosesAGivenAddressSaysSo(t *testing.T) {
	scale.Gate(t)

	atMovingSite(t, nil, func(s *movingSite) {
		s.close("w1")
		cfg := s.configs["w1"]
		cfg.Advertise = netip.AddrPortFrom(s.network.Host("w1").Addr(), 0)
		w := s.start(cfg)
		check(t, w.WaitReady(s.soon()))

		s.move("w1")
		s.within(time.Minute, "its row has the condition", func() bool {
			return strings.Contains(s.nodeStatus(s.nodes["n1"], "w1").Conditions[state.AddressLost], "advertise")
		})

		if chans.IsClosed(w.Outdated()) {
			t.Error("it asks for an Open that would change nothing")
		}
	})
}

func TestAJoinerNamesTheWrongAddressOfItsServer(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		cfg := s.config("n1", cluster.NewCluster)
		cfg.Advertise = netip.MustParseAddrPort(s.addrsOf("nat")[0])
		n := s.start(cfg)
		check(t, n.WaitReady(s.soon()))

		token, _ := s.createToken(n, cluster.TokenOptions{Role: cluster.ServerRole})
		err := s.start(s.config("n2", token, "n1")).WaitReady(s.limited(time.Minute))
		want := "set advertise to " + s.network.Host("n1").Addr().String()
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	})
}

func TestADirectoryKnowsItsName(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		n := s.open("n1", cluster.NewCluster)
		for name, role := range map[string]state.Role{"n2": cluster.ServerRole, "w1": cluster.WorkerRole} {
			token, _ := s.createToken(n, cluster.TokenOptions{Role: role})
			s.open(name, token, "n1")
		}

		s.closeAll()
		for dir, want := range map[string]string{"n1": "n1", "n2": "n2", "w1": "w1", "missing": ""} {
			if name := must(cluster.DirName(filepath.Join(s.dir, dir)))(t); name != want {
				t.Errorf("%s has the name %q", dir, name)
			}
		}

		check(t, os.WriteFile(filepath.Join(s.dir, "w1", "worker", "joined.json"), []byte("{"), 0o600))
		if name, err := cluster.DirName(filepath.Join(s.dir, "w1")); err == nil {
			t.Errorf("damaged credentials have the name %q", name)
		}
	})
}

func TestAFailedDiskKeepsPodsAwayAndLetsThemGo(t *testing.T) {
	scale.Gate(t)

	var hasFailed atomic.Bool
	var undone atomic.Int32
	useDisk := func() error {
		if hasFailed.Load() {
			return syscall.EROFS
		}
		return nil
	}

	step := runner.Step{Name: "files", Undo: func(context.Context, workload.Pod) error {
		err := useDisk()
		if err == nil {
			undone.Add(1)
		}
		return err
	}}

	configure := func(c *cluster.Config) {
		if c.Name != "w1" {
			return
		}

		c.Addons = []cluster.Addon{{Name: "files", Open: func(*cluster.Node) (cluster.Attachment, error) {
			return cluster.Attachment{Steps: []runner.Step{step}}, nil
		}}}
		c.Tune = func(p *cluster.Parts) {
			p.Pressure = &cluster.PressureConfig{
				CheckDisk: useDisk,
				Measure:   func() cluster.Room { return cluster.Room{} },
			}
		}
	}

	simulate(t, withWorkers(2, cluster.LocalConfig{Nodes: 1, Configure: configure}), func(s *simulation) {
		n := s.Node("n1")
		reason := func() string { return s.nodeStatus(n, "w1").Conditions[state.DiskFailure] }
		s.startPod("default/old", "w1", workload.Pod{})

		hasFailed.Store(true)
		s.within(6*time.Second, "the condition shows", func() bool { return strings.Contains(reason(), "read-only") })

		must(n.Pods.Delete(s.ctx, "default/old"))(t)
		s.within(failover, "the pod is gone", func() bool { return s.countPods(n) == 0 })

		must(n.Pods.Put(s.ctx, "default/new", pinnedTo("w1", workload.Pod{})))(t)
		time.Sleep(time.Minute)
		if node := s.pod(n, "default/new").Status.Node; node != "" {
			t.Errorf("a new pod is placed on %s", node)
		}

		hasFailed.Store(false)
		s.within(2*time.Minute, "the node is whole", func() bool {
			return reason() == "" && undone.Load() > 0 && s.pod(n, "default/new").Status.Ready
		})
	})
}

func TestTheRowOfAServerShowsItsFailedDisk(t *testing.T) {
	var storeDisk *disk.Disk
	configure := func(c *cluster.Config) {
		if c.Name == "n3" {
			c.Tune = func(p *cluster.Parts) { storeDisk = p.Store.FS.(*disk.Disk) }
		}
	}

	simulate(t, cluster.LocalConfig{Configure: configure}, func(s *simulation) {
		n, sick := s.Node("n1"), s.Node("n3")
		s.ignoreCloseError = true
		storeDisk.Intercept(func(disk.Op) disk.Fault { return disk.Fault{Err: syscall.EIO} })
		_, _ = n.Pods.Put(s.ctx, "default/p", workload.Pod{}) // the store's leader may be the one that fails

		s.within(2*failover, "the row has the condition", func() bool {
			status := s.nodeStatus(n, "n3")
			return !status.State.HasLease() &&
				strings.Contains(status.Conditions[state.DiskFailure], syscall.EIO.Error())
		})

		if !errors.Is(sick.Err(), raftstore.ErrStorage) {
			t.Errorf("the server has stopped with %v", sick.Err())
		}

		storeDisk.Intercept(nil)
		s.restart("n3")
		if conditions := s.nodeStatus(n, "n3").Conditions; len(conditions) > 0 {
			t.Errorf("with its disk back: %v", conditions)
		}
	})
}
