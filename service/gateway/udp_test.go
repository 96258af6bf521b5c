package gateway_test

import (
	"fmt"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// answerDatagrams sends each datagram back twice: first the address that it came from, then itself.
func answerDatagrams(conn net.PacketConn) {
	for buffer := make([]byte, 1<<16); ; {
		n, from, err := conn.ReadFrom(buffer)
		if err != nil {
			return
		}
		conn.WriteTo([]byte(conn.LocalAddr().String()+" from "+from.String()), from)
		conn.WriteTo(buffer[:n], from)
	}
}

func (l *lab) startDatagramBackend(host string) string {
	conn := must(l.net.Host(host).ListenPacket(l.Context(), "udp", ":53"))
	go answerDatagrams(conn)
	return conn.LocalAddr().String()
}

func udpOn(addr string, endpoints ...string) gateway.Spec {
	return gateway.Spec{
		Listeners: []gateway.Listener{{Addr: addr, Protocol: gateway.UDP}},
		Streams:   []gateway.StreamRoute{{Name: "dns", Backends: to(endpoints...)}},
	}
}

func (l *lab) dialDatagrams() net.Conn {
	return must(l.net.Host("client").DialContext(l.Context(), "udp", "gateway:53"))
}

// udpSessionOf returns the endpoint and the gateway's socket for a client, or "" if there is no answer within a minute.
func udpSessionOf(t testing.TB, conn net.Conn, datagram string) string {
	t.Helper()
	buffer := make([]byte, 1<<16)
	conn.SetDeadline(time.Now().Add(time.Minute))
	conn.Write([]byte(datagram))
	n, _ := conn.Read(buffer)

	session := string(buffer[:n])
	if n, err := conn.Read(buffer); session != "" && (err != nil || string(buffer[:n]) != datagram) {
		t.Errorf("%d bytes came back as %d, %v", len(datagram), n, err)
	}

	return session
}

func TestUDPDatagramsStayWhole(t *testing.T) {
	sizes := []int{0, 1, 1500, 9000, 65507}
	inLab(t, func(l *lab) {
		l.open(gateway.Config{}, udpOn(":53", l.startDatagramBackend("a")))
		for _, size := range sizes {
			expect(l, fmt.Sprint("answer to ", size),
				udpSessionOf(l, l.dialDatagrams(), strings.Repeat("x", size)) != "", true)
		}
	})

	backend := must(net.ListenPacket("udp", "127.0.0.1:0"))
	defer backend.Close()

	go answerDatagrams(backend)
	conn := must(net.Dial("udp", openOnLoopback(t, udpOn("127.0.0.1:0", backend.LocalAddr().String())).Addr().String()))
	defer conn.Close()

	if runtime.GOOS != "linux" { // the loopback of others carries less
		sizes = sizes[:4]
	}

	for _, size := range sizes {
		expect(t, fmt.Sprint("answer on loopback to ", size), udpSessionOf(t, conn, strings.Repeat("x", size)) != "",
			true)
	}
}

func TestUDPSessionKeepsItsEndpointUntilIdleOrGone(t *testing.T) {
	inLab(t, func(l *lab) {
		a, b, c := l.startDatagramBackend("a"), l.startDatagramBackend("b"), l.startDatagramBackend("c")
		l.open(gateway.Config{}, udpOn(":53", a, b))
		one, two := l.dialDatagrams(), l.dialDatagrams()
		first, second := udpSessionOf(l, one, "1"), udpSessionOf(l, two, "2")
		expect(l, "two clients share a session", first == second, false)

		for range 5 {
			time.Sleep(100 * time.Second)
			l.setSpec(udpOn(":53", a, b))
			expect(l, "session in use", udpSessionOf(l, one, "1"), first)
		}

		expect(l, "ended sessions", l.settledStats().Routes["dns"].Requests, 1)
		expect(l, "the idle session is still there", udpSessionOf(l, two, "2") == second, false)

		l.setSpec(udpOn(":53", c))
		l.settledStats()
		expectSubstring(l, "after the endpoint has gone", udpSessionOf(l, one, "1"), c+" from")

		l.setSpec(udpOn(":53", l.closedAddr("dead"), c))
		for range 10 {
			conn := l.dialDatagrams()
			for tries := 0; udpSessionOf(l, conn, "again") == ""; tries++ {
				if tries == 100 {
					l.Fatal("the session stays with an endpoint that refuses")
				}
			}
		}
	})
}

// The test does not let the gateway's goroutines settle between a change and the next datagram.
func TestUDPDatagramAfterAChangeTakesTheNewWay(t *testing.T) {
	inLab(t, func(l *lab) {
		hosts := []string{"a", "b"}
		addrs := []string{l.startDatagramBackend("a"), l.startDatagramBackend("b")}
		spec := udpOn(":53")
		spec.Streams[0].Backends = []gateway.Backend{{Service: "shop/web", PortName: "u"}}
		l.open(gateway.Config{}, spec)

		conn := l.dialDatagrams()
		for i := 0; i < 100 && !l.Failed(); i++ {
			expect(l, "error", l.gateway.SetService(l.webService(hosts[i%2])), nil)
			expectSubstring(l, "after a change of the endpoint", udpSessionOf(l, conn, "x"), addrs[i%2]+" from")

			spec.Streams[0].Name = fmt.Sprint("route", i)
			expect(l, "error", l.gateway.SetRoutes(must(gateway.NewRoutes(spec))), nil)
			expectSubstring(l, "after a change of the route", udpSessionOf(l, conn, "x"), addrs[i%2]+" from")
		}
	})
}

func TestUDPSessionsAreBounded(t *testing.T) {
	inLab(t, func(l *lab) {
		l.open(gateway.Config{Limits: gateway.Limits{UDPSessions: 8}}, udpOn(":53", l.startDatagramBackend("a")))
		regular := l.dialDatagrams()
		session := udpSessionOf(l, regular, "x")
		for range 50 {
			expect(l, "a new client is answered", udpSessionOf(l, l.dialDatagrams(), "x") != "", true)
			time.Sleep(time.Millisecond)
			expect(l, "the busy session", udpSessionOf(l, regular, "x"), session)
		}

		expect(l, "dropped", l.settledStats().Dropped, 43)
		expect(l, "sockets", l.gateway.Endpoints()[0].InFlight, 8)
	})
}
