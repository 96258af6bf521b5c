package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
	"golang.org/x/sys/unix"
)

// measureRevocation returns how many milliseconds a newly forbidden flow survives after its next packet.
func measureRevocation(ctx context.Context) (worst float64, err error) {
	s := policyShape{policies: 10, pods: 10, spaces: 1}
	p, err := s.compiledPolicies()
	if err != nil {
		return 0, err
	}

	w, o, err := s.buildObjects()
	if err != nil {
		return 0, err
	}

	w.Pods[s.clientPodIndex()].Labels = nil // no peer of any policy
	without, err := netpolicy.New(w, o)
	if err != nil {
		return 0, err
	}

	g, err := newEnforcedNetwork(ctx, p, policyAddr(s.clientPodIndex()), policyAddr(s.serverPodIndex()),
		netpolicy.Config{Cut: true})
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, g.close()) }()

	for range 20 {
		took, err := g.timeRevocation(ctx, without)
		if err != nil {
			return 0, err
		}
		worst = max(worst, toMillis(took))
		if err := g.enforcer.Apply(ctx, p); err != nil {
			return 0, err
		}
	}

	return worst, nil
}

// timeRevocation measures the time from a forbidden flow's next packet to its reset.
func (g *enforcedNetwork) timeRevocation(ctx context.Context, p *netpolicy.Policies) (_ time.Duration, err error) {
	c, stop, err := g.openStream(ctx)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, stop()) }()

	if err := g.enforcer.Apply(ctx, p); err != nil {
		return 0, err
	}

	from := time.Now()
	if err := c.SetDeadline(from.Add(connectLimit)); err != nil {
		return 0, err
	}
	if _, err := c.Write([]byte{1}); err != nil {
		return 0, err
	}
	if _, err := c.Read([]byte{1}); !errors.Is(err, unix.ECONNRESET) {
		return 0, fmt.Errorf("the flow was not reset: %w", err)
	}

	return time.Since(from), nil
}

const (
	starts     = 10                    // pod starts per round
	watchTakes = 10 * time.Millisecond // optimistic delay until a watch reports a new pod
)

// countLeakedPackets counts the forbidden packets that get through from a pod that starts sending before its link is
// up. If added is false, the enforcer learns of the pod only through a watch.
func countLeakedPackets(added bool) measureFunc {
	return func(ctx context.Context) (_ float64, err error) {
		s := policyShape{policies: 10, pods: 10, spaces: 1}
		w, o, err := s.buildObjects()
		if err != nil {
			return 0, err
		}

		known, err := netpolicy.New(w, o)
		if err != nil {
			return 0, err
		}

		g, err := newEnforcedNetwork(ctx, known, policyAddr(s.clientPodIndex()), policyAddr(s.serverPodIndex()),
			netpolicy.Config{})
		if err != nil {
			return 0, err
		}
		defer func() { err = errors.Join(err, g.close()) }()

		late := s.buildPod(s.clientPodIndex(), s.clientPodIndex())
		late.Labels = clusterparts.Labels{"app": "late"}

		selects, err := clusterparts.NewSelector(late.Labels)
		if err != nil {
			return 0, err
		}

		o.Policies = append(o.Policies, netpolicy.NetworkPolicy{
			Namespace:   late.Namespace,
			Name:        "late",
			PodSelector: selects,
			Types:       []netpolicy.Direction{netpolicy.Egress},
		})

		// Not a pod either, so that nothing else blocks the packets.
		server := s.buildPod(s.serverPodIndex(), s.serverPodIndex()).Name
		w.Pods = slices.DeleteFunc(w.Pods, func(p clusterparts.Pod) bool {
			return p.Name == late.Name || p.Name == server
		})

		before, err1 := netpolicy.New(w, o)
		w.Pods = append(w.Pods, late)

		after, err2 := netpolicy.New(w, o)
		if err := errors.Join(err1, err2); err != nil {
			return 0, err
		}

		got, stop, err := g.sendForbiddenPackets(ctx)
		if err != nil {
			return 0, err
		}
		defer func() { err = errors.Join(err, stop()) }()

		denied := uint64(0)
		for range starts {
			if err := errors.Join(g.router.Down("c"), g.enforcer.Apply(ctx, before)); err != nil {
				return 0, err
			}

			if added {
				if err := g.enforcer.Add(ctx, late); err != nil {
					return 0, err
				}
			}

			route := netip.PrefixFrom(late.Addrs[0], 32) // the route was removed with the link
			if err := errors.Join(g.router.Up("c"), g.router.AddRouteDev(route, "c")); err != nil {
				return 0, err
			}

			if !added {
				time.Sleep(watchTakes)
			}

			if err := g.enforcer.Apply(ctx, after); err != nil {
				return 0, err
			}

			for was := denied; denied == was; { // until the policy denies packets
				c, err := g.enforcer.Counters(ctx)
				if err = errors.Join(err, ctx.Err()); err != nil {
					return 0, err
				}
				denied = c.Egress.Denied.Packets
			}
		}

		return float64(got.Load()), nil
	}
}

// sendForbiddenPackets continuously sends forbidden packets from the client, and counts those that reach the server.
func (g *routedNetwork) sendForbiddenPackets(ctx context.Context) (got *atomic.Int64, stop func() error, err error) {
	to := netip.AddrPortFrom(g.addr, policyPortNone)
	in, err := g.server.ListenPacket(ctx, "udp4", to.String())
	if err != nil {
		return nil, nil, err
	}

	out, err := g.client.ListenPacket(ctx, "udp4", ":0")
	if err != nil {
		return nil, nil, errors.Join(err, in.Close())
	}

	got = &atomic.Int64{}
	var wg sync.WaitGroup
	wg.Go(func() {
		for b := make([]byte, 8); ; got.Add(1) {
			if _, _, err := in.ReadFrom(b); err != nil {
				return
			}
		}
	})

	wg.Go(func() {
		tick := time.NewTicker(50 * time.Microsecond)
		defer tick.Stop()
		for range tick.C {
			if _, err := out.WriteTo([]byte("x"), net.UDPAddrFromAddrPort(to)); errors.Is(err, net.ErrClosed) {
				// Else the link is down.
				return
			}
		}
	})

	return got, func() error {
		err := errors.Join(out.Close(), in.Close())
		wg.Wait()
		return err
	}, nil
}
