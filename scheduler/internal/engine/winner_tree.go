package engine

import (
	"math/bits"
	"slices"
)

// winnerTree finds the best of some slots, and takes O(log n) to catch up with the change of one.
type winnerTree struct {
	winners []int32               // the root is at 1, and the leaves are the second half; -1: no slot competes
	beats   func(a, b int32) bool // compares two slots
}

// newWinnerTree returns a tree in which no slot competes.
func newWinnerTree(leaves int, beats func(a, b int32) bool) winnerTree {
	return winnerTree{slices.Repeat([]int32{-1}, 2<<bits.Len(uint(max(leaves-1, 0)))), beats}
}

func (t *winnerTree) best() int32 { return t.winners[1] }

// set lets a slot compete at its leaf, or takes it out. Call it whenever the slot's rank may have changed.
func (t *winnerTree) set(leaf int, slot int32, competes bool) {
	j := len(t.winners)/2 + leaf
	t.winners[j] = -1
	if competes {
		t.winners[j] = slot
	}

	for j >>= 1; j > 0; j >>= 1 {
		winner, rival := t.winners[2*j], t.winners[2*j+1]
		if winner < 0 || rival >= 0 && t.beats(rival, winner) {
			winner = rival
		}
		if winner == t.winners[j] && winner != slot { // the matches above have the same players as before
			return
		}
		t.winners[j] = winner
	}
}

// ascending yields the competing slots, the best first. Each slot must be its own leaf.
func (t *winnerTree) ascending(yield func(int32) bool) {
	var passed []int32
	for slot := t.best(); slot >= 0 && yield(slot); slot = t.best() {
		t.set(int(slot), slot, false)
		passed = append(passed, slot)
	}
	for _, slot := range passed {
		t.set(int(slot), slot, true)
	}
}
