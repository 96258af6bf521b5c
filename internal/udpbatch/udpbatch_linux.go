package udpbatch

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/netpoll"
)

// mmsghdr is the kernel's struct mmsghdr.
type mmsghdr struct {
	unix.Msghdr
	n uint32
}

const (
	nameLen       = unix.SizeofSockaddrInet6
	controlLen    = 40 // of one in6_pktinfo
	recvBufferLen = 1 << 20

	// Packets for a neighbor that does not answer ARP stay in the socket buffer for seconds, up to 200 KB per neighbor.
	// Requests with spoofed sources must not fill the buffer.
	sendBufferLen = 4 << 20
)

// mmsgSocket is one of several SO_REUSEPORT sockets on an address. It never waits for space to send.
type mmsgSocket struct {
	*net.UDPConn
	raw      syscall.RawConn
	messages []Message
	in, out  []mmsghdr
	names    [][nameLen]byte
	controls [][controlLen]byte // empty unless the socket is bound to a wildcard

	read, write func(fd uintptr) bool // method values, stored because creating them allocates
	got, sent   int
	yielder     *netpoll.Yielder
	sinceYield  int // datagrams read since the goroutine last yielded
	readErr     error
}

// Listen opens up to the given number of sockets on a UDP address; the kernel spreads clients among them. room is the
// size of Message.Room. On a wildcard address, replies are sent from the address that the request was sent to.
func Listen(ctx context.Context, address string, sockets, room int) ([]Socket, error) {
	return ListenWith(ctx, net.ListenConfig{}, "udp", address, sockets, room)
}

// ListenWith is Listen with options for each socket, and with a network: "udp", "udp4" or "udp6".
func ListenWith(
	ctx context.Context, lc net.ListenConfig, network, address string, sockets, room int,
) ([]Socket, error) {
	return listenMmsg(ctx, lc, network, address, sockets, requestLen, room)
}

// FreeBind is a Control function with which a socket can bind an address that the machine does not have. It serves both
// families.
func FreeBind(_, _ string, c syscall.RawConn) error {
	return setSockoptInt(c, unix.IPPROTO_IP, unix.IP_FREEBIND, 1)
}

// ListenWhole opens one socket for a relay: it truncates nothing, and has no Room.
func ListenWhole(ctx context.Context, address string) (Socket, error) {
	all, err := listenMmsg(ctx, net.ListenConfig{}, "udp", address, 1, wholeLen, 0)
	if err != nil {
		return nil, err
	}
	return all[0], nil
}

func listenMmsg(
	ctx context.Context, lc net.ListenConfig, network, address string, sockets, dataLen, room int,
) ([]Socket, error) {
	control := lc.Control // the first bind is without SO_REUSEPORT, so that it fails if the address is taken
	var all []Socket
	for range sockets {
		pc, err := lc.ListenPacket(ctx, network, address)
		if err == nil {
			var s *mmsgSocket
			s, err = newMmsgSocket(pc.(*net.UDPConn), dataLen, room)
			if err == nil {
				all, address = append(all, s), pc.LocalAddr().String()
				lc.Control = func(network, address string, c syscall.RawConn) error {
					if err := setReusePort(c); err != nil || control == nil {
						return err
					}
					return control(network, address, c)
				}
				continue
			}

			pc.Close()
		}

		// gVisor looks at SO_REUSEPORT only during the bind, so there the first socket shares its address with none.
		if len(all) > 0 && errors.Is(err, unix.EADDRINUSE) {
			break
		}

		for _, s := range all {
			s.Close()
		}

		return nil, err
	}

	return all, nil
}

