package integration

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// The ports of the service of a targetLab, in the order of targetProtocols.
var (
	targetProtocols = []string{"tcp", "udp", "http1", "http2"}
	frontPorts      = map[string]uint16{"tcp": 7000, "udp": 7001, "http1": 7002, "http2": 7003}
	frontAddr       = netip.MustParseAddr("10.2.0.1") // the node's, towards the client
)

// backendID names a server of a targetLab, which responds with that name.
type backendID string

const (
	backendA      backendID = "a"
	backendB      backendID = "b"
	backendAMoved backendID = "a at other ports"
)

func (b backendID) addr() netip.Addr {
	if b == backendB {
		return netip.MustParseAddr("10.2.2.2")
	}
	return netip.MustParseAddr("10.2.1.2")
}

func (b backendID) addrPort(protocol string) netip.AddrPort {
	if b == backendAMoved {
		return netip.AddrPortFrom(b.addr(), frontPorts[protocol]+2000)
	}
	return netip.AddrPortFrom(b.addr(), frontPorts[protocol]+1000)
}

func transportOf(protocol string) clusterparts.Protocol {
	if protocol == "udp" {
		return clusterparts.UDP
	}
	return clusterparts.TCP
}

// targetLab is a client, a node and two machines with backends.
type targetLab struct {
	*testing.T
	client, node, a *nstest.Host

	held    chan struct{} // receives when a request for /hold has arrived
	release func()        // lets those requests finish
}

func newTargetLab(t *testing.T) *targetLab {
	n := nstest.New(t)
	l := &targetLab{T: t, client: n.Host("client"), node: n.Router("node"), a: n.Host("a")}
	l.held = make(chan struct{}, 100)

	b := n.Host("b")
	for i, h := range []*nstest.Host{l.client, l.a, b} {
		n.Link(l.node, h, fmt.Sprintf("10.2.%d.1/24", i), fmt.Sprintf("10.2.%d.2/24", i))
		h.Route("default", fmt.Sprintf("10.2.%d.1", i))
	}

	released := make(chan struct{})
	l.release = sync.OnceFunc(func() { close(released) })
	for id, h := range map[backendID]*nstest.Host{backendA: l.a, backendAMoved: l.a, backendB: b} {
		l.serve(h, id, released)
	}

	return l
}

func (l *targetLab) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *targetLab) closeAtEnd(c io.Closer) { l.Cleanup(func() { c.Close() }) }

func (l *targetLab) serve(h *nstest.Host, id backendID, released <-chan struct{}) {
	var wg sync.WaitGroup
	l.Cleanup(wg.Wait)

	listen := func(protocol string) net.Listener {
		listener, err := h.Listen(l.Context(), "tcp", id.addrPort(protocol).String())
		l.must(err)
		l.closeAtEnd(listener)
		return listener
	}

	tcp := listen("tcp")
	wg.Go(func() {
		for c, err := tcp.Accept(); err == nil; c, err = tcp.Accept() {
			wg.Go(func() {
				<-l.Context().Done()
				c.Close()
			})
			wg.Go(func() {
				for lines := bufio.NewScanner(c); lines.Scan(); {
					io.WriteString(c, string(id))
				}
			})
		}
	})

	udp, err := h.ListenPacket(l.Context(), "udp", id.addrPort("udp").String())
	l.must(err)
	l.closeAtEnd(udp)
	wg.Go(func() {
		buf := make([]byte, 100)
		for _, from, err := udp.ReadFrom(buf); err == nil; _, from, err = udp.ReadFrom(buf) {
			udp.WriteTo([]byte(id), from)
		}
	})

	handler := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/hold" && id == backendA {
			l.held <- struct{}{}
			select {
			case <-released:
			case <-r.Context().Done():
			}
		}
		io.WriteString(w, string(id))
	}

	server := &http.Server{Protocols: new(http.Protocols), Handler: http.HandlerFunc(handler)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	l.closeAtEnd(server)
	for _, listener := range []net.Listener{listen("http1"), listen("http2")} {
		wg.Go(func() { server.Serve(listener) })
	}
}

// silenceA makes the machine of backendA drop every packet, until resume is called.
func (l *targetLab) silenceA() (resume func()) {
	c, err := nft.Open(nft.Config{NetNS: l.a.Path(), Table: "silence"})
	l.must(err)
	l.closeAtEnd(c)

	set := func(chains ...nft.Chain) {
		_, err := c.Sync(l.Context(), &nft.Plan{Table: "silence", Chains: chains})
		l.must(err)
	}
	set(nft.Chain{Name: "in", Type: nft.Filter, Hook: nft.Input, DropByDefault: true},
		nft.Chain{Name: "out", Type: nft.Filter, Hook: nft.Output, DropByDefault: true})
	return func() { set() }
}

// readiness says which backends a service has, and whether each is ready.
type readiness map[backendID]bool

// service is reached at frontAddr, as the address of a load balancer.
func (r readiness) service() clusterparts.Service {
	s := clusterparts.Service{
		Namespace: "n", Name: "web", Type: clusterparts.TypeLoadBalancer, LoadBalancerIPs: []netip.Addr{frontAddr},
	}
	for _, p := range targetProtocols {
		s.Ports = append(s.Ports, clusterparts.ServicePort{Name: p, Port: frontPorts[p], Protocol: transportOf(p)})
	}

	for id, isReady := range r {
		slice := &clusterparts.EndpointSlice{
			Namespace: "n", Name: fmt.Sprint("web-", len(s.Slices)), Service: "web",
			Endpoints: []clusterparts.Endpoint{{Addr: id.addr(), Node: "node", Ready: isReady, Serving: isReady}},
		}
		for _, p := range targetProtocols {
			port := clusterparts.EndpointPort{Name: p, Port: id.addrPort(p).Port(), Protocol: transportOf(p)}
			slice.Ports = append(slice.Ports, port)
		}
		s.Slices = append(s.Slices, slice)
	}

	return s
}
