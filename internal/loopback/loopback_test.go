package loopback_test

import (
	"net"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/internal/loopback/loopbacktest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func translate(t *testing.T, m *loopback.PortMap, network, address string) netip.AddrPort {
	t.Helper()
	addr, err := m.Translate(network, netip.MustParseAddrPort(address))
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

func TestNothingIsMappedWithAllAddresses(t *testing.T) {
	loopbacktest.NeedAll(t)
	if got := translate(t, &loopback.PortMap{}, "tcp", "127.64.0.2:80"); got.String() != "127.64.0.2:80" {
		t.Errorf("translated to %v", got)
	}
}

func TestPortMap(t *testing.T) {
	loopbacktest.WithSingle(t, func(t *testing.T) {
		m, ctx := &loopback.PortMap{}, t.Context()
		for _, kept := range []string{"127.0.0.1:80", "0.0.0.0:80", "[::1]:80", "192.0.2.1:80"} {
			if got := translate(t, m, "tcp", kept); got.String() != kept {
				t.Errorf("%s is translated to %v", kept, got)
			}
		}

		if _, err := m.DialContext(ctx, "tcp", "127.64.0.2:80"); err == nil {
			t.Error("connected to an address that nothing listens on")
		}

		for _, address := range []string{"127.64.0.2:80", "127.64.0.3:80"} {
			listener, err := m.Listen(ctx, "tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer listener.Close()

			if _, err := m.Listen(ctx, "tcp", address); err == nil {
				t.Errorf("%s has two listeners", address)
			}

			packets, err := m.ListenPacket(ctx, "udp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer packets.Close()

			for _, want := range []net.Addr{listener.Addr(), packets.LocalAddr()} {
				conn, err := m.DialContext(ctx, want.Network(), address)
				if err != nil {
					t.Fatal(err)
				}
				conn.Close()

				translated := translate(t, m, want.Network(), address)
				if conn.RemoteAddr().String() != want.String() || translated.String() != want.String() {
					t.Errorf("%s is at %v; dialed %v, translated to %v", address, want, conn.RemoteAddr(), translated)
				}
			}
		}

		busy := translate(t, m, "tcp", "127.64.0.2:80")
		if other := translate(t, &loopback.PortMap{}, "tcp", "127.64.0.2:80"); other == busy {
			t.Errorf("a second map has chosen %v, which is in use", busy)
		}
	})
}

// A node that lives long sees more services than there are ports.
func TestUnusedPortsAreGivenOutAgain(t *testing.T) {
	scale.Gate(t)
	loopbacktest.WithSingle(t, func(t *testing.T) {
		m := &loopback.PortMap{}
		listener, err := m.Listen(t.Context(), "tcp", "127.64.0.2:80")
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()

		for port := range uint16(10_100) {
			translate(t, m, "tcp", netip.AddrPortFrom(netip.MustParseAddr("127.96.0.1"), port+1).String())
		}

		if got := translate(t, m, "tcp", "127.64.0.2:80"); got.String() != listener.Addr().String() {
			t.Errorf("the listener on %v has moved to %v", listener.Addr(), got)
		}
	})
}
