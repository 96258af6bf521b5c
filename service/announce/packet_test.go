package announce

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"testing"
)

// The parsers handle arbitrary input, and our own packets round-trip.
func FuzzParse(f *testing.F) {
	from, to := mac{2, 1}, mac{2, 2}
	f.Add(encodeARP(arpRequest, from, vipOf(4), mac{}, vipOf(4)))
	f.Add(encodeARP(arpReply, from, vipOf(4), to, vipOf(4).Next()))
	f.Add(encodeAdvertisement(flagOverride, from, vipOf(6), allNodes))

	f.Fuzz(func(t *testing.T, b []byte) {
		if m, ok := parseARP(b); ok && (m.claimed.IsValid() && m.claimed != m.ip || m.target == m.ip) {
			t.Errorf("ARP %x: %+v", b, m)
		}
		if m, ok := parseND(b, to); ok && m.target.IsValid() == m.claimed.IsValid() {
			t.Errorf("ND %x: %+v", b, m)
		}

		if len(b) < 22 {
			return
		}

		a4, a6, hw := netip.AddrFrom4([4]byte(b)), netip.AddrFrom16([16]byte(b)), mac(b[16:])
		m, ok := parseARP(encodeARP(arpReply, hw, a4, to, a4))
		if !ok || m.from != hw || m.target.IsValid() || m.claimed.IsValid() == a4.IsUnspecified() {
			t.Errorf("%s at %s read as %+v", a4, hw, m)
		}

		if m, ok := parseND(encodeAdvertisement(flagOverride, hw, a6, allNodes), to); ok == a6.IsMulticast() ||
			ok && (m.from != hw || m.claimed != a6) {
			t.Errorf("%s at %s read as %+v", a6, hw, m)
		}
	})
}

func vipOf(version int) netip.Addr {
	if version == 4 {
		return netip.MustParseAddr("10.9.0.100")
	}
	return netip.MustParseAddr("fd09::100")
}

// Corrupt or routed packets are rejected (RFC 4861, 7.1).
func TestParseNDRefuses(t *testing.T) {
	good := encodeAdvertisement(flagOverride, mac{2, 1}, vipOf(6), allNodes)
	rng := rand.New(rand.NewPCG(1, 0))
	for i := range good {
		b := bytes.Clone(good)
		b[i] ^= byte(1 + rng.IntN(255))
		if m, ok := parseND(b, mac{}); ok && i > 3 { // version, traffic class and flow label are under no checksum
			t.Errorf("byte %d changed: %+v", i, m)
		}
	}

	for n := range len(good) {
		if _, ok := parseND(good[:n], mac{}); ok {
			t.Errorf("cut to %d bytes", n)
		}
	}
}
