package raftstore_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestWaitingNamesTheCause(t *testing.T) {
	for _, x := range []struct {
		expect        int // of the first node
		configure     func(*raftstore.Config)
		first, second string
	}{
		{0, nil, "no node is set to bootstrap", "no node is set to bootstrap"},
		{2, nil, "n1 (not counted: not set to bootstrap)", "none belongs to one"},
		{2, func(c *raftstore.Config) { c.Learner = true }, "n1 (not counted: a learner)", "none belongs to one"},
		{2, func(c *raftstore.Config) { c.BootstrapExpect, c.Name = 2, "n0" }, "used twice", "used twice"},
		{2, func(c *raftstore.Config) { c.BootstrapExpect, c.Cluster = 2, "x" }, `belongs to cluster "x"`, `belongs to cluster "x"`},
		{0, func(c *raftstore.Config) { c.Join = []string{"n0:9"} }, "not set to bootstrap one", "no connection to n0:9: "},
		{0, func(c *raftstore.Config) { c.Founders = []string{"a", "b"} }, "", "n1 is not among the founders (a, b)"},
		{1, func(c *raftstore.Config) { c.Advertise = "n1:9" }, "", "advertised address, n1:9"},
	} {
		inVirtualTime(t, func(t *testing.T, _ context.Context) {
			c := raftstoretest.Empty(t)
			first, second := c.Node(c.Add(withBootstrapExpect(x.expect))), c.Node(c.Add(x.configure))
			err := second.WaitReady(timeoutContext(t, time.Second))
			if err == nil || strings.Count(err.Error(), x.second) != 1 {
				t.Errorf("the second: %v; want %q once", err, x.second)
			}
			if got := first.Stats().Waiting; !strings.Contains(got, x.first) {
				t.Errorf("the first waits %q; want %q", got, x.first)
			}
		})
	}
}

func TestWaitReadyNamesRefusalsWhileLeaderIsKnown(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect, cfg.Cluster, cfg.Join = 1, "x", nil })

		name := c.Add(func(cfg *raftstore.Config) { cfg.Join = []string{"n0:7000", "n1:7000"} })
		if err := c.Node(name).WaitReady(ctx); err != nil {
			t.Fatal(err)
		}

		c.Cut(name, "n0")
		err := c.Node(name).WaitReady(timeoutContext(t, 10*time.Millisecond))
		if c.Node(name).Stats().Leader == "" {
			t.Fatal("the leader is not known")
		}
		if !errors.Is(err, raftstore.ErrCluster) || !strings.Contains(err.Error(), `n1 to "x"`) {
			t.Errorf("got %v; want the other cluster's name", err)
		}
	})
}

// resolvingNetwork answers each lookup with the node itself, followed by others.
type resolvingNetwork struct {
	clusterparts.Network
	self   string
	others *atomic.Pointer[[]string]
}

func (n resolvingNetwork) LookupHost(context.Context, string) ([]string, error) {
	return append([]string{n.self}, *n.others.Load()...), nil
}

// As with a headless service, whose name gains an address with each node.
func TestJoinFollowsHostName(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		var others atomic.Pointer[[]string]
		others.Store(&[]string{})
		c := raftstoretest.Empty(t, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.BootstrapExpect, cfg.Join = 2, []string{"store:7000"}
			cfg.Network = resolvingNetwork{cfg.Network, cfg.Name, &others}
		}))

		names := []string{c.Add(nil), c.Add(nil)}
		time.Sleep(2 * time.Second)
		others.Store(&names)
		c.Ready()
	})
}

// While a change is being written, Raft still shows the members before it.
func TestMemberChangeAwaitsPreviousChange(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		c := raftstoretest.New(t, 1)
		lead := c.Leader()
		before := raftstore.CountConfigurations(lead)
		c.SlowDisk(lead.Stats().Name, 200*time.Millisecond)
		addReadReplica(c)
		c.Ready()
		time.Sleep(2 * time.Second)
		if n := raftstore.CountConfigurations(lead) - before; n != 1 {
			t.Errorf("%d changes for one new member", n)
		}
	})
}

// wildcardNetwork has listeners that report a wildcard, as the kernel's do. Those of memnet report their host's
// address.
type wildcardNetwork struct{ clusterparts.Network }

type wildcardListener struct{ net.Listener }

func (n wildcardNetwork) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	return wildcardListener{l}, err
}

func (wildcardListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv6unspecified, Port: 7000} }

func TestWildcardListenersFormCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		c := raftstoretest.Empty(t, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.BootstrapExpect, cfg.Join, cfg.Network = 2, nil, wildcardNetwork{cfg.Network}
			cfg.Listen, cfg.Advertise = "0.0.0.0:7000", cfg.Listen
		}))

		first, second := c.Node(c.Add(nil)), c.Node(c.Add(nil))
		discover := func(peers clusterparts.Watch[raftstore.Peer]) {
			if err := first.Discover(timeoutContext(t, time.Second), peers); err != nil {
				t.Fatal(err)
			}
		}

		discover(clusterparts.Of(raftstore.Peer.Key, raftstore.Peer{Name: "n1", Addr: second.Addr()}))
		if got := first.Stats().Waiting; !strings.Contains(got, `"n1": "`+second.Addr().String()+`" names no address`) {
			t.Errorf("told a wildcard, it waits %q", got)
		}

		discover(c.Peers())
		c.Ready()
		c.Stop("n1")
		c.Until("the leader is lost", func() bool { return first.Stats().Waiting != "" })
		if got := first.Stats().Waiting; strings.Contains(got, "names no address") {
			t.Errorf("after the address was corrected, it waits %q", got)
		}
	})
}
