package proxy

import (
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/nstest"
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
		l.checkInvalidIsDropped(Config{Node: "other", Inside: []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16")}}, l.client, l.node)
	})
}

// checkInvalidIsDropped connects from origin to an endpoint on node "here", which sees peer as its client.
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

	seen, err := peer.ListenPacket(t.Context(), "ip4:tcp", "0.0.0.0")
	if err != nil {
		t.Fatal(err)
	}
	defer seen.Close()
	raw, err := l.pods[0].ListenPacket(t.Context(), "ip4:tcp", at.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	to := unmappedAddrPort(server.RemoteAddr())
	segment := func(from, to netip.AddrPort, flags byte) []byte {
		b := make([]byte, 20)
		binary.BigEndian.PutUint16(b, from.Port())
		binary.BigEndian.PutUint16(b[2:], to.Port())
		binary.BigEndian.PutUint32(b[4:], 0x7fffffff) // out of any window, mostly; and the checksum is wrong
		b[12], b[13] = 5<<4, flags
		return b
	}
	const ack = 0x10
	send := func(b []byte) {
		t.Helper()
		if _, err := raw.WriteTo(b, &net.IPAddr{IP: to.Addr().AsSlice()}); err != nil {
			t.Fatal(err)
		}
	}
	send(segment(at, to, ack))
	// Once a later, valid packet arrives, the invalid one has been processed.
	if _, err := server.Write([]byte("after")); err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 5)
	client.SetDeadline(time.Now().Add(labTimeout))
	if _, err := io.ReadFull(client, b); err != nil {
		t.Fatal("the connection is broken:", err)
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
