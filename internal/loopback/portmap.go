package loopback

import (
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"

	"github.com/clusterparts/clusterparts"
)

// The ports of a PortMap are below the ranges from which systems choose, so no outgoing connection takes one while its
// listener restarts.
const (
	firstPort = 20000
	portCount = 10000
)

// PortMap is the operating system's network, in which ports of 127.0.0.1 stand in for the loopback addresses that the
// machine lacks. Only users of the same PortMap reach each other at such addresses; other programs need the result of
// [PortMap.Translate]. Connections have their real addresses.
//
// The zero value is ready to use. A PortMap is safe for concurrent use.
type PortMap struct {
	system clusterparts.SystemNetwork

	mu     sync.Mutex
	ports  map[socket]uint16
	owners map[uint16]socket
}

// socket is a port of an address that the machine lacks.
type socket struct {
	addr  netip.AddrPort
	isUDP bool
}

func newSocket(network string, addr netip.AddrPort) socket {
	return socket{netip.AddrPortFrom(addr.Addr().Unmap(), addr.Port()), strings.HasPrefix(network, "udp")}
}

// Translate returns where any program listens for addr, and reaches it: addr itself unless the machine lacks that
// address. network is "tcp" or "udp". Port 0 stays 0.
func (m *PortMap) Translate(network string, addr netip.AddrPort) (netip.AddrPort, error) {
	if !Lacks(addr.Addr()) {
		return addr, nil
	}
	if addr.Port() == 0 {
		return netip.AddrPortFrom(Localhost(), 0), nil
	}

	port, err := m.assignPort(newSocket(network, addr))
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("choosing a port of 127.0.0.1 for %v: %w", addr, err)
	}

	return netip.AddrPortFrom(Localhost(), port), nil
}

// assignPort returns the port that s has, or gives it one.
func (m *PortMap) assignPort(s socket) (port uint16, err error) {
	m.mu.Lock() // held across the trials, so that s gets one port
	defer m.mu.Unlock()

	if port, known := m.ports[s]; known {
		return port, nil
	}
	if m.ports == nil {
		m.ports, m.owners = map[socket]uint16{}, map[uint16]socket{}
	}

	// Nobody returns a port. Once half of the ports are given out, one that nothing listens on is given out again.
	mayReuse := len(m.owners) >= portCount/2

	// The search begins at a hash, so that an address usually has the same port after a restart of the program.
	start := int(crc32.ChecksumIEEE([]byte(s.addr.String())) % portCount)
	for i := range portCount {
		port = uint16(firstPort + (start+i)%portCount)
		former, isTaken := m.owners[port]
		if isTaken && !mayReuse {
			continue
		}
		if err = tryPort(port); err != nil {
			continue
		}

		delete(m.ports, former)
		m.ports[s], m.owners[port] = port, s
		return port, nil
	}

	return 0, err
}

// tryPort returns nil if a port of 127.0.0.1 is free for both TCP and UDP.
func tryPort(port uint16) error {
	addr := netip.AddrPortFrom(Localhost(), port)

	var trial io.Closer
	trial, err := net.ListenTCP("tcp4", net.TCPAddrFromAddrPort(addr))
	if err != nil {
		return err
	}
	trial.Close()

	trial, err = net.ListenUDP("udp4", net.UDPAddrFromAddrPort(addr))
	if err != nil {
		return err
	}

	return trial.Close()
}

// translateForListening leaves names and wildcards as they are.
func (m *PortMap) translateForListening(network, address string) (string, error) {
	addr, err := netip.ParseAddrPort(address)
	if err != nil {
		return address, nil
	}

	addr, err = m.Translate(network, addr)
	return addr.String(), err
}

// Listen listens on a stream address.
func (m *PortMap) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	address, err := m.translateForListening(network, address)
	if err != nil {
		return nil, err
	}
	return m.system.Listen(ctx, network, address)
}

// ListenPacket listens on a packet address.
func (m *PortMap) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	address, err := m.translateForListening(network, address)
	if err != nil {
		return nil, err
	}
	return m.system.ListenPacket(ctx, network, address)
}

// DialContext connects to an address.
func (m *PortMap) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	addr, err := netip.ParseAddrPort(address)
	if err != nil || !Lacks(addr.Addr()) {
		return m.system.DialContext(ctx, network, address)
	}

	m.mu.Lock()
	port, known := m.ports[newSocket(network, addr)]
	m.mu.Unlock()

	if !known { // macOS would let the attempt time out
		to := net.TCPAddrFromAddrPort(addr)
		return nil, &net.OpError{Op: "dial", Net: network, Addr: to, Err: syscall.ECONNREFUSED}
	}

	return m.system.DialContext(ctx, network, netip.AddrPortFrom(Localhost(), port).String())
}

// Translate is [PortMap.Translate] if sockets is a PortMap, and otherwise returns addr.
func Translate(sockets clusterparts.Network, network string, addr netip.AddrPort) (netip.AddrPort, error) {
	if m, isMap := sockets.(*PortMap); isMap {
		return m.Translate(network, addr)
	}
	return addr, nil
}
