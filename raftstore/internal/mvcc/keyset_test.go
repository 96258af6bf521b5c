package mvcc

import (
	"math/rand/v2"
	"testing"
)

func TestKeySetsAgainstBitmaps(t *testing.T) {
	const keys = 24
	rng := rand.New(rand.NewPCG(1, 1))
	key := func(i int) string { return string(rune('A' + i)) }

	draw := func() (_ KeySet, bitmap uint32) {
		var spans []Span
		for range rng.IntN(5) {
			lo := rng.IntN(keys)
			sp := Span{Lo: key(lo), Hi: key(lo + rng.IntN(6) - 1), Inf: rng.IntN(20) == 0}
			spans = append(spans, sp)

			for i := range keys {
				if sp.Contains(key(i)) {
					bitmap |= 1 << i
				}
			}
		}
		return NewKeySet(spans), bitmap
	}

	for range 5000 {
		a, inA := draw()
		b, inB := draw()
		if got := a.Overlaps(b); got != (inA&inB != 0) {
			t.Fatalf("%v overlaps %v: %t", a, b, got)
		}
	}
}
