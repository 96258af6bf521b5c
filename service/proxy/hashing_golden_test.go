package proxy

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
)

// All nodes must send a client to the same endpoint.
func TestClientsGetTheSameEndpointsOnAllArchitectures(t *testing.T) {
	var text strings.Builder
	for _, count := range []int{3, 100, 70_000} {
		targets := make([]target, count)
		for i := range targets {
			addr := netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})
			targets[i] = target{addr: netip.AddrPortFrom(addr, 80), weight: uint8(1 + i*37%100)}
		}

		// The second call has to enlarge the list of the first.
		slots, _ := hashedSlots(nil, targets[:count/2])
		slots, _ = hashedSlots(slots, targets)

		hash := sha256.New()
		for _, slot := range slots {
			hash.Write(slot.Addr().AsSlice())
		}
		fmt.Fprintf(&text, "%d targets, %d slots: %.8x\n", count, len(slots), hash.Sum(nil))

		fmt.Fprint(&text, "by rendezvous:")
		for i := range byte(8) {
			client := netip.AddrFrom4([4]byte{192, 0, 2, i})
			score := func(to target) float64 { return rendezvousScore(client, to.addr, int(to.weight)) }
			best := slices.MaxFunc(targets[:min(count, 1000)], func(a, b target) int {
				return cmp.Compare(score(a), score(b))
			})
			fmt.Fprint(&text, " ", best.addr.Addr())
		}
		fmt.Fprintln(&text)
	}

	goldentest.Text(t, "testdata/hashing.golden", text.String())
}
