package peer

import (
	"fmt"
	"io"
	"net"
	"testing"

	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/membership"
)

// memnet hands out ports in sequence, as Windows does. The test covers all that need one port for TCP and UDP.
func TestPortZeroPassesALongRunOfReservedUDPPorts(t *testing.T) {
	for name, open := range map[string]func(host *memnet.Host, listen string) (io.Closer, error){
		"peer": func(host *memnet.Host, listen string) (io.Closer, error) { return Listen(host, listen, nil) },
		"membership": func(host *memnet.Host, listen string) (io.Closer, error) {
			return membership.Open(membership.Config{Name: "a", Cluster: "c", Network: host, Listen: listen})
		},
		"dns": func(host *memnet.Host, listen string) (io.Closer, error) {
			zone, err := dns.NewZone(dns.ZoneConfig{Origin: "cluster.local."})
			if err != nil {
				return nil, err
			}

			routes := map[string]dns.Source{".": zone}
			return dns.Open(dns.Config{Network: host, Listen: []string{listen}, Routes: routes})
		},
	} {
		t.Run(name, func(t *testing.T) {
			network := memnet.New(memnet.Config{})
			defer network.Close()

			host := network.Host("a")
			reserveNextUDPPorts(t, host, 800)

			opened, err := open(host, host.Addr().String()+":0")
			if err != nil {
				t.Fatal(err)
			}
			if err := opened.Close(); err != nil {
				t.Error(err)
			}
		})
	}
}

// reserveNextUDPPorts holds the ports that the host hands out next, until its network is closed.
func reserveNextUDPPorts(t *testing.T, host *memnet.Host, count int) {
	t.Helper()

	last, err := host.ListenPacket(t.Context(), "udp", ":0")
	if err != nil {
		t.Fatal(err)
	}

	for i := range count {
		address := fmt.Sprint(":", last.LocalAddr().(*net.UDPAddr).Port+1+i)
		if _, err := host.ListenPacket(t.Context(), "udp", address); err != nil {
			t.Fatal(err)
		}
	}
}
