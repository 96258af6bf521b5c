package integration

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy/zones"
	gw "github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// dataPlane is one way to lead a client to the backends of a targetLab.
type dataPlane struct {
	set  func(readiness) error
	dial func(ctx context.Context, network, address string) (net.Conn, error)
	host string // in the address to dial

	// wrap returns the client's transport. It is nil if that is a plain one over dial.
	wrap func(*http.Transport) http.RoundTripper
}

func (p *dataPlane) address(protocol string) string {
	return fmt.Sprint(p.host, ":", frontPorts[protocol])
}

func (p *dataPlane) newClient(l *targetLab, protocol string) *http.Client {
	base := &http.Transport{Protocols: new(http.Protocols)}
	base.Protocols.SetHTTP1(protocol == "http1")
	base.Protocols.SetUnencryptedHTTP2(protocol == "http2")

	client := &http.Client{Transport: base, Timeout: targetTimeout}
	if p.wrap != nil {
		client.Transport = p.wrap(base)
	} else {
		base.DialContext = p.dial
	}

	l.Cleanup(client.CloseIdleConnections)
	return client
}

func onNode(l *targetLab, set func(readiness) error) *dataPlane {
	return &dataPlane{set: set, dial: l.client.DialContext, host: frontAddr.String()}
}

func openProxy(l *targetLab, cfg proxy.Config) *dataPlane {
	p, err := proxy.Open(cfg)
	l.must(err)
	l.closeAtEnd(p)
	return onNode(l, func(r readiness) error { return p.Apply(l.Context(), []clusterparts.Service{r.service()}) })
}

func openKernelProxy(l *targetLab, reset bool) *dataPlane {
	return openProxy(l, proxy.Config{Mode: proxy.NFTables, Node: "node", NetNS: l.node.Path(), ResetRemoved: reset})
}

func openUserspaceProxy(l *targetLab, reset bool) *dataPlane {
	return openProxy(l, proxy.Config{Mode: proxy.Userspace, Node: "node", Network: l.node, ResetRemoved: reset})
}

func newDialerPlane(l *targetLab, reset bool) (*dataPlane, *proxy.Dialer) {
	d, err := proxy.NewDialer(proxy.DialerConfig{Network: l.client, ResetRemoved: reset})
	l.must(err)

	set := func(r readiness) error { return errors.Join(d.SetService(r.service()), d.Sync(0)) }
	return &dataPlane{set: set, dial: d.DialContext, host: "web.n.svc"}, d
}

func openDialer(l *targetLab, reset bool) *dataPlane {
	p, _ := newDialerPlane(l, reset)
	return p
}

func openTransport(l *targetLab, reset bool) *dataPlane {
	p, d := newDialerPlane(l, reset)
	p.wrap = func(base *http.Transport) http.RoundTripper { return proxy.NewTransport(d, base) }
	return p
}

func openGateway(l *targetLab, reset bool) *dataPlane {
	var spec gw.Spec
	for _, p := range targetProtocols {
		listener := gw.Listener{Name: p, Addr: netip.AddrPortFrom(frontAddr, frontPorts[p]).String()}
		backends := []gw.Backend{{Service: "n/web", PortName: p}}
		if p == "http2" {
			backends[0].Protocol = gw.HTTP2
		}

		if strings.HasPrefix(p, "http") {
			spec.Routes = append(spec.Routes, gw.Route{Name: p, Listeners: []string{p}, Backends: backends})
		} else {
			listener.Protocol = map[string]gw.Protocol{"tcp": gw.TCP, "udp": gw.UDP}[p]
			spec.Streams = append(spec.Streams, gw.StreamRoute{Name: p, Listeners: []string{p}, Backends: backends})
		}
		spec.Listeners = append(spec.Listeners, listener)
	}

	routes, err := gw.NewRoutes(spec)
	l.must(err)
	g, err := gw.Open(gw.Config{Routes: routes, Network: l.node, ResetRemoved: reset})
	l.must(err)
	l.closeAtEnd(g)
	return onNode(l, func(r readiness) error { return errors.Join(g.SetService(r.service()), g.Sync(0)) })
}

// openZones forwards to the one backend that it is given.
func openZones(l *targetLab, reset bool) *dataPlane {
	e, err := zones.Open(zones.Config{NetNS: l.node.Path(), Cut: reset, OnClose: zones.Remove})
	l.must(err)
	l.closeAtEnd(e)

	return onNode(l, func(r readiness) error {
		text := "zone trust members\nwan 0 client\nlan 100 a b\n\nfrom to action what\nwan lan accept all\n"
		for id := range r {
			for _, p := range targetProtocols {
				transport := strings.ToLower(string(transportOf(p)))
				text += fmt.Sprintf("wan lan forward %s/%d to:%v\n", transport, frontPorts[p], id.addrPort(p))
			}
		}

		firewall, err := zones.Parse(text)
		if err != nil {
			return err
		}
		return e.Apply(l.Context(), firewall)
	})
}
