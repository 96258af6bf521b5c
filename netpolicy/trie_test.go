package netpolicy

import (
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// collidingKey is a key with few hashes, so that tries are deep and end in lists.
type collidingKey int

func (k collidingKey) Hash() uint64 {
	if k%3 == 0 {
		return 7 // all alike
	}
	return uint64(k%5) << 60 // alike but for the last step
}

// uniformKey is a key with a well-distributed hash.
type uniformKey int

func (k uniformKey) Hash() uint64 { return uint64(k) * 0x9e3779b97f4a7c15 }

func TestTrie(t *testing.T) {
	testTrie(t, func(n int) collidingKey { return collidingKey(n) })
	testTrie(t, func(n int) uniformKey { return uniformKey(n) })
}

// testTrie compares a trie with a map under random changes, and its snapshots with copies of the map.
func testTrie[K trieKey](t *testing.T, key func(int) K) {
	t.Helper()
	for seed := range scale.Seeds(t, 50) {
		r := rand.New(rand.NewPCG(seed, 2))
		var tr persistentMap[K, int]
		e := new(editToken)
		model := map[K]int{}
		type snap struct {
			tr    persistentMap[K, int]
			model map[K]int
		}
		var snaps []snap

		check := func(tr *persistentMap[K, int], model map[K]int) {
			t.Helper()
			if tr.Len() != len(model) {
				t.Fatalf("seed %d: %d keys, want %d", seed, tr.Len(), len(model))
			}

			n := 0
			for k, v := range tr.All() {
				n++
				if model[k] != v {
					t.Fatalf("seed %d: %v is %d, want %d", seed, k, v, model[k])
				}
			}

			if n != len(model) {
				t.Fatalf("seed %d: all gave %d keys of %d", seed, n, len(model))
			}

			for i := range 64 {
				v, ok := tr.Get(key(i))
				if want, there := model[key(i)]; ok != there || v != want {
					t.Fatalf("seed %d: get %d: %d %v, want %d %v", seed, i, v, ok, want, there)
				}
			}
		}

		for step := range 400 {
			k := key(r.IntN(64))
			if r.IntN(3) > 0 {
				tr.Set(e, k, step)
				model[k] = step
			} else {
				tr.Delete(e, k)
				delete(model, k)
			}

			if r.IntN(20) == 0 {
				c := map[K]int{}
				for k, v := range model {
					c[k] = v
				}
				snaps = append(snaps, snap{tr, c})
				e = new(editToken)
				check(&tr, model)
			}
		}

		check(&tr, model)
		for _, s := range snaps {
			check(&s.tr, s.model)
		}

		snaps = append(snaps, snap{tr, model}, snap{model: map[K]int{}})
		for range 20 { // diffs between random versions
			a, b := snaps[r.IntN(len(snaps))], snaps[r.IntN(len(snaps))]
			got := map[K]int{}
			for k, v := range a.model {
				got[k] = v
			}

			seen := map[K]bool{}
			a.tr.Diff(&b.tr, func(k K, old int, had bool, now int, has bool) {
				if v, ok := a.model[k]; seen[k] || ok != had || v != old || !had && !has {
					t.Fatalf("seed %d: diff of %v again or wrong: %d %v", seed, k, old, had)
				}
				seen[k] = true
				delete(got, k)
				if has {
					got[k] = now
				}
			})

			if !maps.Equal(got, b.model) {
				t.Fatalf("seed %d: diff leads to %v, want %v", seed, got, b.model)
			}
		}
	}
}
