// Package udpbatch answers datagrams in batches, without allocating. On Linux one system call reads a batch (recvmmsg)
// and one writes its replies (sendmmsg). On other systems and on custom networks a batch has one datagram.
package udpbatch

import (
	"net"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/platform"
)

const (
	batchLen   = 64      // datagrams per system call
	requestLen = 2048    // longer datagrams are truncated, except by ListenWhole
	wholeLen   = 1 << 16 // holds any datagram
)

// Message is a received datagram and its reply.
type Message struct {
	Data  []byte         // the payload; valid until the next Read
	From  netip.AddrPort // the sender, without an IPv6 zone
	Reply []byte         // set between Read and Write; empty: no reply
	Room  []byte         // a buffer that Reply may use

	addr    net.Addr // From, for a packetConnSocket
	name    []byte   // From as a sockaddr
	control []byte   // the destination address as pktinfo, on a wildcard socket
}

// ReturnPath holds the destination and source address for a deferred reply. It stays valid after the next Read.
type ReturnPath struct {
	addr            net.Addr
	name            [28]byte
	control         [40]byte
	nName, nControl int
}

// Socket is read and answered by one goroutine.
type Socket interface {
	// Read waits for datagrams and returns all that are available, up to one batch, each with an empty Reply.
	Read() ([]Message, error)

	// Write sends the replies of the messages that were read last. One that cannot be sent is lost.
	Write()

	// Send sends a deferred reply. Any goroutine may call it.
	Send(to ReturnPath, reply []byte) error

	// Close ends Read and Write.
	Close() error

	// LocalAddr is the address that the socket is bound to.
	LocalAddr() net.Addr
}

// ReturnPath returns the addresses for a deferred reply to m.
func (m *Message) ReturnPath() ReturnPath {
	r := ReturnPath{addr: m.addr}
	r.nName, r.nControl = copy(r.name[:], m.name), copy(r.control[:], m.control)
	return r
}

// packetConnSocket reads one datagram at a time from any PacketConn.
type packetConnSocket struct {
	net.PacketConn
	messages [1]Message
	buf      platform.DatagramBuffer
}

// FromPacketConn returns a Socket that uses pc, which several Sockets may share. room is the size of Message.Room.
func FromPacketConn(pc net.PacketConn, room int) Socket {
	return newPacketConnSocket(pc, requestLen, room)
}

// WholeFromPacketConn is FromPacketConn for a relay: it truncates nothing, and has no Room.
func WholeFromPacketConn(pc net.PacketConn) Socket { return newPacketConnSocket(pc, wholeLen, 0) }

func newPacketConnSocket(pc net.PacketConn, dataLen, room int) Socket {
	s := &packetConnSocket{PacketConn: pc, buf: platform.NewDatagramBuffer(dataLen)}
	s.messages[0].Room = make([]byte, room)
	return s
}

func (s *packetConnSocket) Read() ([]Message, error) {
	data, from, err := s.buf.ReceiveFrom(s.PacketConn)
	if err != nil {
		return nil, err
	}

	m := &s.messages[0]
	m.Data, m.Reply, m.addr, m.From = data, nil, from, netip.AddrPort{}
	if u, ok := from.(*net.UDPAddr); ok {
		m.From = u.AddrPort()
	} else if ap, err := netip.ParseAddrPort(from.String()); err == nil {
		m.From = ap
	}

	m.From = netip.AddrPortFrom(m.From.Addr().Unmap().WithZone(""), m.From.Port())
	return s.messages[:], nil
}

func (s *packetConnSocket) Write() {
	if m := &s.messages[0]; len(m.Reply) > 0 {
		s.WriteTo(m.Reply, m.addr) //nolint:errcheck // UDP is best effort; the client retries
	}
}

func (s *packetConnSocket) Send(to ReturnPath, reply []byte) error {
	_, err := s.WriteTo(reply, to.addr)
	return err
}
