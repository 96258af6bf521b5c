package disk

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestContentsAgainstSlice(t *testing.T) {
	for seed := range scale.Seeds(t, 100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var c contents
		var want []byte
		for step := range 100 {
			off, p := rng.IntN(40), make([]byte, 1+rng.IntN(20))
			if rng.IntN(4) == 0 {
				c.truncateTo(int64(off))
				want = append(want, make([]byte, off)...)[:off]
			} else {
				for range rng.IntN(3) {
					p[rng.IntN(len(p))] = byte(step + 1)
				}
				c.writeRange(readOnlyCopy(p), int64(off))
				want = append(want, make([]byte, max(0, off+len(p)-len(want)))...)
				copy(want[off:], p)
			}

			off, p = rng.IntN(40), bytes.Repeat([]byte{0xff}, rng.IntN(60))
			got := p[:c.readRange(p, int64(off))]
			if c.size != int64(len(want)) || !bytes.Equal(got, want[min(off, len(want)):min(off+len(p), len(want))]) {
				t.Fatalf("seed %d, step %d: %d bytes, at %d are %x; want the file %x",
					seed, step, c.size, off, got, want)
			}
		}
	}
}

func TestTrailingZerosTakeNoMemory(t *testing.T) {
	var c contents
	c.writeRange(make([]byte, 1<<20), 0)
	c.writeRange([]byte("abc"), 5)
	if len(c.head) != 8 || c.size != 1<<20 {
		t.Errorf("%d bytes in memory for a file of %d", len(c.head), c.size)
	}
}
