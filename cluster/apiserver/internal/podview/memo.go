package podview

import (
	"sync"
)

// memo is a map that is emptied when it has grown too large. It is safe for concurrent use.
type memo[K comparable, V any] struct {
	mu     sync.Mutex
	values map[K]V
	bytes  int
}

const (
	maxMemoBytes  = 16 << 20
	bytesPerEntry = 256
)

func (m *memo[K, V]) get(key K) (V, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	value, found := m.values[key]
	return value, found
}

func (m *memo[K, V]) put(key K, value V, bytes int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.values == nil || m.bytes > maxMemoBytes {
		m.values, m.bytes = map[K]V{}, 0
	}
	m.values[key], m.bytes = value, m.bytes+bytes+bytesPerEntry
}
