package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/service/proxy"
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

	e.manyFull, e.fewFull = toMillis(worlds[0].took), toMillis(worlds[1].took)
	var took [2][len(e.many)][]time.Duration
	for i := range changes {
		for w, world := range worlds {
			p, s := world.proxy, i*(world.services/changes)
			more, fresh := append(serviceAddrs(s, 1), contender.ServiceEndpoint(s, 0, 2)), world.services+i
			for n, event := range []func() error{
				func() error { return p.replaceEndpoints(ctx, s, serviceAddrs(s, 1)) },
				func() error { return p.replaceEndpoints(ctx, s, more) },
				func() error { return p.replaceEndpoints(ctx, s, serviceAddrs(s, 1)) },
				func() error { return p.replaceEndpoints(ctx, fresh, serviceAddrs(fresh, 0)) },
				func() error { return p.Delete(ctx, serviceOf(fresh, nil).Key()) },
			} {
				from := time.Now()
				if err := event(); err != nil {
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

// measureServiceMemory programs each kind of service in turn and measures its kernel memory.
func measureServiceMemory(ctx context.Context) (m serviceMemory, err error) {
	for _, of := range []struct {
		figure *float64
		with   func(i int, s *clusterparts.Service)
	}{
		{&m.plain, func(int, *clusterparts.Service) {}},
		{&m.full, func(i int, s *clusterparts.Service) {
			s.Ports[0].NodePort = uint16(30_000 + i)
			for n := range s.Slices[0].Endpoints {
				if 3*i+n < podsOfNode {
					s.Slices[0].Endpoints[n].Node = "node-1"
				}
			}
		}},
		{&m.plain6, func(_ int, s *clusterparts.Service) {
			s.VIPs[0], s.Slices[0].IPv6 = toIPv6(s.VIPs[0]), true
			for n := range s.Slices[0].Endpoints {
				s.Slices[0].Endpoints[n].Addr = toIPv6(s.Slices[0].Endpoints[n].Addr)
			}
		}},
	} {
		*of.figure, err = kernelMemoryOf(ctx, of.with)
		if err != nil {
			return m, err
		}
	}

	return m, nil
}

// kernelMemoryOf returns the kernel memory per service, in bytes.
func kernelMemoryOf(ctx context.Context, with func(int, *clusterparts.Service)) (_ float64, err error) {
	ns, err := newNamespace()
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, ns.Close()) }()

	p, err := proxy.Open(proxy.Config{Mode: proxy.NFTables, NetNS: ns.Path(), Node: "node-1",
		VIPs:      []netip.Prefix{netip.MustParsePrefix("10.96.0.0/15"), netip.MustParsePrefix("fd00::a60:0/111")},
		NodeAddrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")}})
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, p.Close()) }()

	all := firstServices(manyServices)
	for i := range all {
		with(i, &all[i])
	}

	before, err := settledKernelMemory(ctx)
	if err != nil {
		return 0, err
	}

	if err := p.Apply(ctx, all); err != nil {
		return 0, err
	}

	after, err := settledKernelMemory(ctx)
	return (after - before) / manyServices, err
}

// settledKernelMemory waits for the kernel's deferred freeing of namespaces and replaced elements.
func settledKernelMemory(ctx context.Context) (float64, error) {
	last, err := kernelMemory()
	for quiet := 0; quiet < 5 && err == nil; {
		select {
		case <-ctx.Done():
			return 0, ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}

		var now float64
		now, err = kernelMemory()
		if now > last-256<<10 {
			quiet++
		} else {
			quiet = 0
		}

		last = now
	}

	return last, err
}

// kernelMemory returns the kernel's unreclaimable memory in bytes, which excludes file caches.
func kernelMemory() (sum float64, err error) {
	f, err := os.Open("/proc/meminfo")
	if err != nil {
		return 0, err
	}
	defer f.Close()

	for lines := bufio.NewScanner(f); lines.Scan(); {
		name, rest, _ := strings.Cut(lines.Text(), ":")
		if name != "SUnreclaim" && name != "Percpu" && name != "VmallocUsed" {
			continue
		}
		kb, err := strconv.ParseFloat(strings.TrimSpace(strings.TrimSuffix(rest, "kB")), 64)
		if err != nil {
			return 0, err
		}
		sum += kb * 1024
	}

	return sum, nil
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
