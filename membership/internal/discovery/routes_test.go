package discovery

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// routeTable is a network that only looks up routes: pairs of prefix and source address, the first match wins.
type routeTable struct {
	clusterparts.Network
	routes []string
}

type connectedSocket struct {
	net.Conn
	from string
}

func (c connectedSocket) LocalAddr() net.Addr { return &net.UDPAddr{IP: net.ParseIP(c.from)} }
func (c connectedSocket) Close() error        { return nil }

func (n routeTable) DialContext(_ context.Context, _, to string) (net.Conn, error) {
	for route := range slices.Chunk(n.routes, 2) {
		if netip.MustParsePrefix(route[0]).Contains(netip.MustParseAddrPort(to).Addr()) {
			return connectedSocket{from: route[1]}, nil
		}
	}
	return nil, errors.New("no route")
}

func TestChooseSource(t *testing.T) {
	const links = "127.0.0.0/8 127.0.0.1 172.17.0.0/16 172.17.0.1 10.1.0.0/24 10.1.0.14 10.2.0.0/24 10.2.0.14 "
	const default4, default6 = "0.0.0.0/0 10.1.0.14", "::/0 fd00::14"
	for name, c := range map[string]struct {
		route, current, seeds, peers, want string
		ipv4Only                           bool
	}{
		"default route, not the bridge": {route: default4, want: "10.1.0.14"},
		"towards the seed":              {route: default4, current: "10.1.0.14", seeds: "10.2.0.1:1", want: "10.2.0.14"},
		"the seed is this machine":      {route: default4, seeds: "10.2.0.14:1", want: "10.2.0.14"},
		"a seed on loopback":            {route: default4, seeds: "127.0.0.1:1", want: "10.1.0.14"},
		"seeds do not resolve":          {route: default4, current: "10.2.0.14", peers: "10.2.0.1:1", want: "10.2.0.14"},
		"seeds in another order":        {current: "10.2.0.14", seeds: "10.1.0.1:1 10.2.0.1:1", want: "10.2.0.14"},
		"a peer advertises its bridge":  {route: default4, current: "172.17.0.1", peers: "172.17.0.1:1", want: "10.1.0.14"},
		"IPv6":                          {route: default6, want: "fd00::14"},
		"IPv6 route, IPv4 listener":     {route: default6, seeds: "[fd00::1]:1", ipv4Only: true},
		"no route":                      {seeds: "10.9.0.1:1"},
	} {
		current, _ := netip.ParseAddr(c.current)
		want, _ := netip.ParseAddr(c.want)
		r := Routes{Network: routeTable{routes: strings.Fields(links + c.route)}, IPv4Only: c.ipv4Only}
		got := r.ChooseSource(t.Context(), current, LiteralSeeds(strings.Fields(c.seeds)),
			LiteralSeeds(strings.Fields(c.peers)))
		if got != want {
			t.Errorf("%s: %v, want %v", name, got, want)
		}
	}
}
