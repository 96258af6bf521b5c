package proxy

import (
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// A packet that conntrack finds invalid must not reach the client untranslated: the client's reset would break the real
// connection.
func TestKernelInvalid(t *testing.T) {
	t.Parallel()
	t.Run("forwarded", func(t *testing.T) {
		l := newLab(t, 1)
		l.checkInvalidIsDropped(Config{Node: "here"}, l.client, l.client)
	})

	t.Run("the node is the client", func(t *testing.T) {
		l := newLab(t, 1)
		l.checkInvalidIsDropped(Config{Node: "here"}, l.node, l.node)
	})

	t.Run("masqueraded", func(t *testing.T) {
		l := newLab(t, 1)
		l.checkInvalidIsDropped(Config{Node: "other", Inside: []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16")}},
			l.client, l.node)
	})

	t.Run("the node is the client of a remote endpoint", func(t *testing.T) {
		l := newLab(t, 1)
		l.checkInvalidIsDropped(Config{Node: "other"}, l.node, nil)
	})

	t.Run("masqueraded to an endpoint outside the pod networks", func(t *testing.T) {
		l := newLab(t, 1)
		l.checkInvalidIsDropped(Config{Node: "other", Inside: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}},
			l.client, nil)
	})
}

// A peer whose connection the node has forgotten, as after a reboot, must still get its reset.
func TestKernelResetsUnknownConnections(t *testing.T) {
	l := newLab(t, 1)
	l.open(Config{})
	raw, from := listenRawTCP(t, l.pods[0]), netip.AddrPortFrom(l.endpoints[0].Addr, 998)
	sendACK(t, raw, from, netip.MustParseAddrPort("10.10.0.1:999"), 1, 7)
	if seq, _ := awaitSegment(t, raw, from.Port(), flagRST); seq != 7 {
		t.Errorf("the reset has the sequence number %d", seq)
	}
}

const flagRST, flagACK = 0x04, 0x10

func listenRawTCP(t *testing.T, h *nstest.Host) net.PacketConn {
	t.Helper()
	raw, err := h.ListenPacket(t.Context(), "ip4:tcp", "0.0.0.0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { raw.Close() })
	return raw
}

func awaitSegment(t *testing.T, raw net.PacketConn, toPort uint16, flags byte) (seq, ack uint32) {
	t.Helper()
	raw.SetReadDeadline(time.Now().Add(labTimeout))
	for b := make([]byte, 200); ; {
		if _, _, err := raw.ReadFrom(b); err != nil {
			t.Fatal(err)
		}
		if binary.BigEndian.Uint16(b[2:]) == toPort && b[13] == flags {
			return binary.BigEndian.Uint32(b[4:]), binary.BigEndian.Uint32(b[8:])
		}
	}
}

// sendACK sends a segment with a correct checksum, without which the receiver would not answer.
func sendACK(t *testing.T, raw net.PacketConn, from, to netip.AddrPort, seq, ack uint32) {
	t.Helper()
	b := []byte{12: 5 << 4, 13: flagACK, 14: 1, 19: 0}
	binary.BigEndian.PutUint16(b, from.Port())
	binary.BigEndian.PutUint16(b[2:], to.Port())
	binary.BigEndian.PutUint32(b[4:], seq)
	binary.BigEndian.PutUint32(b[8:], ack)

	sum := 0
	for word := range slices.Chunk(slices.Concat(from.Addr().AsSlice(), to.Addr().AsSlice(), []byte{0, 6, 0, 20}, b),
		2) {
		sum += int(binary.BigEndian.Uint16(word))
	}

	binary.BigEndian.PutUint16(b[16:], ^uint16(sum%0xffff))
	if _, err := raw.WriteTo(b, &net.IPAddr{IP: to.Addr().AsSlice()}); err != nil {
		t.Fatal(err)
	}
}

// checkInvalidIsDropped connects from origin to an endpoint on node "here", which sends a segment far ahead of the
// window. The connection must survive, and the segment must not reach peer, unless that is nil.
func (l *lab) checkInvalidIsDropped(cfg Config, origin, peer *nstest.Host) {
	t, p := l.t, l.open(cfg)
	l.endpoints[0].Node = "here"
	l.apply(p, web(l.endpoints...))
	at := netip.AddrPortFrom(l.endpoints[0].Addr, port+1)

	listener, err := l.pods[0].Listen(t.Context(), "tcp", at.String())
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	s := web(l.endpoints...)
	s.Slices[0].Ports[0].Port = at.Port()
	l.set(p, s)
	raw := listenRawTCP(t, l.pods[0])

	client, err := origin.DialContext(t.Context(), "tcp", vip4)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	server, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	var seen net.PacketConn
	if peer != nil {
		seen = listenRawTCP(t, peer)
	}

	clientSeq, serverSeq := awaitSegment(t, raw, at.Port(), flagACK)
	sendACK(t, raw, at, unmappedAddrPort(server.RemoteAddr()), serverSeq+1<<30, clientSeq)

	// Once a later, valid packet arrives, the invalid one has been processed.
	if _, err := server.Write([]byte("after")); err != nil {
		t.Fatal(err)
	}

	b := make([]byte, 5)
	client.SetDeadline(time.Now().Add(labTimeout))
	if _, err := io.ReadFull(client, b); err != nil {
		t.Fatal("the connection is broken:", err)
	}

	if seen == nil {
		return
	}

	seen.SetDeadline(time.Now().Add(200 * time.Millisecond))
	for {
		n, from, err := seen.ReadFrom(make([]byte, 100))
		if err != nil {
			break
		}
		if from.String() == at.Addr().String() {
			t.Errorf("the client got %d bytes from the endpoint itself", n)
		}
	}
}
