package proxy

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/mdlayher/socket"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
)

// clientProber makes an idle client send a packet, which the rules can answer with a reset. The proxy cannot send the
// reset by itself, because a client accepts only one with the exact sequence number. But a client answers any SYN
// within its connection with an ACK, which has that number (RFC 5961, 4.2).
type clientProber struct {
	v4, v6 *socket.Conn // raw; v6 is nil without IPv6
}

func openClientProber(owner *nft.Owner) (*clientProber, error) {
	p := &clientProber{}
	err := owner.InNetNS(func() (err error) {
		p.v4, err = socket.Socket(unix.AF_INET, unix.SOCK_RAW, unix.IPPROTO_RAW, "proxy", nil)
		if err != nil {
			return err
		}

		p.v6, err = socket.Socket(unix.AF_INET6, unix.SOCK_RAW, unix.IPPROTO_RAW, "proxy", nil)
		if errors.Is(err, unix.EAFNOSUPPORT) {
			return nil
		}
		return err
	})
	if err != nil {
		return nil, errors.Join(err, p.Close())
	}

	return p, nil
}

func (p *clientProber) Close() (err error) {
	for _, c := range []*socket.Conn{p.v4, p.v6} {
		if c != nil {
			err = errors.Join(err, c.Close())
		}
	}
	return err
}

// probeSendTimeout limits the wait for space in the socket's buffer.
const probeSendTimeout = 100 * time.Millisecond

// provoke sends a SYN-ACK as a reply of the flow. Conntrack translates it, and ignores its sequence numbers.
func (p *clientProber) provoke(ctx context.Context, reply conntrack.Tuple) error {
	ctx, cancel := context.WithTimeout(ctx, probeSendTimeout)
	defer cancel()

	to := reply.Dst.Addr()
	switch {
	case to.Is4():
		return p.v4.Sendto(ctx, encodeSYNACK(reply), 0, &unix.SockaddrInet4{Addr: to.As4()})
	case p.v6 != nil:
		return p.v6.Sendto(ctx, encodeSYNACK(reply), 0, &unix.SockaddrInet6{Addr: to.As16()})
	}
	return errors.ErrUnsupported
}

// encodeSYNACK returns an IP packet. The kernel fills in the length and the checksum of an IPv4 header.
func encodeSYNACK(t conntrack.Tuple) []byte {
	const length, synACK, hopLimit = 20, 0x12, 64
	addrs := slices.Concat(t.Src.Addr().AsSlice(), t.Dst.Addr().AsSlice())

	segment := []byte{12: length / 4 << 4, 13: synACK, length - 1: 0}
	binary.BigEndian.PutUint16(segment, t.Src.Port())
	binary.BigEndian.PutUint16(segment[2:], t.Dst.Port())

	sum := unix.IPPROTO_TCP + length
	for word := range slices.Chunk(slices.Concat(addrs, segment), 2) {
		sum += int(binary.BigEndian.Uint16(word))
	}
	binary.BigEndian.PutUint16(segment[16:], ^uint16(sum%0xffff))

	header := []byte{0: 0x45, 8: hopLimit, 9: unix.IPPROTO_TCP, 11: 0}
	if t.Src.Addr().Is6() {
		header = []byte{0: 0x60, 5: length, 6: unix.IPPROTO_TCP, 7: hopLimit}
	}

	return slices.Concat(header, addrs, segment)
}
