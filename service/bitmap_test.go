package service

import (
	"math/rand"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestBitmapAgainstMap(t *testing.T) {
	for seed := range scale.Seeds(t, 30) {
		r := rand.New(rand.NewSource(int64(seed)))
		size := uint64(1 + r.Intn(pick(r, 10, 130, 5000, 9000)))

		b, m := newBitmap(size), map[uint64]bool{}
		full := r.Intn(2) == 0 // nearly full, or half
		for i := range size {
			if full || r.Intn(2) == 0 {
				b.markUsed(i)
				m[i] = true
			}
		}

		for range 500 {
			i := uint64(r.Intn(int(size)))
			if r.Intn(2) == 0 || full && r.Intn(3) > 0 {
				b.markUsed(i)
				m[i] = true
			} else {
				b.markFree(i)
				delete(m, i)
			}

			from := uint64(r.Intn(int(size)))
			to := from + uint64(r.Intn(int(size)+10))
			want := from
			for want < to && want < size && m[want] {
				want++
			}

			has := want < to && want < size
			if got, found := b.nextFree(from, to); has != found || has && got != want {
				t.Fatalf("seed %d, size %d: from %d to %d: %d %v, want %d %v",
					seed, size, from, to, got, found, want, has)
			}
		}

		if b.used != uint64(len(m)) {
			t.Fatalf("seed %d: %d used, want %d", seed, b.used, len(m))
		}
	}
}
