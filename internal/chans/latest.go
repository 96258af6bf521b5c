package chans

import (
	"context"
	"sync"
)

// Latest holds a value that comes and goes, such as a connection. The zero value holds none. It is safe for concurrent
// use.
type Latest[T comparable] struct {
	mu      sync.Mutex
	value   T
	changed chan struct{} // closed by the next Set; nil while nobody waits
}

// Set replaces the value. The zero value is none.
func (l *Latest[T]) Set(v T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.value = v
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// Get returns the value.
func (l *Latest[T]) Get() T {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.value
}

// Await waits until there is a value. The error is ctx's cause.
func (l *Latest[T]) Await(ctx context.Context) (none T, _ error) {
	for {
		l.mu.Lock()
		if l.value != none {
			defer l.mu.Unlock()
			return l.value, nil
		} else if l.changed == nil {
			l.changed = make(chan struct{})
		}

		changed := l.changed
		l.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return none, context.Cause(ctx)
		}
	}
}
