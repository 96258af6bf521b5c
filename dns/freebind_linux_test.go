package dns

import (
	"errors"
	"net"
	"syscall"
	"testing"
	"time"

	mdns "github.com/miekg/dns"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestFreeBind(t *testing.T) {
	host, zone := nstest.New(t).Host("server"), webZone(t)
	cfg := Config{Listen: []string{"10.9.0.53:53", "[fd09::53]:53"}, Routes: map[string]Source{"cluster.local.": zone}}
	var srv *Server

	open := func() (err error) { srv, err = Open(cfg); return err }
	if err := host.Do(open); !errors.Is(err, syscall.EADDRNOTAVAIL) {
		t.Fatalf("without FreeBind: %v", err)
	}

	cfg.FreeBind = true
	if err := host.Do(open); err != nil {
		t.Fatal(err)
	}
	defer srv.Close()

	for _, address := range cfg.Listen {
		ip, _, _ := net.SplitHostPort(address)
		host.Addr("lo", ip+"/32")
		for _, network := range []string{"udp", "tcp"} {
			c, err := host.DialContext(t.Context(), network, address)
			if err != nil {
				t.Fatal(err)
			}

			reply, _, err := (&mdns.Client{Timeout: 30 * time.Second}).ExchangeWithConn(questionA("cluster.local."),
				&mdns.Conn{Conn: c})
			c.Close()
			if err != nil || reply.Rcode != mdns.RcodeSuccess {
				t.Errorf("%s %s: %v, %v", network, address, reply, err)
			}
		}
	}
}
