package mvcc

import (
	"runtime"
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
	for deadline := time.Now().Add(time.Minute); held.Load() > 0; runtime.GC() {
		if time.Now().After(deadline) {
			t.Fatal("the spare outlives its state")
		}
	}
}
