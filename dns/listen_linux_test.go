package dns

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	mdns "github.com/miekg/dns"
)

func TestWildcardAddresses(t *testing.T) {
	host := nstest.New(t).Host("node")
	open := func(listen ...string) (srv *Server, err error) {
		err = host.Do(func() (err error) {
			srv, err = Open(Config{Listen: listen, Routes: map[string]Source{".": webZone(t)}})
			return err
		})
		return srv, err
	}

	const v4, v6 = "0.0.0.0:53", "[::]:53"
	for _, listen := range [][]string{{v4}, {v6}, {v4, v6}, {v6, v4}} {
		srv, err := open(listen...)
		mustSucceed(t, err)
		if got := fmt.Sprint(srv.Addrs()); len(listen) == 2 && got != fmt.Sprint(listen) {
			t.Errorf("%v: Addrs returns %s", listen, got)
		}

		for _, address := range []string{"127.0.0.7:53", "[::1]:53"} {
			for _, network := range []string{"udp", "tcp"} {
				c, err := host.DialContext(t.Context(), network, address)
				mustSucceed(t, err)
				c.SetDeadline(time.Now().Add(time.Minute))
				if err := askOverConn(&mdns.Conn{Conn: c}); err != nil {
					t.Errorf("%v: over %s to %s: %v", listen, network, address, err)
				}
				c.Close()
			}
		}

		srv.Close()
	}

	stub, err := host.ListenPacket(t.Context(), "udp", "127.0.0.53:53")
	mustSucceed(t, err)
	defer stub.Close()

	_, err = open(":53")
	if !errors.Is(err, ErrAddrInUse) || !errors.As(err, new(*net.OpError)) ||
		!strings.Contains(err.Error(), "listen on single addresses") {
		t.Errorf("a wildcard beside systemd-resolved: %v", err)
	}

	srv, err := open("127.0.0.1:53")
	mustSucceed(t, err)
	srv.Close()
}
