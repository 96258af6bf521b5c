package main

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// fewPolicies is the workload that both contenders run.
var fewPolicies = policyShape{policies: 1_000, pods: 3_000, spaces: 1}

// firewall is either contender, in the router's namespace.
type firewall interface {
	// matchSelectors computes which pods each policy selects.
	matchSelectors() error
	// loadPolicies puts all policies in force.
	loadPolicies(ctx context.Context) error
	// relabelPod gives a pod the peer label of another pod.
	relabelPod(ctx context.Context, pod, other int) error
	Close() error
}

type openFirewall func(*netns.NS, policyShape) (firewall, error)

func openEnforcer(ns *netns.NS, s policyShape) (firewall, error) {
	return newOurFirewall(ns, s, netpolicy.Config{})
}

func openKeepingEnforcer(ns *netns.NS, s policyShape) (firewall, error) {
	return newOurFirewall(ns, s, netpolicy.Config{KeepEstablished: true})
}

func openChainFirewall(ns *netns.NS, s policyShape) (firewall, error) { return newChainFirewall(ns, s) }

func policyLoad(open openFirewall) measureFunc {
	return func(ctx context.Context) (float64, error) {
		w, err := newPolicyFixture(ctx, fewPolicies, open)
		if err != nil {
			return 0, err
		}
		return toMillis(w.loaded), w.close()
	}
}

func policyLoadAll(open openFirewall) measureFunc {
	return func(ctx context.Context) (float64, error) {
		w, err := newPolicyFixture(ctx, fewPolicies, open)
		if err != nil {
			return 0, err
		}
		return toMillis(w.matched + w.loaded), w.close()
	}
}

func policyChange(open openFirewall) measureFunc {
	return func(ctx context.Context) (figure float64, err error) {
		w, err := newPolicyFixture(ctx, fewPolicies, open)
		if err != nil {
			return 0, err
		}
		defer func() { err = errors.Join(err, w.close()) }()

		client := fewPolicies.clientPodIndex()
		figure, err = medianCallMicros(changes, func(i int) error {
			return w.firewall.relabelPod(ctx, client, []int{0, client}[i%2])
		})

		if err != nil {
			return 0, err
		}

		// The client stops being an allowed peer, then becomes one again.
		if err := w.firewall.relabelPod(ctx, client, 0); err != nil {
			return 0, err
		}
		if err := checkDenied(w.ground.client, w.ground.serverAddrPort(policyPortA)); err != nil {
			return 0, err
		}
		if err := w.firewall.relabelPod(ctx, client, client); err != nil {
			return 0, err
		}

		_, err = w.ground.allowedClient().timeConnects(1)
		return figure, err
	}
}

func policyConnect(ctx context.Context) (ours, theirs float64, err error) {
	a, err := newPolicyFixture(ctx, fewPolicies, openEnforcer)
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, a.close()) }()

	b, err := newPolicyFixture(ctx, fewPolicies, openChainFirewall)
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, b.close()) }()

	return connectMedians(ctx, a.ground.allowedClient(), b.ground.allowedClient())
}

// policyFixture is a router between a client and a server, with a firewall that was loaded.
type policyFixture struct {
	ground          *routedNetwork
	firewall        firewall
	matched, loaded time.Duration
}

// newPolicyFixture loads a firewall, and checks that one port is open and another is blocked.
func newPolicyFixture(ctx context.Context, shape policyShape, open openFirewall) (_ *policyFixture, err error) {
	g, err := newRoutedNetwork(policyAddr(shape.clientPodIndex()), policyAddr(shape.serverPodIndex()))
	if err != nil {
		return nil, err
	}

	f, err := open(g.router, shape)
	if err != nil {
		return nil, errors.Join(err, g.close())
	}

	w := &policyFixture{ground: g, firewall: f}
	defer func() {
		if err != nil {
			err = errors.Join(err, w.close())
		}
	}()

	from := time.Now()
	if err := f.matchSelectors(); err != nil {
		return nil, err
	}

	w.matched, from = time.Since(from), time.Now()
	if err := f.loadPolicies(ctx); err != nil {
		return nil, err
	}

	w.loaded = time.Since(from)
	if _, err := g.allowedClient().timeConnects(1); err != nil {
		return nil, err
	}

	return w, checkDenied(g.client, g.serverAddrPort(policyPortNone))
}

