package doctor

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	smallPacket = 100
	largestIP   = 65535

	// A size counts as too large after so many echo requests without an answer.
	echoAttempts  = 3
	leastEchoWait = 150 * time.Millisecond
	mostEchoWait  = 800 * time.Millisecond
)

// measurePath returns the size of the largest IP packet that gets to an address whole, up to linkMTU. It needs answers,
// since the paths that make trouble drop a packet without a word.
func measurePath(ctx context.Context, to netip.Addr, linkMTU int) (int, error) {
	p, err := openPinger(to)
	if err != nil {
		return 0, fmt.Errorf("opening a socket for ICMP: %w", err)
	}
	defer p.conn.Close()

	began := time.Now()
	if !p.isAnswered(smallPacket, mostEchoWait) {
		return 0, errors.New("it answers no ping")
	}
	wait := min(leastEchoWait+2*time.Since(began), mostEchoWait)

	passes, fails := smallPacket, min(linkMTU, largestIP)+1
	for size := fails - 1; fails-passes > 1 && ctx.Err() == nil; size = (passes + fails) / 2 {
		if p.isAnswered(size, wait) {
			passes = size
		} else {
			fails = size
		}
	}

	// Answers may have stopped altogether, which would look like a narrow path.
	if !p.isAnswered(passes, mostEchoWait) {
		return 0, errors.New("it answers only some pings")
	}

	return passes, ctx.Err()
}

type pinger struct {
	conn           *net.IPConn
	id             [2]byte
	headerSize     int
	request, reply byte // the types of ICMP
}

func openPinger(to netip.Addr) (*pinger, error) {
	p := &pinger{headerSize: 20, request: 8, reply: 0}
	network, level, option := "ip4:1", unix.IPPROTO_IP, unix.IP_MTU_DISCOVER
	if to.Is6() {
		p = &pinger{headerSize: 40, request: 128, reply: 129}
		network, level, option = "ip6:58", unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER
	}
	rand.Read(p.id[:])

	var err error
	p.conn, err = net.DialIP(network, nil, &net.IPAddr{IP: to.AsSlice(), Zone: to.Zone()})
	if err != nil {
		return nil, err
	}

	// Nobody may fragment the packets. The value is the same for IPv6.
	err = withDescriptor(p.conn, func(fd int) error {
		return unix.SetsockoptInt(fd, level, option, unix.IP_PMTUDISC_DO)
	})
	if err != nil {
		p.conn.Close()
		return nil, err
	}

	return p, nil
}

func withDescriptor(conn syscall.Conn, use func(fd int) error) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}

	var useErr error
	if err := raw.Control(func(fd uintptr) { useErr = use(int(fd)) }); err != nil {
		return err
	}

	return useErr
}

// isAnswered sends the size as the sequence number, so that a late answer counts for the right size.
func (p *pinger) isAnswered(size int, wait time.Duration) bool {
	request := make([]byte, size-p.headerSize)
	request[0] = p.request
	copy(request[4:], p.id[:])
	binary.BigEndian.PutUint16(request[6:], uint16(size))
	binary.BigEndian.PutUint16(request[2:], checksum(request)) // for IPv6 the kernel replaces it

	for range echoAttempts {
		if _, err := p.conn.Write(request); err == nil && p.awaitReply(request[4:8], wait) {
			return true
		}
	}

	return false
}

func (p *pinger) awaitReply(idAndSequence []byte, wait time.Duration) bool {
	_ = p.conn.SetReadDeadline(time.Now().Add(wait)) // it fails only for a closed socket
	packet := make([]byte, largestIP)

	for {
		size, _, err := p.conn.ReadFrom(packet) // unlike Read, it strips the header of IPv4
		if err != nil {                         // the deadline, or a router's complaint
			return false
		}
		if size >= 8 && packet[0] == p.reply && string(packet[4:8]) == string(idAndSequence) {
			return true
		}
	}
}

// checksum is that of RFC 1071, for a message whose last byte is zero.
func checksum(message []byte) uint16 {
	var sum uint32
	for ; len(message) >= 2; message = message[2:] {
		sum += uint32(binary.BigEndian.Uint16(message))
	}

	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}

	return ^uint16(sum)
}
