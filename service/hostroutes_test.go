package service

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"testing"
)

func TestRoutesAreRead(t *testing.T) {
	hexOf := func(a string) string { // as the kernel prints an IPv4 address on this machine
		b := netip.MustParseAddr(a).As4()
		return strings.ToUpper(hex.EncodeToString(binary.BigEndian.AppendUint32(nil, binary.NativeEndian.Uint32(b[:]))))
	}

	for _, c := range []struct {
		line, want string
		parse      func(string) (netip.Prefix, string, bool)
	}{
		{"Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT", "", parseIPv4Route},
		{"eth0\t" + hexOf("192.0.2.0") + "\t00000000\t0001\t0\t0\t0\t" + hexOf("255.255.255.128") + "\t0\t0\t0\n", "192.0.2.0/25 eth0", parseIPv4Route},
		{"eth0\t00000000\t010200C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n", "0.0.0.0/0 eth0", parseIPv4Route},
		{"eth0\t0002", "", parseIPv4Route},
		{"fd000000000000000000000000000000 40 0 00 0 00000100 00000001 00000000 00000001     eth0\n", "fd00::/64 eth0", parseIPv6Route},
		{"fd00 40 0 0 0 0 0 0 0 eth0", "", parseIPv6Route},
		{"fd000000000000000000000000000000 ff 0 0 0 0 0 0 0 eth0", "", parseIPv6Route},
	} {
		p, dev, ok := c.parse(c.line)
		if got := fmt.Sprint(p, " ", dev); ok != (c.want != "") || ok && got != c.want {
			t.Errorf("%q: %s, %v, want %s", c.line, got, ok, c.want)
		}
	}
}

// A range that overlaps another pool or the host's routes is rejected, and the error names the conflict.
func TestPoolsKeepApart(t *testing.T) {
	others := newTestPool(t, "10.96.0.0/16", "fd00::/112").Ranges("the VIPs")
	_, err := NewPool(PoolConfig{Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}, Others: others})

	var oe *OverlapError
	if !errors.As(err, &oe) || oe.Name != "the VIPs" || oe.With.String() != "10.96.0.0/16" {
		t.Errorf("got %v", err)
	}

	routes, err := HostRoutes()
	if runtime.GOOS != "linux" {
		if !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("got %v", err)
		}
		return
	}

	must(t, err)
	if slices.ContainsFunc(routes, func(r Range) bool { return !isReservedRoute(r.Prefix) || r.Name == "" }) {
		t.Errorf("%v", routes)
	}

	for _, r := range routes {
		_, err := NewPool(PoolConfig{Prefixes: []netip.Prefix{r.Prefix}, Others: routes})
		if err == nil || !strings.Contains(err.Error(), r.Name) {
			t.Errorf("a pool over %v: %v", r, err)
		}
	}
}
