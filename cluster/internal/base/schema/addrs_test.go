package schema

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestCoverJoinsTheClosestRanges(t *testing.T) {
	const given = "10.0.0.3/32 10.0.0.0/31 10.0.0.2/32 10.0.0.1/32 10.0.0.9/32 10.0.1.0/32 2001:db8::1/128"
	var ranges []netip.Prefix
	for text := range strings.FieldsSeq(given) {
		ranges = append(ranges, netip.MustParsePrefix(text))
	}

	for limit, want := range map[int]string{
		4: "[10.0.0.0/30 10.0.0.9/32 10.0.1.0/32 2001:db8::1/128] true",
		3: "[10.0.0.0/28 10.0.1.0/32 2001:db8::1/128] false",
		2: "[10.0.0.0/23 2001:db8::1/128] false",
	} {
		if got := fmt.Sprint(Cover(ranges, limit)); got != want {
			t.Errorf("with the limit %d: %s; want %s", limit, got, want)
		}
	}
}

func TestCoverLeavesNoAddressOut(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		var ranges []netip.Prefix
		for range random.IntN(500) {
			var raw [16]byte
			size := []int{4, 16}[random.IntN(2)]
			for i := random.IntN(size); i < size; i++ {
				raw[i] = byte(random.Uint32())
			}

			addr, _ := netip.AddrFromSlice(raw[:size])
			ranges = append(ranges, netip.PrefixFrom(addr, addr.BitLen()-random.IntN(4)).Masked())
		}

		limit := 2 + random.IntN(50)
		cover, _ := Cover(ranges, limit)
		for _, inner := range ranges {
			covers := func(p netip.Prefix) bool { return p.Bits() <= inner.Bits() && p.Overlaps(inner) }
			if len(cover) > limit || !slices.ContainsFunc(cover, covers) {
				t.Fatalf("%v lacks %v, or has more than %d ranges", cover, inner, limit)
			}
		}
	}
}
