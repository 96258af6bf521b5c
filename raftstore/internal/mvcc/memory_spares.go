package mvcc

import (
	"runtime"
	"sync"
	"weak"
)

// block is a result of memory.get. It is freed by release, or when it becomes unreachable.
type block struct {
	mem     []byte
	free    func()
	cleanup runtime.Cleanup
}

func newBlock(mem []byte, free func()) *block {
	b := &block{mem: mem, free: free}
	b.cleanup = runtime.AddCleanup(b, func(free func()) { free() }, free)
	return b
}

func (b *block) release() {
	b.cleanup.Stop()
	runtime.KeepAlive(b) // or the cleanup may have been queued, and would free the block again
	b.free()
}

// maxWeakSpares lets a large deletion return its memory at once.
const maxWeakSpares = 8

// spares are freed blocks that wait to become chunks again. One collection frees all the chunks that have died since
// the last, and a busy state needs as many until the next. So one block is kept for good, and the others until then.
type spares struct {
	mu     sync.Mutex
	last   *block
	others []weak.Pointer[block]
}

func (s *spares) put(b *block) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.last != nil {
		s.others = append(s.others, weak.Make(s.last))
	}
	s.last = b

	if len(s.others) > maxWeakSpares {
		if oldest := s.others[0].Value(); oldest != nil {
			oldest.release()
		}
		s.others = s.others[1:]
	}
}

// take returns a block, or nil.
func (s *spares) take() (b *block) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for b == nil && len(s.others) > 0 {
		b, s.others = s.others[0].Value(), s.others[1:]
	}
	if b == nil {
		b, s.last = s.last, nil
	}
	return b
}

// withSpare returns m with freed blocks kept for the next chunks. A state with a full history frees chunks as fast as
// it fills them, and fresh pages are costly, above all in a virtual machine.
func (m memory) withSpare() memory {
	fresh, freed := m.get, new(spares)
	m.get = func(n int) ([]byte, func()) {
		b := freed.take()
		for b != nil && len(b.mem) != n {
			b.release()
			b = freed.take()
		}

		if b == nil {
			mem, free := fresh(n)
			if free == nil {
				return mem, nil
			}
			b = newBlock(mem, free)
		}
		return b.mem, func() { freed.put(b) }
	}

	return m
}
