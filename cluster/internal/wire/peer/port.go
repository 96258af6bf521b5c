// Package peer has a node's one port, and the requests that nodes make of each other on it.
package peer

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Protocol is the first byte of a connection to a node's port. The store's connections have no byte of their own, and
// never begin with one of the others, so that a plain raftstore can connect.
type Protocol byte

// The protocols.
const (
	Store       Protocol = 0
	Gossip      Protocol = 0xc7
	Credentials Protocol = 0xcd
	Requests    Protocol = 0xce
	Workers     Protocol = 0xcf
)

const (
	greetingTimeout = 10 * time.Second
	maxUnsorted     = 1024 // connections that have not sent their first byte; beyond that the oldest is closed
)

// Guard decides about the connections of a port.
type Guard interface {
	// AwaitJoined is called before each dial through a Network of the port.
	AwaitJoined(context.Context) error
	// Track returns the connection to use in the place of a new one.
	Track(net.Conn) net.Conn
}

// Port lets the store, gossip and the node's own requests use one port.
type Port struct {
	network   clusterparts.Network
	guard     Guard          // or nil
	addr      netip.AddrPort // as bound
	listener  net.Listener
	packets   net.PacketConn
	listeners map[Protocol]*protocolListener
	ctx       context.Context
	cancel    context.CancelFunc
	wg        sync.WaitGroup

	mu       sync.Mutex
	unsorted list.List // of net.Conn, the oldest first
}

// Listen opens the port for TCP and UDP. guard may be nil.
func Listen(network clusterparts.Network, listen string, guard Guard) (p *Port, err error) {
	p = &Port{network: network, guard: guard, listeners: map[Protocol]*protocolListener{}}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	_, port, _ := net.SplitHostPort(listen)
	for try := 0; p.packets == nil; try++ { // a free TCP port may be taken for UDP
		err = p.bind(listen)
		mayRetry := try < 20 || try < platform.FreePortTries && platform.IsAddrInUse(err)
		if err != nil && (port != "0" || !mayRetry) {
			p.cancel()
			return nil, fmt.Errorf("cluster: listening on %s: %w", listen, err)
		}
	}

	for _, proto := range []Protocol{Store, Gossip, Credentials, Requests, Workers} {
		p.listeners[proto] = &protocolListener{
			addr:   p.listener.Addr(),
			conns:  make(chan net.Conn),
			closed: make(chan struct{}),
		}
	}

	p.wg.Go(p.sortConnections)
	return p, nil
}

func (p *Port) bind(listen string) error {
	l, err := p.network.Listen(p.ctx, "tcp", listen)
	if err != nil {
		return err
	}

	bound, err := netip.ParseAddrPort(l.Addr().String())
	if literal, parseErr := netip.ParseAddrPort(listen); parseErr == nil { // Go reports 0.0.0.0 as [::]
		bound = netip.AddrPortFrom(literal.Addr(), bound.Port())
	}

	var packets net.PacketConn
	if err == nil {
		packets, err = p.network.ListenPacket(p.ctx, "udp", bound.String())
	}
	if err != nil {
		return errors.Join(err, l.Close())
	}

	p.listener, p.packets, p.addr = l, packets, netip.AddrPortFrom(bound.Addr().Unmap(), bound.Port())
	return nil
}

func (p *Port) sortConnections() {
	for {
		c, err := p.listener.Accept()
		if errors.Is(err, net.ErrClosed) || err != nil && !retry.Sleep(p.ctx, 20*time.Millisecond) {
			return
		}
		if err != nil { // out of file descriptors, perhaps
			continue
		}
		if p.guard != nil {
			c = p.guard.Track(c)
		}

		p.mu.Lock()
		waiting := p.unsorted.PushBack(c)
		if p.unsorted.Len() > maxUnsorted {
			p.unsorted.Remove(p.unsorted.Front()).(net.Conn).Close()
		}
		p.mu.Unlock()

		p.wg.Go(func() {
			stop := context.AfterFunc(p.ctx, func() { c.Close() })
			handedOver := p.handOver(c)
			stop()
			p.mu.Lock()
			p.unsorted.Remove(waiting)
			p.mu.Unlock()
			if !handedOver {
				c.Close()
			}
		})
	}
}

// handOver gives a connection to the listener that its first byte names.
func (p *Port) handOver(c net.Conn) bool {
	var first [1]byte
	_ = c.SetReadDeadline(time.Now().Add(greetingTimeout))
	if _, err := io.ReadFull(c, first[:]); err != nil {
		return false
	}

	_ = c.SetReadDeadline(time.Time{})
	to := p.listeners[Protocol(first[0])]
	if to == nil || Protocol(first[0]) == Store {
		to, c = p.listeners[Store], &replayingConn{Conn: c, pending: first[:]}
	}

	select {
	case to.conns <- c:
		return true
	case <-to.closed:
		return false
	}
}

