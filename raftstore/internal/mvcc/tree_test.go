package mvcc

import (
	"fmt"
	"math/rand"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// checkTreeShape returns the height, and checks that inner items repeat their children's first.
func checkTreeShape(t *testing.T, n *treeNode) (height int) {
	for i := 0; n != nil && n.children != nil && i < n.len; i++ {
		child := n.children[i]
		below := checkTreeShape(t, child)
		if child.len == 0 || child.itemAt(0) != n.itemAt(i) || i > 0 && below != height {
			t.Fatalf("child %d has %d items and height %d, and begins with %v under %v",
				i, child.len, below, child.itemAt(0), n.itemAt(i))
		}
		height = below
	}

	return height + 1
}

// A tree grows to three levels and shrinks to nothing. Its clones must keep what they had.
func TestTreeAgainstModel(t *testing.T) {
	const keys = 6000
	for seed := range scale.Seeds(t, 10) {
		rng, a := rand.New(rand.NewSource(int64(seed))), newArena(heap)
		keyOf := func(i int) searchKey { // runs of equal ranks, from one key to more than a node
			return searchKey{a.table, uint64(i * i / 10000), fmt.Sprintf("%05d", i)}
		}

		var live tree
		var clones []tree

		var models [][]ref
		model, height := make([]ref, keys), 0
		for _, deletes := range []int{0, 50, 10, 95, 100} { // percent
			for _, i := range rng.Perm(keys) {
				model[i] = 0
				if rng.Intn(100) < deletes {
					live.deleteRef(keyOf(i))
					continue
				}
				r, b := a.allocRecord(newRecords, recordSize(5, 0), 1)
				putRecord(b, 0, 1, 1, 1, 0, keyOf(i).key, "")
				model[i] = r
				live.setRef(keyOf(i), r)
			}

			clones, models = append(clones, live.clone()), append(models, slices.Clone(model))
		}

		for c, clone := range clones {
			height = max(height, checkTreeShape(t, clone.root))
			for i, want := range models[c] {
				if got := clone.findRef(keyOf(i)); got != want {
					t.Fatalf("clone %d, key %d: %x, want %x", c, i, got, want)
				}
			}
			for _, i := range append(rng.Perm(keys)[:10], 0, keys-1) {
				checkTreeWalks(t, clone, keyOf(i), models[c], i)
			}
		}

		if sparse := checkTreeShape(t, clones[3].root); height != 3 || sparse != 2 || live.root != nil {
			t.Errorf("heights %d and %d, and %d items at the end", height, sparse, live.len)
		}
	}
}

func checkTreeWalks(t *testing.T, tr tree, k searchKey, model []ref, i int) {
	present := func(refs []ref) []ref {
		return slices.DeleteFunc(slices.Clone(refs), func(r ref) bool { return r == 0 })
	}

	var up, down []ref
	tr.root.ascendFrom(&k, func(it item) bool { up = append(up, it.ref); return true })
	tr.root.descendFrom(&k, func(it item) bool { down = append(down, it.ref); return true })
	slices.Reverse(down)
	if !slices.Equal(up, present(model[i:])) || !slices.Equal(down, present(model[:i+1])) ||
		tr.len != len(present(model)) {
		t.Fatalf("from key %d: %d items upwards and %d downwards, of %d", i, len(up), len(down), tr.len)
	}
}

// With frequent clones, splits and merges meet shared nodes. The tree starts with the full nodes of a restore.
func TestTreeWritesLeaveClonesAlone(t *testing.T) {
	const keys = fanout*fanout + 1 // three levels, with a single item under the last inner node
	a, model := newArena(heap), make([]ref, 2*keys)
	keyOf := func(i int) searchKey { return searchKey{a.table, uint64(i), "k"} }

	newRecord := func(i int) ref {
		r, b := a.allocRecord(newRecords, recordSize(1, 0), 1)
		putRecord(b, 0, uint64(i), 1, 1, 0, "k", "")
		model[i] = r
		return r
	}

	for seed := range scale.Seeds(t, 10) {
		rng, sorted := rand.New(rand.NewSource(int64(seed))), make([]ref, keys)
		for i := range sorted {
			sorted[i] = newRecord(2*i + 1)
		}

		live := buildTree(sorted, func(refs []ref, ranks []uint64) {
			for i, r := range refs {
				ranks[i] = a.table.versionAt(r).Mod()
			}
		})

		clones, models := []tree{}, [][]ref{}
		const puts = 200
		for step, i := range append(rng.Perm(2 * keys)[:puts], rng.Perm(2*keys)...) {
			if step%40 == 0 {
				clones, models = append(clones, live.clone()), append(models, slices.Clone(model))
			}
			model[i] = 0
			if step < puts {
				live.setRef(keyOf(i), newRecord(i))
			} else {
				live.deleteRef(keyOf(i))
			}
		}

		for c, clone := range clones {
			i := rng.Intn(2 * keys)
			checkTreeShape(t, clone.root)
			checkTreeWalks(t, clone, keyOf(i), models[c], i)
		}
	}
}

func TestPutsWithPrefetching(t *testing.T) {
	const keys = prefetchMinKeys + 1<<14
	s := &bench{State: New()}
	if _, err := s.ApplyGroup(1, 1, Group{Seq: 1}, nil); err != nil {
		t.Fatal(err)
	}

	for i := 0; i < keys; i += 512 {
		s.put(t, 512, func(j int) int { return i + j })
	}

	s.put(t, 100, func(j int) int { return j*150 - 1 }) // the first is new, and before all others
	if v := s.View(); len(s.prefetch.ranks) != 100 || v.Keys != keys+1 || v.Get(benchKey(149), v.Rev).Count() != 2 {
		t.Errorf("%d keys after %d prefetched puts", v.Keys, len(s.prefetch.ranks))
	}

	checkArenaAccounting(t, s.State)
}
