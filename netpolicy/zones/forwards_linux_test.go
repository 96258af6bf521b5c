package zones

import (
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// smallSite is a gateway with a client on its link "client", and the servers a and b on links of their own.
type smallSite struct {
	t                     *testing.T
	gateway, client, a, b *nstest.Host
}

func newSmallSite(t *testing.T) *smallSite {
	n := nstest.NewWithNetfilter(t)
	s := &smallSite{t, n.Router("gateway"), n.Host("client"), n.Host("a"), n.Host("b")}
	for i, h := range []*nstest.Host{s.client, s.a, s.b} {
		n.Link(s.gateway, h, fmt.Sprintf("10.0.%d.1/24", i), fmt.Sprintf("10.0.%d.2/24", i),
			fmt.Sprintf("fd00:%d::1/64", i), fmt.Sprintf("fd00:%d::2/64", i))
		h.Route("default", fmt.Sprintf("10.0.%d.1", i))
		h.Route("default", fmt.Sprintf("fd00:%d::1", i))
	}
	return s
}

func (s *smallSite) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *smallSite) open(cut bool) *Enforcer {
	e, err := Open(Config{NetNS: s.gateway.Path(), Cut: cut})
	s.must(err)
	s.t.Cleanup(func() { e.Close() })
	return e
}

func (s *smallSite) apply(e *Enforcer, rules string) {
	s.t.Helper()
	const zones = "zone trust members\nwan 0 client\nlan 100 a b\n\nfrom to action what\n"
	s.must(e.Apply(s.t.Context(), mustParse(s.t, zones+rules)))
}

// connect returns both ends of a connection from the client to an address, which must lead to server's port.
func (s *smallSite) connect(to string, server *nstest.Host, port string) (near, far net.Conn) {
	s.t.Helper()
	l, err := server.Listen(s.t.Context(), "tcp", port)
	s.must(err)
	s.t.Cleanup(func() { l.Close() })

	near, err = s.client.DialContext(s.t.Context(), "tcp", to)
	s.must(err)
	far, err = l.Accept()
	s.must(err)

	s.t.Cleanup(func() { near.Close(); far.Close() })
	return near, far
}

// deliver writes a byte to one socket, and reads it from another.
func deliver(from io.Writer, to net.Conn) error {
	if _, err := from.Write([]byte("x")); err != nil {
		return err
	}
	_ = to.SetReadDeadline(time.Now().Add(answerTimeout))
	_, err := to.Read(make([]byte, 1))
	return err
}

func TestKernelForwardChangesTarget(t *testing.T) {
	t.Parallel()
	for i := range 4 {
		cut, restart := i%2 == 1, i/2 == 1
		t.Run(fmt.Sprintf("cut=%v,restart=%v", cut, restart), func(t *testing.T) {
			t.Parallel()
			s := newSmallSite(t)
			e := s.open(cut)
			forwardTo := func(target string) {
				if restart {
					s.must(e.Close())
					e = s.open(cut)
				}

				rules := "wan any accept udp/514 tcp/514\n"
				if target != "" {
					rules += fmt.Sprintf("wan lan forward udp/514 to:%[1]s\nwan lan forward tcp/514 to:%[1]s", target)
				}
				s.apply(e, rules)
			}

			sender, err := s.client.DialContext(t.Context(), "udp", "10.0.0.1:514")
			s.must(err)
			defer sender.Close()

			expectDatagramAt := func(h *nstest.Host, port string) {
				t.Helper()
				receiver, err := h.ListenPacket(t.Context(), "udp", port)
				s.must(err)
				defer receiver.Close()
				s.must(deliver(sender, receiver.(net.Conn)))
			}

			forwardTo("")
			expectDatagramAt(s.gateway, ":514")
			forwardTo("10.0.1.2:514")
			expectDatagramAt(s.a, ":514")

			near, far := s.connect("10.0.0.1:514", s.a, ":514")
			forwardTo("10.0.1.2:514")
			s.must(deliver(near, far))

			forwardTo("10.0.2.2:8080")
			expectDatagramAt(s.b, ":8080")
			if !cut {
				s.must(deliver(near, far))
			} else if err := deliver(near, near); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the connection to the former target: %v, want a reset", err)
			}

			forwardTo("10.0.2.2:8081")
			expectDatagramAt(s.b, ":8081")
			forwardTo("")
			expectDatagramAt(s.gateway, ":514")
		})
	}
}

// The servers speak first, which the rules would take for forbidden connections to the client.
func TestKernelFirstApplyKeepsConnections(t *testing.T) {
	t.Parallel()
	for _, cut := range []bool{false, true} {
		s := newSmallSite(t)
		var clients, servers [3]net.Conn
		clients[0], servers[0] = s.connect("10.0.0.1:22", s.gateway, ":22")
		clients[1], servers[1] = s.connect("[fd00:0::1]:23", s.gateway, ":23")
		clients[2], servers[2] = s.connect("10.0.1.2:22", s.a, ":22")

		s.apply(s.open(cut), "wan any accept tcp/22-23")
		for i := range clients {
			if err := errors.Join(deliver(servers[i], clients[i]), deliver(clients[i], servers[i])); err != nil {
				t.Errorf("cut=%v, connection to %v: %v", cut, servers[i].LocalAddr(), err)
			}
		}
	}
}
