package proxy

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestSlotCounts(t *testing.T) {
	ts := func(weights ...uint8) (out []target) {
		for i, w := range weights {
			out = append(out, target{
				addr:   netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}), 1),
				weight: w,
			})
		}
		return out
	}

	for _, c := range []struct {
		weights []uint8
		want    []int
	}{
		{nil, nil}, {[]uint8{7}, []int{1}}, {[]uint8{1, 1, 1}, []int{1, 1, 1}}, {[]uint8{100, 100}, []int{1, 1}},
		{[]uint8{1, 10}, []int{1, 10}}, {[]uint8{4, 6}, []int{2, 3}},
	} {
		if got, e := slotCounts(ts(c.weights...)); !slices.Equal(got, c.want) || e != 0 {
			t.Errorf("%v: %v, %v, want %v", c.weights, got, e, c.want)
		}
	}

	for seed := range scale.Seeds(t, 300) {
		r := rand.New(rand.NewPCG(4, seed))
		weights := make([]uint8, 1+r.IntN(200))
		heaviest := 1 + r.IntN(100)
		for i := range weights {
			weights[i] = uint8(1 + r.IntN(heaviest))
		}

		in := ts(weights...)
		counts, imbalance := slotCounts(in)
		total, sum := 0, 0
		for i := range counts {
			total += counts[i]
			sum += int(weights[i])
			if counts[i] < 1 {
				t.Fatalf("seed %d: a target gets nothing", seed)
			}
		}

		if total > maxRandomSlots || sum <= maxRandomSlots && imbalance != 0 {
			t.Fatalf("seed %d: %d slots, imbalance %v, for weights of %d", seed, total, imbalance, sum)
		}

		worst := 0.0
		for i := range counts {
			d := float64(counts[i])/float64(total)*float64(sum)/float64(weights[i]) - 1
			worst = max(worst, d, -d)
		}

		if d := worst - imbalance; d > 1e-9 || d < -1e-9 {
			t.Fatalf("seed %d: imbalance is said to be %v and is %v", seed, imbalance, worst)
		}

		// An ordinary mix is even enough.
		if heaviest <= 10 && imbalance > toleratedImbalance {
			t.Fatalf("seed %d: imbalance %v of %v", seed, imbalance, weights)
		}

		old := fillSlots(nil, in, slices.Clone(counts))
		if again := fillSlots(old, in, counts); !slices.Equal(old, again) {
			t.Fatalf("seed %d: slots move though nothing changed", seed)
		}
	}

	equal := make([]uint8, 5000)
	for i := range equal {
		equal[i] = 1
	}

	if counts, e := slotCounts(ts(equal...)); len(counts) != 5000 || e != 0 {
		t.Errorf("5,000 endpoints: %d counts, imbalance %v", len(counts), e)
	}
}

func TestEndpointThatReturnsGetsItsClientsBack(t *testing.T) {
	for seed := range scale.Seeds(t, 300) {
		r := rand.New(rand.NewPCG(11, seed))
		all := frontend{byClient: true}
		for i := range 2 + r.IntN(12) {
			addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}), 80)
			all.targets = append(all.targets, target{addr: addr, weight: uint8(1 + r.IntN(3))})
		}

		layout := layOutFrontend(all, nil)
		want := slices.Clone(layout.slots)
		for range 3 {
			fewer, first := all, r.IntN(len(all.targets)-1)
			gone := min(1+r.IntN(2), len(all.targets)-1)
			fewer.targets = slices.Delete(slices.Clone(all.targets), first, first+gone)

			layout = layout.layOutNext(fewer).layOutNext(fewer).layOutNext(all)
			if !slices.Equal(layout.slots, want) || layout.displaced != nil {
				t.Fatalf("seed %d: clients have moved, although the endpoints are the same as before", seed)
			}
		}
	}
}
