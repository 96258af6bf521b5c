package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/google/nftables"
)

// enforcedNetwork is a client and a server whose router enforces policies.
type enforcedNetwork struct {
	*routedNetwork
	enforcer *netpolicy.Enforcer
	took     time.Duration // to bring the policies to the kernel
}

// newEnforcedNetwork loads policies, and checks that one port is open and another is blocked.
func newEnforcedNetwork(
	ctx context.Context, p *netpolicy.Policies, client, server netip.Addr, cfg netpolicy.Config,
) (_ *enforcedNetwork, err error) {
	ground, err := newRoutedNetwork(client, server)
	if err != nil {
		return nil, err
	}

	g := &enforcedNetwork{routedNetwork: ground}
	defer func() {
		if err != nil {
			err = errors.Join(err, g.close())
		}
	}()

	cfg.NetNS, cfg.VerifyEvery = ground.router.Path(), -1
	g.enforcer, err = netpolicy.Open(cfg)
	if err != nil {
		return nil, err
	}

	from := time.Now()
	if err := g.enforcer.Apply(ctx, p); err != nil {
		return nil, err
	}

	g.took = time.Since(from)
	if _, err := g.allowedClient().timeConnects(1); err != nil {
		return nil, err
	}

	return g, checkDenied(g.client, g.serverAddrPort(policyPortNone))
}

func (g *enforcedNetwork) close() (err error) {
	if g.enforcer != nil {
		err = g.enforcer.Close()
	}
	return errors.Join(err, g.routedNetwork.close())
}

// newConntrackNetwork has no policy, but tracks connections, as any host does that has a stateful firewall or a service
// proxy.
func newConntrackNetwork() (_ *routedNetwork, err error) {
	g, err := newRoutedNetwork(policyAddr(1), policyAddr(2))
	if err != nil {
		return nil, err
	}

	c, ns, err := openNFT(g.router)
	if err == nil {
		acceptEstablished(c, c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "tracked"}))
		err = errors.Join(c.Flush(), c.CloseLasting(), ns.Close())
	}

	if err != nil {
		return nil, errors.Join(err, g.close())
	}

	return g, nil
}

// measurePolicyPath measures connect latency and then throughput, alternating between the contenders.
func measurePolicyPath(ctx context.Context) (m policyPath, err error) {
	none, err := newConntrackNetwork()
	if err != nil {
		return m, err
	}
	defer func() { err = errors.Join(err, none.close()) }()

	grounds := []*routedNetwork{none}
	for _, n := range policyPathSizes {
		s := policyShape{policies: n, pods: n, spaces: max(1, n/100)}
		p, err := s.compiledPolicies()
		if err != nil {
			return m, err
		}

		g, err := newEnforcedNetwork(ctx, p, policyAddr(s.clientPodIndex()), policyAddr(s.serverPodIndex()),
			netpolicy.Config{})
		if err != nil {
			return m, err
		}
		defer func() { err = errors.Join(err, g.close()) }()

		grounds = append(grounds, g.routedNetwork)
	}

	var clients []tcpClient
	for _, g := range grounds {
		clients = append(clients, g.allowedClient())
	}

	medians, err := connectMediansOf(ctx, clients...)
	if err != nil {
		return m, err
	}

	m.none, m.connect = medians[0], medians[1:]
	m.throughput, m.noneThroughput, err = measureThroughputs(ctx, grounds[len(grounds)-1], none)
	return m, err
}

// A transfer goes one way and is answered by one byte.
const transfer = 1 << 20

// measureThroughputs returns the MB/s of an established connection through each network, measured alternately. It takes
// the 90th percentile, because other programs can only slow a transfer down.
func measureThroughputs(ctx context.Context, ours, theirs *routedNetwork) (o, t float64, err error) {
	const turns = 500
	var speeds [2][]float64

	var streams [2]net.Conn
	for i, g := range []*routedNetwork{ours, theirs} {
		c, stop, err := g.openStream(ctx)
		if err != nil {
			return 0, 0, err
		}
		defer func() { err = errors.Join(err, stop()) }()
		streams[i] = c
	}

	b := make([]byte, transfer)
	for range turns {
		for i, c := range streams {
			from := time.Now()
			if _, err := c.Write(b); err != nil {
				return 0, 0, err
			}
			if _, err := io.ReadFull(c, b[:1]); err != nil {
				return 0, 0, err
			}
			speeds[i] = append(speeds[i], transfer/1e6/time.Since(from).Seconds())
		}
	}

	for i := range speeds {
		slices.Sort(speeds[i])
	}

	return speeds[0][turns*9/10], speeds[1][turns*9/10], ctx.Err()
}

