package discovery

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
)

const ifInet6 = `00000000000000000000000000000001 01 80 10 80       lo
fd00000000000000aaaaaaaaaaaaaaaa 03 40 00 01     eth0
fd00000000000000bbbbbbbbbbbbbbbb 03 40 00 21     eth0
fd000000000000000000000000000002 03 40 00 a0     eth0
fd000000000000000000000000000005 03 40 00 80     eth0
fd000000000000000000000000000001 04 40 00 80     eth1
20010db800000000cccccccccccccccc 03 40 00 01     eth0
fe800000000000000000000000000001 03 40 20 80     eth0
`

// sourceNetwork connects every socket from one address.
type sourceNetwork struct {
	clusterparts.Network
	net.Conn
	source netip.Addr
}

func (n sourceNetwork) DialContext(context.Context, string, string) (net.Conn, error) { return n, nil }
func (n sourceNetwork) LocalAddr() net.Addr {
	return &net.UDPAddr{IP: n.source.AsSlice()}
}
func (n sourceNetwork) Close() error { return nil }

func TestTemporaryAddressesAreReplaced(t *testing.T) {
	temporary, lasting := netip.MustParseAddr("fd00::aaaa:aaaa:aaaa:aaaa"), netip.MustParseAddr("fd00::5")
	r := parseReplacements(ifInet6)

	want := (Replacements{temporary: lasting, netip.MustParseAddr("fd00::bbbb:bbbb:bbbb:bbbb"): lasting})
	if !maps.Equal(r, want) {
		t.Fatalf("got %v, want %v", r, want)
	}

	routes := Routes{Network: sourceNetwork{source: temporary}, Replacements: r}
	if got := routes.ChooseSource(t.Context(), netip.Addr{},
		[]netip.AddrPort{netip.MustParseAddrPort("[fd00::9]:7946")}, nil); got != lasting {
		t.Errorf("the source is %v, want %v", got, lasting)
	}
}
