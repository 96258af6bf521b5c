package chans

import (
	"context"
	"sync"
)

// Locks has a lock for every string, which may be held across I/O. The zero value works. It is safe for concurrent use.
type Locks struct {
	mu   sync.Mutex
	held map[string]chan struct{} // closed by Unlock
}

// TryLock returns nil if it has taken the lock, or else a channel that is closed when it is worth trying again.
func (l *Locks) TryLock(key string) (busy <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if c := l.held[key]; c != nil {
		return c
	}

	if l.held == nil {
		l.held = map[string]chan struct{}{}
	}

	l.held[key] = make(chan struct{})
	return nil
}

// Busy returns nil if the lock is free, or else a channel that its Unlock closes.
func (l *Locks) Busy(key string) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held[key]
}

// Unlock frees a lock that TryLock has given.
func (l *Locks) Unlock(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	close(l.held[key])
	delete(l.held, key)
}

// With calls f under the key's lock, unless ctx ends first.
func (l *Locks) With(ctx context.Context, key string, f func() error) error {
	for busy := l.TryLock(key); busy != nil; busy = l.TryLock(key) {
		select {
		case <-busy:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	defer l.Unlock(key)
	return f()
}
