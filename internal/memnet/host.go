package memnet

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"syscall"

	"github.com/clusterparts/clusterparts/internal/loopback"
)

const firstPort, lastPort = 32768, 60999 // the ephemeral ports

// Host is a machine on the network. It implements clusterparts.Network.
type Host struct {
	net         *Net
	name        string
	addr, addr6 netip.Addr

	paused, down bool
	listeners    map[netip.AddrPort]*listener // unspecified address: any
	sockets      map[netip.AddrPort]*socket
	dials        map[*dial]bool
	port         uint16   // the next ephemeral port
	out, in      []func() // packets that wait for Resume
}

// CrashMode is how a crash looks to the host's peers.
type CrashMode uint8

const (
	// Silent is a loss of power: peers hear nothing, and nothing can listen or dial on the host, until Restart.
	Silent CrashMode = iota
	// Reset is the death of a process: the host's kernel resets its connections, and the host can be used again at
	// once.
	Reset
)

// Name is the host's name.
func (h *Host) Name() string { return h.name }

// Addr is the host's IPv4 address.
func (h *Host) Addr() netip.Addr { return h.addr }

// Addr6 is the host's IPv6 address.
func (h *Host) Addr6() netip.Addr { return h.addr6 }

// Pause suspends the host's sends, receives, reads and accepts until Resume. Its goroutines keep running and their
// deadlines pass; its peers see silence.
func (h *Host) Pause() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.paused = true
	h.net.topologyChanged()
}

// Resume ends Pause.
func (h *Host) Resume() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()

	if !h.paused {
		return
	}

	h.paused = false
	h.net.topologyChanged()
	out, in := h.out, h.in
	h.out, h.in = nil, nil

	for _, f := range append(in, out...) {
		f()
	}

	for _, l := range h.listeners {
		l.cond.Broadcast()
	}

	for _, s := range h.sockets {
		s.cond.Broadcast()
	}
}

// Crash aborts all listeners, connections and dials of the host. Calls on them return net.ErrClosed.
func (h *Host) Crash(mode CrashMode) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.paused = false
	if mode == Silent {
		h.down = true
	}
	h.closeSockets(net.ErrClosed)
	h.net.topologyChanged()
}

// Restart lets a host that crashed silently be used again. It knows nothing of its former connections, and resets
// them where peers still send.
func (h *Host) Restart() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.down = false
	h.net.topologyChanged()
}

func (h *Host) closeSockets(err error) {
	h.out, h.in = nil, nil
	for _, l := range h.listeners {
		l.closeLocked()
	}

	for _, s := range h.sockets {
		s.closeLocked()
	}

	for d := range h.dials {
		d.finish(nil, err)
	}

	for _, p := range h.net.sortedPairs() {
		for _, c := range p.ends {
			if c.host == h {
				c.crash()
			}
		}
	}
}

// Listen opens a stream listener. The networks are tcp, tcp4 and tcp6; an unspecified address takes connections to
// all of the host's addresses, and shows the host's own.
func (h *Host) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	if !strings.HasPrefix(network, "tcp") {
		return nil, &net.OpError{Op: "listen", Net: network, Err: net.UnknownNetworkError(network)}
	}

	ap, err := h.resolveAddr(network, address, false)
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: network, Err: err}
	}

	h.net.mu.Lock()
	defer h.net.mu.Unlock()

	ap, err = bindAddr(ctx, h, ap, h.listeners)
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: network, Err: err}
	}

	return newListener(h, ap), nil
}

// ListenPacket opens a packet socket. The networks are udp, udp4 and udp6.
func (h *Host) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	if !strings.HasPrefix(network, "udp") {
		return nil, &net.OpError{Op: "listen", Net: network, Err: net.UnknownNetworkError(network)}
	}

	ap, err := h.resolveAddr(network, address, false)
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: network, Err: err}
	}

	h.net.mu.Lock()
	defer h.net.mu.Unlock()

	ap, err = bindAddr(ctx, h, ap, h.sockets)
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: network, Err: err}
	}

	return newSocket(h, ap, netip.AddrPort{}), nil
}

// DialContext connects to a host's name or address. A dial to a closed port is refused. A dial to an unreachable host
// ends with ctx or after Config.DialTimeout.
func (h *Host) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	tcp := strings.HasPrefix(network, "tcp")
	if !tcp && !strings.HasPrefix(network, "udp") {
		return nil, &net.OpError{Op: "dial", Net: network, Err: net.UnknownNetworkError(network)}
	}

	to, err := h.resolveAddr(network, address, true)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	if tcp {
		return h.dialStream(ctx, network, to)
	}

	h.net.mu.Lock()
	defer h.net.mu.Unlock()

	from, err := bindAddr(ctx, h, netip.AddrPortFrom(h.sourceAddr(to.Addr()), 0), h.sockets)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Addr: net.UDPAddrFromAddrPort(to), Err: err}
	}

	return newSocket(h, from, to), nil
}