// Addr returns the address as it is bound.
func (p *Port) Addr() netip.AddrPort { return p.addr }

// Listener returns the one of a protocol.
func (p *Port) Listener(proto Protocol) net.Listener { return p.listeners[proto] }

// Refuse closes the connections of a protocol that the node does not speak.
func (p *Port) Refuse(proto Protocol) { p.listeners[proto].Close() }

// Close closes the port, and the connections that nobody has accepted. It never fails.
func (p *Port) Close() error {
	p.cancel()
	_, _ = p.listener.Close(), p.packets.Close() // gossip may have closed the latter
	for _, l := range p.listeners {
		l.Close()
	}
	p.wg.Wait()
	return nil
}

// replayingConn reads again what was read to sort the connection.
type replayingConn struct {
	net.Conn
	pending []byte
}

func (c *replayingConn) Read(b []byte) (int, error) {
	if len(c.pending) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.pending)
	c.pending = c.pending[n:]
	return n, nil
}

// protocolListener accepts the connections of one protocol.
type protocolListener struct {
	addr      net.Addr
	conns     chan net.Conn
	closed    chan struct{}
	closeOnce sync.Once
}

func (l *protocolListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *protocolListener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return nil
}

func (l *protocolListener) Addr() net.Addr { return l.addr }

// protocolNetwork is the clusterparts.Network of one user of the port.
type protocolNetwork struct {
	port  *Port
	proto Protocol
}

// Network returns where the user of a protocol listens and dials.
func (p *Port) Network(proto Protocol) clusterparts.Network { return protocolNetwork{p, proto} }

func (n protocolNetwork) Listen(_ context.Context, _, address string) (net.Listener, error) {
	if address != n.port.addr.String() {
		return nil, fmt.Errorf("cluster: this Network listens only on %v; set Listen and Network together", n.port.addr)
	}
	return n.port.listeners[n.proto], nil
}

func (n protocolNetwork) ListenPacket(context.Context, string, string) (net.PacketConn, error) {
	return n.port.packets, nil
}

func (n protocolNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	guard := n.port.guard
	if network == "udp" {
		return n.port.network.DialContext(ctx, network, address)
	} else if guard == nil {
		return Dial(ctx, n.port.network, n.proto, address)
	}

	if err := guard.AwaitJoined(ctx); err != nil {
		return nil, err
	}

	c, err := Dial(ctx, n.port.network, n.proto, address)
	if err != nil {
		return nil, err
	}

	return guard.Track(c), nil
}

// Dial connects to the listener of a protocol on a node's port.
func Dial(ctx context.Context, network clusterparts.Network, proto Protocol, address string) (net.Conn, error) {
	c, err := network.DialContext(ctx, "tcp", address)
	if err != nil || proto == Store {
		return c, err
	}
	if _, err := c.Write([]byte{byte(proto)}); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// Unwrap tells membership whether it may ask the operating system for the machine's addresses.
func (n protocolNetwork) Unwrap() clusterparts.Network { return n.port.network }

// LookupHost lets the store find all addresses of a name in Join.
func (n protocolNetwork) LookupHost(ctx context.Context, host string) ([]string, error) {
	return lookUpHost(ctx, n.port.network, host)
}

// ResolveAll returns all addresses of the names in a list of host:port. A name that has none stays, since dialling it
// gives the reason.
func ResolveAll(ctx context.Context, network clusterparts.Network, hostPorts []string) (addrs []string) {
	for _, hostPort := range hostPorts {
		host, port, _ := net.SplitHostPort(hostPort)
		hosts, err := lookUpHost(ctx, network, host)
		if err != nil {
			hosts = []string{host}
		}
		for _, host := range hosts {
			addrs = append(addrs, net.JoinHostPort(host, port))
		}
	}

	return addrs
}

// lookUpHost returns all addresses of a name, or the name if the network cannot tell them.
func lookUpHost(ctx context.Context, network clusterparts.Network, host string) ([]string, error) {
	switch network := network.(type) {
	case clusterparts.SystemNetwork:
		return net.DefaultResolver.LookupHost(ctx, host)
	case interface {
		LookupHost(context.Context, string) ([]string, error)
	}:
		return network.LookupHost(ctx, host)
	}
	return []string{host}, nil
}