// openStream is a connection to the server, which answers each transfer.
func (g *routedNetwork) openStream(ctx context.Context) (_ net.Conn, stop func() error, err error) {
	l, err := g.server.Listen(ctx, "tcp4", g.serverAddrPort(policyPortB).String())
	if err != nil {
		return nil, nil, err
	}
	defer l.Close()

	c, err := g.client.DialContext(ctx, "tcp4", l.Addr().String())
	if err != nil {
		return nil, nil, err
	}

	served, err := l.Accept()
	if err != nil {
		return nil, nil, errors.Join(err, c.Close())
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		for err := error(nil); err == nil; {
			if _, err = io.CopyN(io.Discard, served, transfer); err == nil {
				_, err = served.Write([]byte{1})
			}
		}
	}()

	return c, func() error {
		err := errors.Join(c.Close(), served.Close()) // close both ends: a blocked flow does not deliver the FIN
		<-done
		return err
	}, nil
}

// measurePolicyEvents times the same changes with many and with few policies, alternately.
func measurePolicyEvents(ctx context.Context) (m policyEvents, err error) {
	var worlds [2]*churnFixture
	for i, s := range []policyShape{manyPolicies, {policies: 1_000, pods: 1_000, spaces: 10}} {
		worlds[i], err = newChurnFixture(ctx, s)
		if err != nil {
			return m, err
		}
		defer func() { err = errors.Join(err, worlds[i].close()) }()
	}

	m.program = toMicros(worlds[0].took) / float64(worlds[0].enforcer.Stats().Elements)
	m.fewProgram = toMicros(worlds[1].took) / float64(worlds[1].enforcer.Stats().Elements)
	var took [2][len(policyEventNames)][]time.Duration
	for i := range changes {
		for w, world := range worlds {
			for n, event := range world.changesOfIteration(i) {
				if event == nil {
					continue
				}
				from := time.Now()
				if err := errors.Join(event(), world.enforcer.Apply(ctx, world.tracker.Policies())); err != nil {
					return m, err
				}
				took[w][n] = append(took[w][n], time.Since(from))
			}
		}
	}

	for n := range policyEventNames {
		m.many[n], m.few[n] = medianMicros(took[0][n]), medianMicros(took[1][n])
	}

	return m, nil
}

func toMicros(d time.Duration) float64 { return float64(d.Nanoseconds()) / 1000 }

// churnFixture is a changing cluster with an enforcer.
type churnFixture struct {
	*enforcedNetwork
	shape   policyShape
	tracker *netpolicy.Tracker
	extra   netpolicy.NetworkPolicy
}

// largeNamespacePods is how many pods there are in a namespace whose labels change.
const largeNamespacePods = 1_000

func newChurnFixture(ctx context.Context, s policyShape) (*churnFixture, error) {
	w, o, err := s.buildObjects()
	if err != nil {
		return nil, err
	}

	w.Namespaces = append(w.Namespaces, largeNamespace(0))
	for i := range largeNamespacePods {
		p := s.buildPod(s.pods+i, s.pods+i)
		p.Namespace = largeNamespace(0).Name
		w.Pods = append(w.Pods, p)
	}

	for i := range 2 { // only one of the two allows the large namespace
		p, err1 := s.buildPolicy(i)
		team, err2 := clusterparts.NewSelector(largeNamespace(i).Labels)
		if err := errors.Join(err1, err2); err != nil {
			return nil, err
		}
		p.Name = fmt.Sprint("crowd", i)
		p.Ingress = []netpolicy.Rule{{Peers: []netpolicy.Peer{{Namespaces: team}}}}
		o.Policies = append(o.Policies, p)
	}

	c := &churnFixture{shape: s}
	c.tracker, err = newPolicyTracker(w, o)
	if err != nil {
		return nil, err
	}

	c.extra, err = s.buildPolicy(7)
	if err != nil {
		return nil, err
	}

	c.extra.Name, c.extra.Ingress[0].Ports = "extra", []netpolicy.Port{{Port: 9000}}
	c.enforcedNetwork, err = newEnforcedNetwork(ctx, c.tracker.Policies(), policyAddr(s.clientPodIndex()),
		policyAddr(s.serverPodIndex()), netpolicy.Config{})
	return c, err
}

