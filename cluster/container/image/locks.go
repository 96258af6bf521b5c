package image

import (
	"context"
	"sync"
)

// keyedLocks has a lock for every string. They are held across I/O: that is how calls share a download or a layer. If the one that
// works gives up, the next goes on.
type keyedLocks struct {
	mu   sync.Mutex
	held map[string]chan struct{} // closed by unlock
}

// tryLock returns nil, or else a channel that is closed when it is worth trying again.
func (l *keyedLocks) tryLock(key string) (busy <-chan struct{}) {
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

// busy returns nil if the lock is free, or else a channel that its unlock closes.
func (l *keyedLocks) busy(key string) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held[key]
}

func (l *keyedLocks) unlock(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	close(l.held[key])
	delete(l.held, key)
}

// with calls f under the key's lock, unless ctx ends first.
func (l *keyedLocks) with(ctx context.Context, key string, f func() error) error {
	for busy := l.tryLock(key); busy != nil; busy = l.tryLock(key) {
		select {
		case <-busy:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	defer l.unlock(key)
	return f()
}
