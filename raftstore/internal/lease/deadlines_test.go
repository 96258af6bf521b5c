package lease

import (
	"math/rand"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// TestDeadlineQueue compares the queue with a linear scan of a map.
func TestDeadlineQueue(t *testing.T) {
	begin := time.Now()
	for seed := range scale.Seeds(t, 200) {
		rng := rand.New(rand.NewSource(int64(seed)))
		var q DeadlineQueue[int]

		want := map[int]time.Time{}
		some := func() time.Time { return begin.Add(time.Duration(rng.Intn(50)) * time.Second) }
		for k := range rng.Intn(40) {
			want[k] = some()
			q.Add(k, want[k])
		}

		q.Init()
		for range 300 {
			k := rng.Intn(40)
			switch rng.Intn(4) {
			case 0:
				delete(want, k)
				q.Remove(k)
			case 1:
				if first, _, ok := q.First(); ok {
					delete(want, first)
					q.Remove(first)
				}
			default:
				want[k] = some()
				q.Set(k, want[k])
			}

			first, at, ok := q.First()
			if ok != (len(want) > 0) || q.Len() != len(want) {
				t.Fatalf("seed %d: %d keys, want %d", seed, q.Len(), len(want))
			}
			if ok && !want[first].Equal(at) {
				t.Fatalf("seed %d: %d is due at %v, want %v", seed, first, at, want[first])
			}

			for k, w := range want {
				if w.Before(at) {
					t.Fatalf("seed %d: %d comes first, but %d is due earlier", seed, first, k)
				}
				if got, ok := q.At(k); !ok || !got.Equal(w) {
					t.Fatalf("seed %d: %d is due at %v, want %v", seed, k, got, w)
				}
			}
		}
	}
}
