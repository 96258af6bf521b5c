package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// slowNetwork takes a second for each dial, as resolving a name may, and cannot resolve "unknown".
type slowNetwork struct{ clusterparts.Network }

func (n slowNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	time.Sleep(time.Second)
	if addr == "unknown:53" {
		return nil, errors.New("no such host")
	}
	return n.Network.DialContext(ctx, network, addr)
}

func (l *lab) openOnSlowNetwork(spec gateway.Spec) {
	l.gateway = must(gateway.Open(gateway.Config{Network: slowNetwork{l.net.Host("gateway")}}))
	l.Cleanup(func() { l.gateway.Close() })
	l.setSpec(spec)
}

// startDatagramSink counts the datagrams that come in the order of sendNumbered.
func (l *lab) startDatagramSink(host string) (addr string, count *atomic.Int64) {
	conn, count := must(l.net.Host(host).ListenPacket(l.Context(), "udp", ":53")), new(atomic.Int64)
	go func() {
		for buffer := make([]byte, 1<<16); ; {
			n, _, err := conn.ReadFrom(buffer)
			if err != nil {
				return
			}
			expect(l, "datagram at "+host, string(buffer[:n]), strconv.FormatInt(count.Add(1)-1, 10))
		}
	}()
	return conn.LocalAddr().String(), count
}

func sendNumbered(conn net.Conn, from, to int) {
	for i := from; i < to; i++ {
		fmt.Fprint(conn, i)
	}
	time.Sleep(100 * time.Millisecond)
}

func TestUDPSessionKeepsItsFirstBurst(t *testing.T) {
	inLab(t, func(l *lab) {
		addr, count := l.startDatagramSink("a")
		l.openOnSlowNetwork(udpOn(":53", addr))
		sendNumbered(l.dialDatagrams(), 0, 500)

		time.Sleep(2 * time.Second)
		expect(l, "datagrams", count.Load(), 500)
		expect(l, "dropped", l.gateway.Stats().Dropped, 0)
	})
}

func TestUDPSessionCountsWhatItDrops(t *testing.T) {
	inLab(t, func(l *lab) {
		l.openOnSlowNetwork(udpOn(":53", "unknown:53"))
		conn := l.dialDatagrams()
		for range 100 {
			conn.Write(make([]byte, 60_000))
		}

		time.Sleep(100 * time.Millisecond)
		expect(l, "dropped beyond 4 MiB", l.gateway.Stats().Dropped, 31)
		time.Sleep(2 * time.Second)
		expect(l, "dropped without an endpoint", l.gateway.Stats().Dropped, 100)
	})
}

func TestUDPSessionThatConnectsFollowsAChange(t *testing.T) {
	for _, change := range []string{"backend", "unresolved backend", "endpoint", "readiness"} {
		inLab(t, func(l *lab) {
			a, atA := l.startDatagramSink("a")
			b, atB := l.startDatagramSink("b")
			spec := udpOn(":53", a)
			switch change {
			case "unresolved backend":
				spec = udpOn(":53", "unknown:53")
			case "endpoint", "readiness":
				spec.Streams[0].Backends = []gateway.Backend{{Service: "shop/web", PortName: "u"}}
			}

			l.openOnSlowNetwork(spec)
			expect(l, "error", l.gateway.SetService(l.webService("a")), nil)
			conn := l.dialDatagrams()
			sendNumbered(conn, 0, 5)

			switch change {
			case "endpoint":
				expect(l, "error", l.gateway.SetService(l.webService("b")), nil)
			case "readiness":
				expect(l, "error", l.gateway.SetService(l.webService("a?", "b")), nil)
			default:
				l.setSpec(udpOn(":53", b))
			}
			sendNumbered(conn, 5, 10)

			time.Sleep(3 * time.Second)
			expect(l, "datagrams at a and b after a change of the "+change, fmt.Sprint(atA.Load(), atB.Load()), "0 10")
		})
	}
}
