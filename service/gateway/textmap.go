package gateway

import (
	"hash/maphash"
)

// textMap is a map from strings that only grows. A lookup waits for one cache line, where Go's map waits for several in
// a row; with 10,000 hosts that is most of the time of a match. The zero value is empty.
type textMap[T any] struct {
	slots []textSlot[T] // probed in turn from the hash; at most two thirds are used
	used  int
}

type textSlot[T any] struct {
	key   string
	hash  uint32 // 0: the slot is free
	value T
}

// textSeed is random, so that nobody can choose names that collide.
var textSeed = maphash.MakeSeed()

// hashForSlot is never 0.
func hashForSlot(s string) uint32 { return uint32(maphash.String(textSeed, s)) | 1 }

// firstSlot maps a hash to one of count slots.
func firstSlot(hash uint32, count int) int { return int(uint64(hash) * uint64(count) >> 32) }

func nextSlot(i, count int) int {
	if i+1 == count {
		return 0
	}
	return i + 1
}

// findSlot returns the slot that has the key, or else the free one where it belongs.
func (m *textMap[T]) findSlot(key string, hash uint32) *textSlot[T] {
	for i := firstSlot(hash, len(m.slots)); ; i = nextSlot(i, len(m.slots)) {
		if s := &m.slots[i]; s.hash == 0 || s.hash == hash && s.key == key {
			return s
		}
	}
}

func (m *textMap[T]) get(key string) (v T, ok bool) {
	if m.used == 0 {
		return v, false
	}
	s := m.findSlot(key, hashForSlot(key))
	return s.value, s.hash != 0
}

// put reports whether the key is new.
func (m *textMap[T]) put(key string, v T) bool {
	if 3*(m.used+1) > 2*len(m.slots) {
		m.reserveRoom(2*m.used + 1)
	}

	hash := hashForSlot(key)
	s := m.findSlot(key, hash)
	isNew := s.hash == 0
	*s = (textSlot[T]{key, hash, v})
	if isNew {
		m.used++
	}

	return isNew
}

// reserveRoom makes room for count keys in all, which must not be fewer than there are.
func (m *textMap[T]) reserveRoom(count int) {
	old := m.slots
	m.slots = make([]textSlot[T], count+count/2+1)
	for _, s := range old {
		if s.hash != 0 {
			*m.findSlot(s.key, s.hash) = s
		}
	}
}
