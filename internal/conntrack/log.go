package conntrack

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/mdlayher/netlink"
)

// LogConfig says which packets to receive.
type LogConfig struct {
	NetNS   string // path of a network namespace; empty: that of the calling thread
	Group   uint16 // nflog group; it can have one receiver per namespace
	Snaplen uint32 // bytes of each packet; 0: 128, which has the headers
}

// Packet is a packet that a rule has logged.
type Packet struct {
	Prefix   string // the rule's
	In, Out  int    // indexes of interfaces, 0: none
	Mark     uint32
	Time     time.Time // zero where the kernel gave none
	Payload  []byte    // from the network header on
	HookNum  uint8
	Protocol uint16 // EtherType: 0x0800 IPv4, 0x86dd IPv6
}

// Log receives packets of one group.
type Log struct {
	nl    *netlink.Conn
	group uint16
	lost  atomic.Uint64
}

// Numbers of nflog, from linux/netfilter/nfnetlink_log.h.
const (
	logPacket = 0
	logConfig = 1

	cfgCmd     = 1
	cfgMode    = 2
	cfgTimeout = 4

	cmdBind     = 1
	cmdUnbind   = 2
	cmdPFUnbind = 4 // does nothing since Linux 3.x, but needs the right to configure

	logHdr     = 1
	logMark    = 2
	logTime    = 3
	logIn      = 4
	logOut     = 5
	logPayload = 9
	logPrefix  = 10
)

// ErrGroupInUse means that another socket is bound to the nflog group.
var ErrGroupInUse = errors.New("conntrack: the log group is in use")

// OpenLog binds to an nflog group. The kernel batches packets for up to 10 ms, so that a flood takes few messages. The
// error may match ErrGroupInUse or os.ErrPermission.
func OpenLog(cfg LogConfig) (*Log, error) {
	nl, err := dialNetfilter(cfg.NetNS, netlink.Config{})
	if err != nil {
		return nil, err
	}

	snap := cfg.Snaplen
	if snap == 0 {
		snap = 128
	}

	l := &Log{nl: nl, group: cfg.Group}
	_ = nl.SetReadDeadline(time.Now().Add(5 * time.Second)) // a flood may crowd out an answer
	for _, m := range []struct {
		typ  uint16
		data []byte
	}{
		{cfgCmd, []byte{cmdBind}},
		{cfgMode, append(binary.BigEndian.AppendUint32(nil, snap), 2, 0)}, // copy packets
		{cfgTimeout, binary.BigEndian.AppendUint32(nil, 1)},               // in hundredths of a second
	} {
		err := l.configureGroup(m.typ, m.data)
		if errors.Is(err, syscall.EPERM) && l.configureGroup(cfgCmd, []byte{cmdPFUnbind}) == nil {
			err = ErrGroupInUse // the kernel returns EPERM for this too
		}
		if err != nil {
			l.Close()
			return nil, fmt.Errorf("conntrack: binding to log group %d: %w", cfg.Group, err)
		}
	}

	_ = nl.SetReadDeadline(time.Time{})
	return l, nil
}

// sendConfig changes a setting of the group. The kernel has acted when it returns.
func (l *Log) sendConfig(typ uint16, data []byte, flags netlink.HeaderFlags) (netlink.Message, error) {
	e := newAttrEncoder()
	e.Bytes(typ, data)

	body, err := e.Encode()
	if err != nil {
		return netlink.Message{}, err
	}

	return l.nl.Send(netlink.Message{
		Header: netlink.Header{Type: subsysLog | logConfig, Flags: netlink.Request | flags},
		Data:   append([]byte{0, 0, byte(l.group >> 8), byte(l.group)}, body...),
	})
}

// configureGroup is sendConfig that waits for the kernel's answer.
func (l *Log) configureGroup(typ uint16, data []byte) error {
	req, err := l.sendConfig(typ, data, netlink.Acknowledge)
	// Once the group is bound, packets may arrive before the acknowledgement. They are discarded.
	for err == nil {
		var msgs []netlink.Message
		msgs, err = l.nl.Receive()
		if errors.Is(err, syscall.ENOBUFS) {
			err = nil
		}
		if slices.ContainsFunc(msgs, func(m netlink.Message) bool {
			return m.Header.Type == netlink.Error && m.Header.Sequence == req.Header.Sequence
		}) {
			return nil
		}
	}

	return err
}

// Close unbinds the group and unblocks Receive. It may be called more than once.
func (l *Log) Close() error {
	// A child process has a copy of the socket between fork and exec, so closing alone may leave the group bound for a
	// moment.
	_, _ = l.sendConfig(cfgCmd, []byte{cmdUnbind}, 0)
	return l.nl.Close()
}

// Lost returns how often the receive buffer has overflowed and lost packets.
func (l *Log) Lost() uint64 { return l.lost.Load() }

