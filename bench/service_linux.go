package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/service/proxy"
)

func serviceConnectStraight(ctx context.Context) (ours, straight float64, err error) {
	w, err := newServiceFixture(ctx, services)
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, w.close()) }()
	endpoint := netip.AddrPortFrom(contender.ServiceEndpoint(services-1, 0, 0), contender.ServiceTarget)
	return connectMedians(ctx, w.lastServiceClient(), tcpClient{w.ns, endpoint})
}

// serviceFixture is a namespace with a proxy that was programmed.
type serviceFixture struct {
	ns       *netns.NS
	services int
	stop     func() error
	proxy    indexedProxy
	took     time.Duration // to program it
}

// newServiceFixture programs a proxy in a new namespace, and checks that it forwards.
func newServiceFixture(ctx context.Context, services int) (*serviceFixture, error) {
	ns, stop, err := newServiceNetwork(services)
	if err != nil {
		return nil, err
	}

	w := &serviceFixture{ns: ns, services: services, stop: stop}
	w.proxy, err = openProxy(ns)
	if err != nil {
		return nil, errors.Join(err, stop())
	}

	all := firstServices(services)
	from := time.Now()
	err = w.proxy.Apply(ctx, all)

	w.took = time.Since(from)
	if err == nil {
		_, err = w.lastServiceClient().timeConnects(3 * contender.ServiceEndpoints)
	}
	if err != nil {
		return nil, errors.Join(err, w.close())
	}

	return w, nil
}

// lastServiceClient connects to the last service, whose endpoints are real.
func (w *serviceFixture) lastServiceClient() tcpClient { return serviceClient(w.ns, w.services) }

func (w *serviceFixture) close() error { return errors.Join(w.proxy.Close(), w.stop()) }

func serviceClient(ns *netns.NS, services int) tcpClient {
	return tcpClient{ns, netip.AddrPortFrom(contender.ServiceVIP(services-1), contender.ServicePort)}
}

// serviceAddrs returns a service's endpoints. The address of the second one depends on generation.
func serviceAddrs(service, generation int) []netip.Addr {
	at := contender.ServiceEndpoint
	return []netip.Addr{at(service, 0, 0), at(service, 1, generation), at(service, 2, 0)}
}

// newServiceNetwork creates a namespace in which the endpoints of the last service accept connections.
func newServiceNetwork(services int) (_ *netns.NS, stop func() error, err error) {
	ns, err := newNamespace()
	if err != nil {
		return nil, nil, err
	}

	// The client's packets need a route; it is the output hook that sends them elsewhere.
	err = ns.AddRouteDev(netip.MustParsePrefix("10.96.0.0/15"), "lo")
	var closed func() error
	if err == nil {
		closed, err = serveEndpoints(ns, services-1)
	}
	if err != nil {
		return nil, nil, errors.Join(err, ns.Close())
	}

	return ns, func() error { return errors.Join(closed(), ns.Close()) }, nil
}

// serveEndpoints answers at the endpoints of a service.
func serveEndpoints(ns *netns.NS, service int) (stop func() error, err error) {
	var at []netip.AddrPort
	for _, a := range serviceAddrs(service, 0) {
		err = errors.Join(err, ns.AddAddr("lo", netip.PrefixFrom(a, 32)))
		at = append(at, netip.AddrPortFrom(a, contender.ServiceTarget))
	}
	if err != nil {
		return nil, err
	}
	return acceptConnections(ns, at...)
}

// indexedProxy is a proxy whose services are identified by index.
type indexedProxy struct{ *proxy.Proxy }

func openProxy(ns *netns.NS) (indexedProxy, error) {
	p, err := proxy.Open(proxy.Config{Mode: proxy.NFTables, NetNS: ns.Path(), Node: "node-1"})
	return indexedProxy{p}, err
}

func (p indexedProxy) replaceEndpoints(ctx context.Context, service int, endpoints []netip.Addr) error {
	return p.Set(ctx, serviceOf(service, endpoints))
}

// firstServices returns n services with their initial endpoints.
func firstServices(n int) []clusterparts.Service {
	all := make([]clusterparts.Service, n)
	for i := range all {
		all[i] = serviceOf(i, serviceAddrs(i, 0))
	}
	return all
}

// serviceOf is a service with endpoints on another node.
func serviceOf(i int, endpoints []netip.Addr) clusterparts.Service {
	name := fmt.Sprint("s", i)
	slice := &clusterparts.EndpointSlice{Namespace: "default", Name: name, Service: name,
		Ports: []clusterparts.EndpointPort{{Protocol: clusterparts.TCP, Port: contender.ServiceTarget}}}
	for _, a := range endpoints {
		slice.Endpoints = append(slice.Endpoints, clusterparts.Endpoint{
			Addr:    a,
			Node:    "node-2",
			Ready:   true,
			Serving: true,
		})
	}

	return clusterparts.Service{Namespace: "default", Name: name, VIPs: []netip.Addr{contender.ServiceVIP(i)},
		Ports: []clusterparts.ServicePort{
			{Protocol: clusterparts.TCP, Port: contender.ServicePort, TargetPort: contender.ServiceTarget},
		},
		Slices: []*clusterparts.EndpointSlice{slice}}
}
