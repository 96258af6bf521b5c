package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/internal/netns"
)

// measureEvents times the same changes with many and with few services, alternately.
func measureEvents(ctx context.Context) (e serviceEvents, err error) {
	var worlds [2]*serviceFixture
	for i, n := range []int{manyServices, services} {
		worlds[i], err = newServiceFixture(ctx, n)
		if err != nil {
			return e, err
		}
		defer func() { err = errors.Join(err, worlds[i].close()) }()
	}

	var took [2][len(serviceEventNames)][]time.Duration
	for i := range changes {
		for w, world := range worlds {
			service := i * (world.services / changes)
			replaced := serviceAddrs(service, 1)
			added := append(serviceAddrs(service, 1), contender.ServiceEndpoint(service, 0, 2))

			// The third change removes the endpoint that the second has added.
			for n, endpoints := range [][]netip.Addr{replaced, added, replaced} {
				from := time.Now()
				if err := world.proxy.replaceEndpoints(ctx, service, endpoints); err != nil {
					return e, err
				}
				took[w][n] = append(took[w][n], time.Since(from))
			}
		}
	}

	for n := range e.many {
		e.many[n], e.few[n] = medianMicros(took[0][n]), medianMicros(took[1][n])
	}

	return e, nil
}

// measurePodConnects returns the connect times through a VIP and directly, by number of services.
func measurePodConnects(ctx context.Context) (_ map[int][2]float64, err error) {
	var clients []tcpClient
	for _, n := range podConnectSizes {
		pod, stop, err := newNodeWithPods(ctx, n)
		if err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, stop()) }()
		straight := netip.AddrPortFrom(contender.ServiceEndpoint(n-1, 0, 0), contender.ServiceTarget)
		clients = append(clients, serviceClient(pod, n), tcpClient{pod, straight})
	}

	medians, err := connectMediansOf(ctx, clients...)
	if err != nil {
		return nil, err
	}

	out := map[int][2]float64{}
	for i, n := range podConnectSizes {
		out[n] = [2]float64{medians[2*i], medians[2*i+1]}
	}

	return out, nil
}

// newNodeWithPods creates a node with a proxy and two pods: the returned client, and a pod that serves the last
// service's endpoints.
func newNodeWithPods(ctx context.Context, services int) (_ *netns.NS, stop func() error, err error) {
	var all []func() error
	stop = func() (err error) {
		for _, f := range slices.Backward(all) {
			err = errors.Join(err, f())
		}
		return err
	}

	defer func() {
		if err != nil {
			err = errors.Join(err, stop())
		}
	}()

	var ns [3]*netns.NS // node, client, endpoints
	for i := range ns {
		ns[i], err = newNamespace()
		if err != nil {
			return nil, nil, err
		}
		all = append(all, ns[i].Close)
	}

	err = ns[0].Sysctl("net.ipv4.ip_forward", "1")
	for i, pod := range ns[1:] {
		link := fmt.Sprint("pod", i)
		node := netip.AddrFrom4([4]byte{10, 1, byte(i), 1})

		addr := netip.AddrFrom4([4]byte{10, 1, byte(i), 2})
		err = errors.Join(err, netns.Veth(ns[0], link, pod, "eth0"), ns[0].AddAddr(link, netip.PrefixFrom(node, 24)),
			pod.AddAddr("eth0", netip.PrefixFrom(addr, 24)), pod.AddRoute(netip.MustParsePrefix("0.0.0.0/0"), node))
		for _, a := range serviceAddrs(services-1, 0) {
			if i == 1 {
				err = errors.Join(err, ns[0].AddRoute(netip.PrefixFrom(a, 32), addr))
			}
		}
	}

	if err != nil {
		return nil, nil, err
	}

	closed, err := serveEndpoints(ns[2], services-1)
	if err != nil {
		return nil, nil, err
	}

	all = append(all, closed)
	p, err := openProxy(ns[0])
	if err != nil {
		return nil, nil, err
	}

	all = append(all, p.Close)
	return ns[1], stop, p.Apply(ctx, firstServices(services))
}

func runOurProxy(services int) func(context.Context) (contender.DataPlane, error) {
	return func(ctx context.Context) (d contender.DataPlane, err error) {
		w, err := newServiceFixture(ctx, services)
		if err != nil {
			return d, err
		}
		defer func() { err = errors.Join(err, w.close()) }()

		d.FullMS = toMillis(w.took)
		p50, err := medianCallMicros(changes, func(i int) error {
			s := i * (services / changes)
			return w.proxy.replaceEndpoints(ctx, s, serviceAddrs(s, 1))
		})

		if err != nil {
			return d, err
		}

		d.ChangeMS = p50 / 1000
		var took []time.Duration
		for generation := range contender.ManyChanges {
			var many []clusterparts.Service
			for i := range min(1000, services-1) {
				many = append(many, serviceOf(i, serviceAddrs(i, 2+generation)))
			}
			from := time.Now()
			err = errors.Join(err, w.proxy.Set(ctx, many...))
			took = append(took, time.Since(from))
		}

		d.ChangesMS = medianMicros(took) / 1000
		return d, err
	}
}

// runKubeProxy runs kube-proxy as a process in a namespace, and checks that its rules forward.
func runKubeProxy(services int) func(context.Context) (contender.DataPlane, error) {
	return func(ctx context.Context) (d contender.DataPlane, err error) {
		ns, stop, err := newServiceNetwork(services)
		if err != nil {
			return d, err
		}
		defer func() { err = errors.Join(err, stop()) }()

		err = ns.Do(func() error {
			f, err := runWork(ctx, peerPath("kube"), "proxy", strconv.Itoa(services))
			d = f.DataPlane
			return err
		})

		if err == nil {
			_, err = serviceClient(ns, services).timeConnects(3 * contender.ServiceEndpoints)
		}

		return d, err
	}
}