// Receive waits for packets. One goroutine calls it at a time.
func (l *Log) Receive(ctx context.Context) ([]Packet, error) {
	for {
		if err := ctx.Err(); err != nil {
			return nil, context.Cause(ctx)
		}

		stop := context.AfterFunc(ctx, func() { _ = l.nl.SetReadDeadline(time.Unix(1, 0)) })
		msgs, err := l.nl.Receive()
		if !stop() {
			_ = l.nl.SetReadDeadline(time.Time{})
		}

		switch {
		case errors.Is(err, syscall.ENOBUFS):
			l.lost.Add(1)
			continue
		case err != nil && ctx.Err() != nil:
			return nil, context.Cause(ctx)
		case err != nil:
			return nil, fmt.Errorf("conntrack: receiving packets: %w", err)
		}

		var out []Packet
		for _, m := range msgs {
			if m.Header.Type != subsysLog|logPacket || len(m.Data) < 4 {
				continue
			}
			p, err := decodeLoggedPacket(m.Data[4:])
			if err != nil {
				return nil, fmt.Errorf("conntrack: receiving packets: %w", err)
			}
			out = append(out, p)
		}

		if len(out) > 0 {
			return out, nil
		}
	}
}

func decodeLoggedPacket(b []byte) (Packet, error) {
	var p Packet
	d, err := netlink.NewAttributeDecoder(b)
	if err != nil {
		return p, err
	}

	d.ByteOrder = binary.BigEndian
	for d.Next() {
		switch d.Type() {
		case logHdr:
			if h := d.Bytes(); len(h) >= 3 {
				p.Protocol, p.HookNum = binary.BigEndian.Uint16(h), h[2]
			}
		case logMark:
			p.Mark = d.Uint32()
		case logTime:
			if t := d.Bytes(); len(t) >= 16 {
				p.Time = time.Unix(int64(binary.BigEndian.Uint64(t)), int64(binary.BigEndian.Uint64(t[8:]))*1000)
			}
		case logIn:
			p.In = int(d.Uint32())
		case logOut:
			p.Out = int(d.Uint32())
		case logPayload:
			p.Payload = append([]byte(nil), d.Bytes()...)
		case logPrefix:
			p.Prefix = strings.TrimRight(string(d.Bytes()), "\x00")
		}
	}

	return p, d.Err()
}

// Tuple parses the packet's addresses, protocol and ports. It returns false for a truncated packet or a later fragment.
func (p *Packet) Tuple() (Tuple, bool) {
	b := p.Payload
	if len(b) < 20 {
		return Tuple{}, false
	}

	// Read the IP header, and leave b at the transport header.
	var t Tuple
	var src, dst netip.Addr
	switch b[0] >> 4 {
	case 4:
		n := int(b[0]&15) * 4
		if n < 20 || len(b) < n || binary.BigEndian.Uint16(b[6:])&0x1fff != 0 {
			return Tuple{}, false
		}

		t.Proto = b[9]
		src = netip.AddrFrom4([4]byte(b[12:16]))
		dst = netip.AddrFrom4([4]byte(b[16:20]))
		b = b[n:]
	case 6:
		if len(b) < 40 {
			return Tuple{}, false
		}

		src = netip.AddrFrom16([16]byte(b[8:24]))
		dst = netip.AddrFrom16([16]byte(b[24:40]))

		var ok bool
		t.Proto, b, ok = skipExtensionHeaders(b[6], b[40:])
		if !ok {
			return Tuple{}, false
		}
	default:
		return Tuple{}, false
	}

	var sport, dport uint16
	switch t.Proto {
	case TCP, UDP, SCTP:
		if len(b) < 4 {
			return Tuple{}, false
		}
		sport = binary.BigEndian.Uint16(b)
		dport = binary.BigEndian.Uint16(b[2:])
	case protoICMP, protoICMPv6:
		if len(b) < 2 {
			return Tuple{}, false
		}
		t.ICMP.Type, t.ICMP.Code = b[0], b[1]
		if len(b) >= 6 {
			t.ICMP.ID = binary.BigEndian.Uint16(b[4:])
		}
	}

	t.Src = netip.AddrPortFrom(src, sport)
	t.Dst = netip.AddrPortFrom(dst, dport)
	return t, true
}

// skipExtensionHeaders returns the transport protocol and header of an IPv6 packet. b follows the fixed header, and
// begins with a header of type next. ok is false for a truncated packet or a later fragment.
func skipExtensionHeaders(next uint8, b []byte) (proto uint8, transport []byte, ok bool) {
	const hopByHop, routing, fragment, destinationOptions = 0, 43, 44, 60

	for next == hopByHop || next == routing || next == fragment || next == destinationOptions {
		if len(b) < 8 || next == fragment && binary.BigEndian.Uint16(b[2:])&0xfff8 != 0 {
			return 0, nil, false
		}

		n := 8
		if next != fragment {
			n += int(b[1]) * 8
		}
		if len(b) < n {
			return 0, nil, false
		}

		next = b[0]
		b = b[n:]
	}

	return next, b, true
}
