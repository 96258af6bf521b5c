//go:build linux || darwin

package mvcc

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// mapped is memory outside the heap.
var mapped = memory{smallest: 64 << 10, largest: 8 << 20, get: func(n int) ([]byte, func()) {
	return mmap(n, func(b []byte) { _ = unix.Munmap(b) })
}}

// guarded is for tests. Freed memory stays mapped but unreadable, so every use after free faults. Chunks are small, so
// many are freed, and are not zeroed, like those that are used again.
var guarded = memory{smallest: 4 << 10, largest: 16 << 10, get: func(n int) ([]byte, func()) {
	mem, free := mmap(n, func(b []byte) {
		_ = unix.Madvise(b, unix.MADV_DONTNEED)
		_ = unix.Mprotect(b, unix.PROT_NONE)
	})

	for i := range mem {
		mem[i] = 0xa5
	}
	return mem, free
}}

const hugePages = 14 // MADV_HUGEPAGE, which package unix has for Linux only

// mmap maps n bytes, and falls back to the heap if that fails.
func mmap(n int, free func([]byte)) ([]byte, func()) {
	b, err := unix.Mmap(-1, 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return fromHeap(n)
	}
	if runtime.GOOS == "linux" && n >= 2<<20 {
		// Access is random, so TLB misses dominate without huge pages.
		_ = unix.Madvise(b, hugePages)
	}
	return b, func() { free(b) }
}
