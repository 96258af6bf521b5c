package mvcc

import (
	"runtime"
	"sync"
)

// memory allocates a state's chunks. The garbage collector neither scans nor counts memory mapped outside the heap, so
// a store of gigabytes does not lengthen the host program's collections.
type memory struct {
	// get returns memory, which need not be zeroed, and a function that frees it, or nil if the garbage collector does.
	get func(n int) (b []byte, free func())

	smallest, largest int // chunk sizes in bytes
}

// heap is for systems without mmap and for the race detector, which only checks heap memory.
var heap = memory{get: fromHeap, smallest: 64 << 10, largest: 8 << 20}

func fromHeap(n int) ([]byte, func()) { return make([]byte, n), nil }

// chunk is a block of records. Its memory is freed when the chunk becomes unreachable. Code that reads mem must
// therefore keep the chunk alive (runtime.KeepAlive) and return only copies: reading freed memory kills the process,
// and cannot be recovered.
type chunk struct{ mem []byte }

func (m *memory) allocChunk(n int) *chunk {
	b, free := m.get(n)
	c := &chunk{b}
	if free != nil {
		runtime.AddCleanup(c, func(free func()) { free() }, free)
	}
	return c
}

// allocateAhead makes m prepare each chunk of the largest size while the one before it is being filled, until stop is
// called. The kernel takes about as long to supply fresh pages as a snapshot takes to decode, and can do so on another
// core.
func (m *memory) allocateAhead() (stop func()) {
	get, size := m.get, m.largest
	var preparing sync.WaitGroup

	var next []byte
	var freeNext func()
	m.get = func(n int) (b []byte, free func()) {
		if n != size {
			return get(n)
		}

		preparing.Wait()
		b, free = next, freeNext
		if b == nil {
			b, free = get(n)
		}

		preparing.Go(func() {
			next, freeNext = get(size)
			for page := 0; page < size; page += 4096 {
				next[page] = 0
			}
		})

		return b, free
	}

	return func() {
		preparing.Wait()
		m.get = get
		if freeNext != nil {
			freeNext()
		}
	}
}
