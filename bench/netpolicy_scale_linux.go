package main

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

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
	ctx context.Context, p *netpolicy.Policies, client, server netip.Addr,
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

	g.enforcer, err = netpolicy.Open(netpolicy.Config{
		NetNS: ground.router.Path(), PodLinks: policyPodLinks, VerifyEvery: -1,
	})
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

		g, err := newEnforcedNetwork(ctx, p, policyAddr(s.clientPodIndex()), policyAddr(s.serverPodIndex()))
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

func toMicros(d time.Duration) float64 { return float64(d.Nanoseconds()) / 1000 }

// measurePolicyProgram times a full sync with selectors already matched. The baseline programs only one direction and
// one IP family.
func measurePolicyProgram(ctx context.Context) (m policyProgram, err error) {
	p, err := wholePolicies.compiledPolicies()
	if err != nil {
		return m, err
	}

	g, err := newEnforcedNetwork(ctx, p, policyAddr(wholePolicies.clientPodIndex()),
		policyAddr(wholePolicies.serverPodIndex()))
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

// measureStressConnect returns the median connect times under stressWorkload and without a policy, in microseconds.
func measureStressConnect(ctx context.Context) (ours, theirs float64, err error) {
	none, err := newConntrackNetwork()
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, none.close()) }()

	w, o, err := stressWorkload()
	if err != nil {
		return 0, 0, err
	}

	t, err := newPolicyTracker(w, o)
	if err != nil {
		return 0, 0, err
	}

	g, err := newEnforcedNetwork(ctx, t.Policies(), policyAddr(stressClient), policyAddr(stressServer))
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, g.close()) }()

	return connectMedians(ctx, g.allowedClient(), none.allowedClient())
}
