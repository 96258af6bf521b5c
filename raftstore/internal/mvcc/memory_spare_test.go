package mvcc

import (
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"testing"
	"time"
)

func TestSpareBlock(t *testing.T) {
	var held atomic.Int64
	m := memory{get: func(n int) ([]byte, func()) {
		held.Add(1)
		return make([]byte, n), func() { held.Add(-1) }
	}}.withSpare()

	first, freeFirst := m.get(64)
	_, freeSecond := m.get(64)
	freeSecond()
	freeFirst()
	awaitHeld(t, &held, 1, "a second spare outlives the collections")
	again, free := m.get(64)
	if &again[0] != &first[0] || held.Load() != 1 {
		t.Fatalf("the last freed block is not used again, or not alone: %d are held", held.Load())
	}

	free()
	larger, free := m.get(128)
	if len(larger) != 128 || held.Load() != 1 {
		t.Fatalf("a block of %d bytes, and %d are held", len(larger), held.Load())
	}

	free()
	awaitHeld(t, &held, 0, "the spare outlives its state")
}

func TestBlocksOfOneCollectionAreUsedAgain(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))

	var made, held atomic.Int64
	m := memory{get: func(n int) ([]byte, func()) {
		made.Add(1)
		held.Add(1)
		return make([]byte, n), func() { held.Add(-1) }
	}}.withSpare()

	const blocks = 3 * maxWeakSpares
	for range 2 {
		var frees []func()
		for range blocks {
			_, free := m.get(64)
			frees = append(frees, free)
		}
		for _, free := range frees {
			free()
		}
	}

	if kept := int64(maxWeakSpares + 1); made.Load() != 2*blocks-kept || held.Load() != kept {
		t.Errorf("%d blocks were made, and %d are held", made.Load(), held.Load())
	}
}

func awaitHeld(t *testing.T, held *atomic.Int64, want int64, otherwise string) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); held.Load() != want; runtime.GC() {
		if time.Now().After(deadline) {
			t.Fatalf("%s: %d blocks are held", otherwise, held.Load())
		}
	}
}
