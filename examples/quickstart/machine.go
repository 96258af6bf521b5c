package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/netns"
)

// testbed is the simulated hardware. In kernel mode the machines are network namespaces on one switch. In user space
// they are loopback addresses, or all share 127.0.0.1 if there is no other.
type testbed struct {
	machines  map[string]*machine // by the name of their node
	lan       *box.Switch         // nil in user space
	block     byte                // in user space, all addresses are in 127.block.0.0/16
	blockLock net.Listener        // keeps other quickstarts out of that block
	ports     *loopback.PortMap   // stands in for that block; nil unless the machines share 127.0.0.1
}

// newTestbed makes a machine for each name.
func newTestbed(ctx context.Context, kernel bool, names []string) (*testbed, error) {
	g := &testbed{machines: map[string]*machine{}}

	var err error
	switch {
	case kernel:
		g.lan, err = box.NewSwitch()
	case loopback.IsSingle():
		g.block, g.ports = randomBlock(), &loopback.PortMap{}
	default:
		err = g.chooseAddressBlock(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("making the machines' network: %w", err)
	}

	for i, name := range names {
		if err := g.addMachine(name, byte(i+1)); err != nil {
			return nil, errors.Join(err, g.close())
		}
	}

	return g, nil
}

// addMachine gives the machine an address that ends in host.
func (g *testbed) addMachine(name string, host byte) error {
	m := &machine{name: name, testbed: g, pods: map[string]*process{}}
	g.machines[name] = m

	if g.lan == nil {
		m.network = clusterparts.SystemNetwork{}
		m.listen = netip.AddrPortFrom(g.loopbackAddr(0, host), 0)
		if g.ports != nil {
			m.listen = netip.AddrPortFrom(loopback.Localhost(), 0)
		}
		return nil
	}

	addr := netip.AddrFrom4([4]byte{192, 168, 100, host})
	ns, err := g.lan.Plug(name, netip.PrefixFrom(addr, 24))
	if err != nil {
		return err
	}

	m.ns = ns
	m.network = ns
	m.listen = netip.AddrPortFrom(addr, 0)

	return nil
}

func (g *testbed) loopbackAddr(third, fourth byte) netip.Addr {
	return netip.AddrFrom4([4]byte{127, g.block, third, fourth})
}

func randomBlock() byte { return byte(128 + rand.IntN(96)) }

func (g *testbed) chooseAddressBlock(ctx context.Context) (err error) {
	for range 100 {
		g.block = randomBlock()
		g.blockLock, err = new(net.ListenConfig).Listen(ctx,
			"tcp", netip.AddrPortFrom(g.loopbackAddr(0, 254), port).String())
		if err == nil {
			return nil
		}
	}
	return err
}

func (g *testbed) close() (err error) {
	for _, m := range g.machines {
		m.killPods()
	}

	if g.lan != nil {
		err = g.lan.Close()
	}
	if g.blockLock != nil {
		err = errors.Join(err, g.blockLock.Close())
	}

	return err
}

// machine is a computer that pods run on. It outlives the node, the program that looks after it, so that a node can be
// restarted under its pods.
type machine struct {
	name    string
	testbed *testbed
	listen  netip.AddrPort // port 0 until its node has had one
	network clusterparts.Network
	ns      *netns.NS // nil in user space

	mu   sync.Mutex
	pods map[string]*process
}

// hostNode fits a node's Config to the machine.
func (m *machine) hostNode(cfg *cluster.Config) {
	cfg.Listen, cfg.Network = m.listen.String(), m.network
	if program := cfg.Run; program != nil {
		cfg.Run = func(ctx context.Context, r cluster.Running) error { return m.runAsProcess(ctx, r, program) }
	}

	cfg.Tune = func(p *cluster.Parts) {
		p.Forward = nil // there is no world outside
		if m.ns == nil && cfg.Name != clientNode {
			p.Proxy = nil // only one can listen on a virtual IP
		}
	}

	if m.ns != nil {
		cfg.PodNetwork = cluster.PodNetwork{Mode: cluster.Namespaces, NetNS: m.ns.Path()}
		return
	}

	cfg.PodNetwork = cluster.PodNetwork{
		Mode:     cluster.Loopback,
		Pods:     []netip.Prefix{netip.PrefixFrom(m.testbed.loopbackAddr(128, 0), 17)},
		Services: []netip.Prefix{netip.PrefixFrom(m.testbed.loopbackAddr(96, 0), 24)},
	}
	if m.testbed.ports != nil {
		cfg.PodNetwork.Network = m.testbed.ports
	}
}

// pullPlug takes the machine off the network, and ends all that runs on it.
func (m *machine) pullPlug() error {
	defer m.killPods()
	if m.ns == nil {
		return nil
	}
	return m.testbed.lan.Unplug(m.name)
}

func (m *machine) killPods() {
	for _, p := range m.listProcesses() {
		m.stopProcess(p)
	}
}
