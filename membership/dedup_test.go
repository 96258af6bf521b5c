package membership

import (
	"math"
	"math/rand"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Compares the windows with a set of all sequence numbers seen, with reordering, gaps and jumps.
func TestDedupWindows(t *testing.T) {
	for seed := range scale.Seeds(t, 200) {
		rng := rand.New(rand.NewSource(int64(seed)))
		s, all := dedupWindows{}, map[uint64]bool{}
		high, at := uint64(0), uint64(1)
		for range 5000 {
			switch rng.Intn(200) {
			case 0:
				at += uint64(rng.Intn(5000))
			case 1:
				at += dedupWindowSize
			}

			at++
			n := at - min(at, uint64(rng.Intn(dedupWindowSize*3/2)))
			first := s.markIfNew("a", n)
			switch {
			case n+dedupWindowSize < high+1:
				if first {
					t.Fatalf("seed %d: %d is new, %d came", seed, n, high)
				}
			case first == all[n]:
				t.Fatalf("seed %d: First(%d) is %v, highest %d", seed, n, first, high)
			}

			all[n], high = true, max(high, n)
		}

		if !s.markIfNew("b", 7) || s.markIfNew("b", 7) {
			t.Fatal("senders are not told apart")
		}
	}
}

// Huge sequence numbers from an attacker are safe: those above MaxInt64 are rejected, and none is accepted twice.
func TestDedupHugeSequence(t *testing.T) {
	for _, n := range []uint64{
		math.MaxUint64,
		math.MaxUint64 - 1,
		math.MaxUint64 - dedupWindowSize,
		1 << 63,
		math.MaxInt64,
	} {
		s := dedupWindows{}
		if first := s.markIfNew("a", n); first != (n <= math.MaxInt64) || s.markIfNew("a", n) {
			t.Errorf("First(%d) is %v, and then not false", n, first)
		}
	}
}