func (w *policyFixture) close() error { return errors.Join(w.firewall.Close(), w.ground.close()) }

// routedNetwork is a client and a server with a router between them.
type routedNetwork struct {
	client, router, server *netns.NS
	addr                   netip.Addr // of the server
	stop                   func() error
}

func newRoutedNetwork(client, server netip.Addr) (_ *routedNetwork, err error) {
	g := &routedNetwork{addr: server}
	defer func() {
		if err != nil {
			err = errors.Join(err, g.close())
		}
	}()

	for _, ns := range []**netns.NS{&g.client, &g.router, &g.server} {
		*ns, err = newNamespace()
		if err != nil {
			return nil, err
		}
	}

	if err := g.router.Sysctl("net.ipv4.ip_forward", "1"); err != nil {
		return nil, err
	}

	gateway := netip.MustParseAddr("169.254.1.1")
	for _, end := range []struct {
		ns   *netns.NS
		addr netip.Addr
		link string
	}{{g.client, client, "c"}, {g.server, server, "s"}} {
		addr := netip.PrefixFrom(end.addr, 32)
		err := errors.Join(
			netns.Veth(end.ns, "eth0", g.router, end.link),
			end.ns.AddAddr("eth0", addr),
			g.router.AddAddr(end.link, netip.PrefixFrom(gateway, 32)),
			g.router.AddRouteDev(addr, end.link),
			end.ns.AddRouteDev(netip.PrefixFrom(gateway, 32), "eth0"),
			end.ns.AddRoute(netip.MustParsePrefix("0.0.0.0/0"), gateway),
		)
		if err != nil {
			return nil, err
		}
	}

	// Listen on the forbidden port too, so that only a policy can make a connect fail.
	g.stop, err = acceptConnections(g.server, g.serverAddrPort(policyPortA), g.serverAddrPort(policyPortNone))
	return g, err
}

func (g *routedNetwork) serverAddrPort(port uint16) netip.AddrPort {
	return netip.AddrPortFrom(g.addr, port)
}

// allowedClient connects to the server's open port.
func (g *routedNetwork) allowedClient() tcpClient {
	return tcpClient{g.client, g.serverAddrPort(policyPortA)}
}

func (g *routedNetwork) close() (err error) {
	if g.stop != nil {
		err = g.stop()
	}
	for _, ns := range []*netns.NS{g.client, g.server, g.router} {
		if ns != nil {
			err = errors.Join(err, ns.Close())
		}
	}
	return err
}

// policyPodLinks are the router's links to the client and the server.
var policyPodLinks = []string{"c", "s"}

// ourFirewall combines a tracker and an enforcer, as an application would.
type ourFirewall struct {
	*netpolicy.Enforcer
	shape   policyShape
	tracker *netpolicy.Tracker
}

func newOurFirewall(ns *netns.NS, s policyShape, cfg netpolicy.Config) (*ourFirewall, error) {
	cfg.NetNS, cfg.PodLinks, cfg.VerifyEvery = ns.Path(), policyPodLinks, -1
	e, err := netpolicy.Open(cfg)
	return &ourFirewall{Enforcer: e, shape: s}, err
}

func (f *ourFirewall) matchSelectors() error {
	w, o, err := f.shape.buildObjects()
	if err == nil {
		f.tracker, err = newPolicyTracker(w, o)
	}
	return err
}

func (f *ourFirewall) loadPolicies(ctx context.Context) error {
	return f.Apply(ctx, f.tracker.Policies())
}

func (f *ourFirewall) relabelPod(ctx context.Context, pod, other int) error {
	if err := f.tracker.SetPod(f.shape.buildPod(pod, other)); err != nil {
		return err
	}
	return f.Apply(ctx, f.tracker.Policies())
}
