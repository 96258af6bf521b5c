package proxy

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
)

// countDatagrams reads until nothing has come for five seconds.
func countDatagrams(conn net.PacketConn) (n int) {
	for buffer := make([]byte, 100); ; n++ {
		conn.SetReadDeadline(time.Now().Add(5 * time.Second))
		if _, _, err := conn.ReadFrom(buffer); err != nil {
			return n
		}
	}
}

func TestUserspaceUDPFirstBurst(t *testing.T) {
	for change, want := range map[string]string{"none": "300 0 0", "endpoint": "0 300 0", "no endpoint": "0 0 300"} {
		synctest.Test(t, func(t *testing.T) {
			n, vip := newMemNetwork(t)
			var endpoints []netip.AddrPort
			var sockets []net.PacketConn
			for _, name := range []string{"a", "b"} {
				conn, err := n.Host(name).ListenPacket(t.Context(), "udp", ":53")
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()

				sockets = append(sockets, conn)
				endpoints = append(endpoints, netip.AddrPortFrom(n.Host(name).Addr(), 53))
			}

			p := openUser(t, Config{Network: n.Host("proxy"), Admit: func(context.Context, Flow) error {
				time.Sleep(time.Second)
				return nil
			}})
			mustSet(t, p, serviceAt(vip, 53, clusterparts.UDP, endpoints[0]))

			client, err := n.Host("client").DialContext(t.Context(), "udp", vip+":53")
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()

			for range 300 {
				client.Write([]byte("orders:1|c"))
			}

			time.Sleep(100 * time.Millisecond)
			switch change {
			case "endpoint":
				mustSet(t, p, serviceAt(vip, 53, clusterparts.UDP, endpoints[1]))
			case "no endpoint":
				mustSet(t, p, serviceAt(vip, 53, clusterparts.UDP))
			}

			got := fmt.Sprint(countDatagrams(sockets[0]), countDatagrams(sockets[1]), p.Stats().Dropped)
			if got != want {
				t.Errorf("change %q: at a, at b and dropped: %s, want %s", change, got, want)
			}
		})
	}
}
