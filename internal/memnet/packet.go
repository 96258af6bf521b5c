package memnet

import (
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

const maxPacket = 65507 // the most that UDP over IPv4 carries

type packet struct {
	data []byte
	from netip.AddrPort
}

// socket is a packet socket; with a remote address it is connected, and a net.Conn as well.
type socket struct {
	host          *Host
	bound, remote netip.AddrPort
	cond          sync.Cond
	readDeadline  deadline
	writeDeadline deadline
	queue         []packet
	refused       bool // a packet to remote found no socket
	closed        bool
}

func newSocket(h *Host, ap, remote netip.AddrPort) *socket {
	s := &socket{host: h, bound: ap, remote: remote}
	s.cond.L = &h.net.mu
	s.readDeadline = deadline{mu: &h.net.mu, cond: &s.cond}
	s.writeDeadline = deadline{mu: &h.net.mu, cond: &s.cond}
	h.sockets[ap] = s
	return s
}

func (s *socket) readPacket(b []byte) (int, netip.AddrPort, error) {
	s.host.net.mu.Lock()
	defer s.host.net.mu.Unlock()

	for {
		switch {
		case s.closed:
			return 0, netip.AddrPort{}, s.opError("read", net.ErrClosed)
		case s.readDeadline.passed:
			return 0, netip.AddrPort{}, s.opError("read", os.ErrDeadlineExceeded)
		case s.host.paused:
		case s.refused:
			s.refused = false
			return 0, netip.AddrPort{}, s.opError("read", os.NewSyscallError("read", syscall.ECONNREFUSED))
		case len(s.queue) > 0:
			p := s.queue[0]
			s.queue[0] = packet{}
			s.queue = s.queue[1:]
			return copy(b, p.data), p.from, nil
		}

		s.cond.Wait()
	}
}

func (s *socket) writePacket(b []byte, to netip.AddrPort) (int, error) {
	n := s.host.net
	n.mu.Lock()
	defer n.mu.Unlock()

	to = netip.AddrPortFrom(to.Addr().Unmap(), to.Port())
	switch {
	case s.closed:
		return 0, s.opError("write", net.ErrClosed)
	case s.writeDeadline.passed:
		return 0, s.opError("write", os.ErrDeadlineExceeded)
	case len(b) > maxPacket:
		return 0, s.opError("write", os.NewSyscallError("write", syscall.EMSGSIZE))
	case s.bound.Addr().IsLoopback() && !to.Addr().IsLoopback():
		return 0, s.opError("write", os.NewSyscallError("write", syscall.EINVAL))
	case s.refused:
		s.refused = false
		return 0, s.opError("write", os.NewSyscallError("write", syscall.ECONNREFUSED))
	}

	n.stats.Packets++
	n.stats.PacketBytes += uint64(len(b))

	from := s.bound
	if from.Addr().IsUnspecified() {
		from = netip.AddrPortFrom(s.host.sourceAddr(to.Addr()), from.Port())
	}

	p := packet{append([]byte(nil), b...), from}
	send := func() { s.host.sendPacket(p, to) }
	if s.host.paused {
		s.host.out = s.host.queueUntilResume(s.host.out, send)
		return len(b), nil
	}

	send()
	return len(b), nil
}

// queueUntilResume keeps a packet for Resume.
func (h *Host) queueUntilResume(queue []func(), f func()) []func() {
	if len(queue) >= h.net.cfg.Queue {
		h.net.stats.Overflow++
		return queue
	}
	return append(queue, f)
}

func (h *Host) sendPacket(p packet, to netip.AddrPort) {
	n := h.net
	peer := h.lookupHost(to.Addr())
	if peer == nil {
		n.stats.Blocked++
		return
	}

	l := n.linkBetween(h, peer)
	now := n.elapsed()

	at, times := l.drawPacketArrivals(now)
	switch {
	case l.isSevered():
		n.stats.Blocked++
		return
	case times == 0:
		n.stats.Lost++
		return
	case times == 2:
		n.stats.Duplicated++
	}

	for _, at := range at[:times] {
		if at <= now {
			peer.deliverPacket(l, p, to)
		} else {
			n.scheduleEvent(at, func() { peer.deliverPacket(l, p, to) })
		}
	}
}

func (h *Host) deliverPacket(l *link, p packet, to netip.AddrPort) {
	n := h.net
	if l.isSevered() {
		n.stats.Blocked++
		return
	}

	if h.paused {
		h.in = h.queueUntilResume(h.in, func() { h.deliverPacket(l, p, to) })
		return
	}

	s, ok := lookupBinding(h.sockets, to)
	switch {
	case !ok:
		n.stats.Blocked++
		h.sendPortUnreachable(l.from, p.from, to)
	case s.remote.IsValid() && s.remote != p.from:
		n.stats.Blocked++
	case len(s.queue) >= n.cfg.Queue:
		n.stats.Overflow++
	default:
		s.queue = append(s.queue, p)
		s.cond.Broadcast()
	}
}

// sendPortUnreachable reports to a connected socket that its destination port is closed, as ICMP does.
func (h *Host) sendPortUnreachable(peer *Host, at, to netip.AddrPort) {
	n := h.net
	back := n.linkBetween(h, peer)
	if s, ok := lookupBinding(peer.sockets, at); !ok || s.remote != to || !back.isOpen() {
		return
	}

	n.scheduleEvent(n.elapsed()+back.quality().Latency, func() {
		if s, ok := lookupBinding(peer.sockets, at); ok && s.remote == to && !back.isSevered() {
			s.refused = true
			s.cond.Broadcast()
		}
	})
}

func (s *socket) ReadFrom(b []byte) (int, net.Addr, error) {
	k, from, err := s.readPacket(b)
	if err != nil {
		return 0, nil, err
	}
	return k, net.UDPAddrFromAddrPort(from), nil
}

func (s *socket) WriteTo(b []byte, to net.Addr) (int, error) {
	a, ok := to.(*net.UDPAddr)
	switch {
	case !ok || a == nil:
		return 0, s.opError("write", &net.AddrError{Err: "not a UDP address", Addr: addrString(to)})
	case s.remote.IsValid():
		return 0, s.opError("write", net.ErrWriteToConnected)
	}
	return s.writePacket(b, a.AddrPort())
}

func addrString(a net.Addr) string {
	if a == nil {
		return "<nil>"
	}
	return a.String()
}

func (s *socket) Read(b []byte) (int, error) {
	k, _, err := s.readPacket(b)
	return k, err
}

func (s *socket) Write(b []byte) (int, error) {
	if !s.remote.IsValid() {
		return 0, s.opError("write", os.NewSyscallError("write", syscall.EDESTADDRREQ))
	}
	return s.writePacket(b, s.remote)
}

func (s *socket) Close() error {
	s.host.net.mu.Lock()
	defer s.host.net.mu.Unlock()
	if s.closed {
		return s.opError("close", net.ErrClosed)
	}
	s.closeLocked()
	return nil
}

func (s *socket) closeLocked() {
	s.closed = true
	s.queue = nil
	s.readDeadline.stopTimer()
	s.writeDeadline.stopTimer()
	s.cond.Broadcast()
	delete(s.host.sockets, s.bound)
}

func (s *socket) LocalAddr() net.Addr { return net.UDPAddrFromAddrPort(s.host.reportedAddr(s.bound)) }

// RemoteAddr is nil where the socket is not connected.
func (s *socket) RemoteAddr() net.Addr {
	if !s.remote.IsValid() {
		return nil
	}
	return net.UDPAddrFromAddrPort(s.remote)
}

func (s *socket) SetDeadline(t time.Time) error {
	return s.setDeadlines(t, &s.readDeadline, &s.writeDeadline)
}
func (s *socket) SetReadDeadline(t time.Time) error  { return s.setDeadlines(t, &s.readDeadline) }
func (s *socket) SetWriteDeadline(t time.Time) error { return s.setDeadlines(t, &s.writeDeadline) }

func (s *socket) setDeadlines(t time.Time, ds ...*deadline) error {
	s.host.net.mu.Lock()
	defer s.host.net.mu.Unlock()
	if s.closed {
		return s.opError("set", net.ErrClosed)
	}
	for _, d := range ds {
		d.setTime(t)
	}
	return nil
}

func (s *socket) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "udp", Source: s.LocalAddr(), Addr: s.RemoteAddr(), Err: err}
}