func setReusePort(c syscall.RawConn) error {
	return setSockoptInt(c, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
}

func setSockoptInt(c syscall.RawConn, level, option, value int) error {
	var err error
	if e := c.Control(func(fd uintptr) {
		err = os.NewSyscallError("setsockopt", unix.SetsockoptInt(int(fd), level, option, value))
	}); e != nil {
		return e
	}
	return err
}

func newMmsgSocket(pc *net.UDPConn, dataLen, room int) (*mmsgSocket, error) {
	raw, err := pc.SyscallConn()
	if err == nil {
		err = setReusePort(raw)
	}
	if err != nil {
		return nil, err
	}

	s := &mmsgSocket{
		UDPConn:  pc,
		raw:      raw,
		messages: make([]Message, batchLen),
		in:       make([]mmsghdr, batchLen),
		out:      make([]mmsghdr, batchLen),
		names:    make([][nameLen]byte, batchLen),
	}

	s.read, s.write = s.recvmmsg, s.sendmmsg
	pc.SetReadBuffer(recvBufferLen) //nolint:errcheck // best effort
	if setSockoptInt(raw, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, sendBufferLen) != nil {
		pc.SetWriteBuffer(sendBufferLen) //nolint:errcheck // best effort
	}

	if pc.LocalAddr().(*net.UDPAddr).IP.IsUnspecified() {
		s.controls = make([][controlLen]byte, batchLen)
		if setSockoptInt(raw, unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1) != nil { // an IPv4 socket
			if err := setSockoptInt(raw, unix.IPPROTO_IP, unix.IP_PKTINFO, 1); err != nil {
				return nil, err
			}
		}
	}

	requests, rooms := make([]byte, batchLen*dataLen), make([]byte, batchLen*room)
	iovecs := make([]unix.Iovec, 2*batchLen)
	for i := range s.in {
		s.messages[i].Data = requests[i*dataLen : (i+1)*dataLen : (i+1)*dataLen]
		s.messages[i].Room = rooms[i*room : (i+1)*room : (i+1)*room]
		iovecs[i].Base = &requests[i*dataLen]
		iovecs[i].SetLen(dataLen)
		s.in[i].Iov, s.out[i].Iov = &iovecs[i], &iovecs[batchLen+i]
		s.in[i].SetIovlen(1)
		s.out[i].SetIovlen(1)
		s.in[i].Name = &s.names[i][0]
	}

	s.yielder = netpoll.NewYielder()
	return s, nil
}

func (s *mmsgSocket) Close() error {
	s.yielder.Close()
	return s.UDPConn.Close()
}

func (s *mmsgSocket) Read() ([]Message, error) {
	for i := range s.in {
		s.in[i].Namelen = nameLen
		if len(s.controls) > 0 {
			s.in[i].Control = &s.controls[i][0]
			s.in[i].SetControllen(controlLen)
		}
	}

	if s.sinceYield >= batchLen {
		s.sinceYield = 0
		s.yielder.Yield()
	}

	s.got, s.readErr = 0, nil
	if err := s.raw.Read(s.read); err != nil {
		return nil, err
	}

	if s.readErr != nil {
		return nil, s.readErr
	}

	for i := range s.got {
		m, h := &s.messages[i], &s.in[i]
		m.Data, m.Reply = m.Data[:min(int(h.n), cap(m.Data))], nil
		m.From, m.name = parseSockaddr(&s.names[i]), s.names[i][:h.Namelen]
		if len(s.controls) > 0 {
			m.control = s.controls[i][:h.Controllen]
			clearInterfaceIndex(m.control)
		}
	}

	return s.messages[:s.got], nil
}

// recvmmsg and sendmmsg use raw system calls, which the runtime does not see. They never block, but a large batch takes
// more than 20 µs, after which the runtime would hand the processor to another thread. That would cost a fifth of the
// CPU time.
func (s *mmsgSocket) recvmmsg(fd uintptr) bool {
	n, _, errno := unix.RawSyscall6(unix.SYS_RECVMMSG, fd, uintptr(unsafe.Pointer(&s.in[0])), batchLen, 0, 0, 0)
	switch errno {
	case 0:
		s.got = int(n)
		s.sinceYield += s.got
	case unix.EAGAIN:
		s.sinceYield = 0
		return false
	case unix.EINTR: // and nothing was read
	default:
		s.readErr = os.NewSyscallError("recvmmsg", errno)
	}

	return true
}

func (s *mmsgSocket) Write() {
	n := 0
	for i := range s.got {
		m := &s.messages[i]
		if len(m.Reply) == 0 {
			continue
		}

		h := &s.out[n]
		h.Iov.Base = &m.Reply[0]
		h.Iov.SetLen(len(m.Reply))

		h.Name, h.Namelen = s.in[i].Name, s.in[i].Namelen
		if len(m.control) > 0 {
			h.Control = &m.control[0]
			h.SetControllen(len(m.control))
		}

		n++
	}

	for s.got, s.sent = n, 0; s.sent < s.got; {
		if s.raw.Write(s.write) != nil {
			return // closed
		}
	}
}

func (s *mmsgSocket) sendmmsg(fd uintptr) bool {
	n, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG, fd, uintptr(unsafe.Pointer(&s.out[s.sent])),
		uintptr(s.got-s.sent), 0, 0, 0)
	switch errno {
	case 0:
		s.sent += int(n)
	case unix.EAGAIN: // the buffer is full, and waiting would stall all clients: drop the rest
		s.sent = s.got
	case unix.EINTR:
	default:
		s.sent++ // the first one cannot be sent: it is lost
	}

	return true
}

// parseSockaddr reads a struct sockaddr_in or sockaddr_in6.
func parseSockaddr(name *[nameLen]byte) netip.AddrPort {
	port := binary.BigEndian.Uint16(name[2:])
	if binary.NativeEndian.Uint16(name[:]) == unix.AF_INET {
		return netip.AddrPortFrom(netip.AddrFrom4([4]byte(name[4:])), port)
	}
	return netip.AddrPortFrom(netip.AddrFrom16([16]byte(name[8:])).Unmap(), port)
}

// clearInterfaceIndex removes the interface from an in_pktinfo or in6_pktinfo for a reply, because routing may be
// asymmetric. Link-local addresses keep it.
func clearInterfaceIndex(control []byte) {
	const data = unix.SizeofCmsghdr
	switch {
	case len(control) < data+unix.SizeofInet4Pktinfo:
	case binary.NativeEndian.Uint32(control[data-8:]) == unix.IPPROTO_IP:
		clear(control[data : data+4])
	case !netip.AddrFrom16([16]byte(control[data:])).IsLinkLocalUnicast():
		clear(control[data+16 : data+20])
	}
}

func (s *mmsgSocket) Send(to ReturnPath, reply []byte) error {
	iovec := unix.Iovec{Base: unsafe.SliceData(reply)}
	iovec.SetLen(len(reply))
	h := unix.Msghdr{Name: &to.name[0], Namelen: uint32(to.nName), Iov: &iovec}
	h.SetIovlen(1)

	if to.nControl > 0 {
		h.Control = &to.control[0]
		h.SetControllen(to.nControl)
	}

	var errno syscall.Errno
	if err := s.raw.Write(func(fd uintptr) bool {
		_, _, errno = unix.Syscall(unix.SYS_SENDMSG, fd, uintptr(unsafe.Pointer(&h)), 0)
		return true
	}); err != nil {
		return err
	}

	if errno != 0 {
		return os.NewSyscallError("sendmsg", errno)
	}

	return nil
}