// sourceAddr is the address that the host uses towards another.
func (h *Host) sourceAddr(to netip.Addr) netip.Addr {
	switch {
	case to.IsLoopback():
		return to
	case to.Is4():
		return h.addr
	}
	return h.addr6
}

// lookupHost is the host that has the address, as h sees it; nil: none.
func (h *Host) lookupHost(a netip.Addr) *Host {
	if a.IsLoopback() {
		return h
	}
	return h.net.byAddr[a]
}

// bindAddr checks that ap is a local address that is not in use, and replaces port 0 with a free port.
func bindAddr[T any](
	ctx context.Context, h *Host, ap netip.AddrPort, bound map[netip.AddrPort]T,
) (netip.AddrPort, error) {
	a := ap.Addr()
	switch {
	case ctx.Err() != nil:
		return ap, ctx.Err()
	case h.net.closed:
		return ap, net.ErrClosed
	case h.down:
		return ap, os.NewSyscallError("bind", syscall.ENETDOWN)
	case !a.IsUnspecified() && h.lookupHost(a) != h:
		return ap, os.NewSyscallError("bind", syscall.EADDRNOTAVAIL)
	}

	if ap.Port() != 0 {
		if addrInUse(bound, ap) {
			return ap, os.NewSyscallError("bind", syscall.EADDRINUSE)
		}
		return ap, nil
	}

	for range lastPort - firstPort + 1 {
		if p := netip.AddrPortFrom(a, h.nextPort()); !addrInUse(bound, p) {
			return p, nil
		}
	}

	return ap, os.NewSyscallError("bind", syscall.EADDRINUSE)
}

func (h *Host) nextPort() uint16 {
	p := h.port
	h.port++
	if h.port > lastPort {
		h.port = firstPort
	}
	return p
}

// addrInUse reports whether ap conflicts with a bound address. A wildcard conflicts with every address on its port.
func addrInUse[T any](m map[netip.AddrPort]T, ap netip.AddrPort) bool {
	if !ap.Addr().IsUnspecified() {
		_, ok := lookupBinding(m, ap)
		return ok
	}

	for have := range m {
		if have.Port() == ap.Port() {
			return true
		}
	}

	return false
}

// lookupBinding returns what is bound to ap, or to its port on any address.
func lookupBinding[T any](m map[netip.AddrPort]T, ap netip.AddrPort) (T, bool) {
	v, ok := m[ap]
	if !ok {
		v, ok = m[netip.AddrPortFrom(netip.IPv6Unspecified(), ap.Port())]
	}
	if !ok && ap.Addr().Is4() {
		v, ok = m[netip.AddrPortFrom(netip.IPv4Unspecified(), ap.Port())]
	}
	return v, ok
}

// resolveAddr reads "host:port". Without a host it is any address to listen on, and the host itself to dial.
func (h *Host) resolveAddr(network, address string, dial bool) (netip.AddrPort, error) {
	name, service, err := net.SplitHostPort(address)
	if err != nil {
		return netip.AddrPort{}, err
	}

	port, err := strconv.ParseUint(service, 10, 16)
	if err != nil {
		return netip.AddrPort{}, &net.AddrError{Err: "invalid port", Addr: address}
	}

	six := strings.HasSuffix(network, "6")
	a, err := netip.ParseAddr(name)
	switch {
	case err == nil:
		a = a.Unmap()
	case name == "" && six, name == "" && !dial && !strings.HasSuffix(network, "4"):
		a = netip.IPv6Unspecified()
	case name == "":
		a = netip.IPv4Unspecified()
	case name == "localhost":
		a = netip.AddrFrom4([4]byte{127, 0, 0, 1})
		if six {
			a = netip.IPv6Loopback()
		}
	default:
		h.net.mu.Lock()
		peer := h.net.hosts[name]
		h.net.mu.Unlock()

		if peer == nil {
			return netip.AddrPort{}, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
		}

		a = peer.addr
		if six {
			a = peer.addr6
		}
	}

	if dial && a.IsUnspecified() {
		a = h.addr
		if six {
			a = h.addr6
		}
	}

	if strings.HasSuffix(network, "4") && !a.Is4() || six && a.Is4() {
		return netip.AddrPort{}, &net.AddrError{Err: "no suitable address", Addr: address}
	}

	return netip.AddrPortFrom(a, uint16(port)), nil
}

// reportedAddr is the local address that a socket bound to ap reports.
func (h *Host) reportedAddr(ap netip.AddrPort) netip.AddrPort {
	if ap.Addr().IsUnspecified() {
		return netip.AddrPortFrom(h.addr, ap.Port())
	}
	return ap
}

func (h *Host) String() string { return fmt.Sprintf("%s (%s)", h.name, h.addr) }

// InProcess makes the host a [loopback.InProcessNetwork], on which a port needs no credentials.
func (*Host) InProcess() loopback.InProcess { return loopback.InProcess{} }