func largeNamespace(team int) clusterparts.Namespace {
	return clusterparts.Namespace{Name: "crowd", Labels: clusterparts.Labels{"team": fmt.Sprint(team)}}
}

// changesOfIteration returns the changes of iteration i, in the order of policyEventNames. Slow ones are skipped in
// some iterations.
func (c *churnFixture) changesOfIteration(i int) [len(policyEventNames)]func() error {
	pod := i * (c.shape.pods / changes)
	events := [len(policyEventNames)]func() error{
		func() error { return c.tracker.SetPod(c.shape.buildPod(pod, (pod+c.shape.spaces)%c.shape.pods)) },
		func() error { return c.tracker.SetPolicy(c.extra) },
		func() error { return c.tracker.DeletePolicy(c.extra.Key()) },
	}
	if i%10 == 0 {
		events[3] = func() error { return c.tracker.SetNamespace(largeNamespace(1 - i/10%2)) }
	}

	return events
}

// measurePolicyProgram times a full sync with selectors already matched. The baseline programs only one direction and
// one IP family.
func measurePolicyProgram(ctx context.Context) (m policyProgram, err error) {
	p, err := wholePolicies.compiledPolicies()
	if err != nil {
		return m, err
	}

	g, err := newEnforcedNetwork(ctx, p, policyAddr(wholePolicies.clientPodIndex()),
		policyAddr(wholePolicies.serverPodIndex()), netpolicy.Config{})
	if err != nil {
		return m, err
	}

	m.policy = toMicros(g.took) / float64(wholePolicies.policies)
	m.element = toMicros(g.took) / float64(g.enforcer.Stats().Elements)
	if err := g.close(); err != nil {
		return m, err
	}

	w, err := newPolicyFixture(ctx, wholePolicies, func(ns *netns.NS, s policyShape) (firewall, error) {
		f, err := newChainFirewall(ns, s)
		return prematchedFirewall{f}, err
	})

	if err != nil {
		return m, err
	}

	took := 4 * toMicros(w.loaded)
	m.baselinePolicy = took / float64(wholePolicies.policies)
	m.baselineElement = took / float64(4*w.firewall.(prematchedFirewall).elements)
	return m, w.close()
}

// prematchedFirewall is a chainFirewall that skips selector matching.
type prematchedFirewall struct{ *chainFirewall }

func (f prematchedFirewall) matchSelectors() error {
	f.precomputeMatches()
	return nil
}

// measurePolicyStress measures the worst case that we know: see stressWorkload.
func measurePolicyStress(ctx context.Context) (m policyStress, err error) {
	none, err := newConntrackNetwork()
	if err != nil {
		return m, err
	}
	defer func() { err = errors.Join(err, none.close()) }()

	w, o, err := stressWorkload()
	if err != nil {
		return m, err
	}

	from := time.Now()
	t, err := newPolicyTracker(w, o)
	if err != nil {
		return m, err
	}

	matched := time.Since(from)
	before, err := settledKernelMemory(ctx)
	if err != nil {
		return m, err
	}

	g, err := newEnforcedNetwork(ctx, t.Policies(), policyAddr(stressClient), policyAddr(stressServer),
		netpolicy.Config{})
	if err != nil {
		return m, err
	}
	defer func() { err = errors.Join(err, g.close()) }()

	after, err := settledKernelMemory(ctx)
	if err != nil {
		return m, err
	}

	m.load, m.matched, m.memory = toMillis(g.took+matched), toMillis(matched), (after-before)/(1<<20)
	m.connect, m.none, err = connectMedians(ctx, g.allowedClient(), none.allowedClient())
	if err != nil {
		return m, err
	}

	m.label, err = medianCallMicros(changes, func(i int) error {
		n := i * (len(w.Pods) / changes)
		p := w.Pods[n]
		// As the next one there.
		p.Labels = clusterparts.Labels{"app": p.Labels["app"], "kind": w.Pods[(n+100)%len(w.Pods)].Labels["kind"]}
		return errors.Join(t.SetPod(p), g.enforcer.Apply(ctx, t.Policies()))
	})

	return m, err
}
