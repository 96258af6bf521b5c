package discovery

import (
	"net"
	"net/netip"
	"testing"
)

func TestPickOtherFamily(t *testing.T) {
	for _, c := range []struct {
		a, want string
		there   bool
		addrs   []string
	}{
		{"10.0.0.1", "fd00::1", true, []string{"10.0.0.1/24", "10.0.0.2/24", "fe80::1/64", "2001:db8::1/64", "fd00::1/64", "fd00::2/64"}},
		{"10.0.0.1", "2001:db8::1", true, []string{"2001:db8::1/64", "10.0.0.1/24"}},
		{"fd00::1", "10.0.0.1", true, []string{"192.0.2.1/24", "10.0.0.1/24", "fd00::1/64"}},
		{"10.0.0.1", "", true, []string{"10.0.0.1/24", "fe80::1/64"}},
		{"10.0.0.3", "", false, []string{"10.0.0.1/24", "fe80::1/64"}},
	} {
		var addrs []net.Addr
		for _, s := range c.addrs {
			ip, ipNet, err := net.ParseCIDR(s)
			if err != nil {
				t.Fatal(err)
			}
			addrs = append(addrs, &net.IPNet{IP: ip, Mask: ipNet.Mask})
		}

		got, there := pickOtherFamily(netip.MustParseAddr(c.a), addrs)
		if there != c.there || len(got) != min(len(c.want), 1) || len(got) == 1 && got[0].String() != c.want {
			t.Errorf("%s among %v: %v, %v", c.a, c.addrs, got, there)
		}
	}

	if got := OtherFamilyAddrs(netip.MustParseAddr("127.0.0.1")); got != nil {
		t.Errorf("beside loopback: %v", got)
	}

	// Any address found on this host must be of the other IP family.
	if own := DefaultAdvertiseAddr(false); !own.IsLoopback() {
		for _, a := range OtherFamilyAddrs(own) {
			if a.Is4() == own.Is4() || a.IsLoopback() {
				t.Errorf("beside %v: %v", own, a)
			}
		}
	}
}
