package watch

import (
	"context"
	"sync"
)

// Revision tracks the store revision that a part has reached and lets callers wait for one. The zero value has reached
// none. It is safe for concurrent use.
type Revision struct {
	mu      sync.Mutex
	rev     uint64
	synced  bool
	err     error
	changed chan struct{} // closed at the next change; nil while there are no waiters
}

// Set records that the part is synced and has reached rev. The revision never decreases.
func (r *Revision) Set(rev uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.synced && rev <= r.rev {
		return
	}
	r.rev, r.synced = max(r.rev, rev), true
	r.notifyWaiters()
}

// Close makes each Wait, present and future, return err unless its revision is reached.
func (r *Revision) Close(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err == nil {
		r.err = err
		r.notifyWaiters()
	}
}

func (r *Revision) notifyWaiters() {
	if r.changed != nil {
		close(r.changed)
		r.changed = nil
	}
}

// Get returns the revision reached, and whether Set was ever called.
func (r *Revision) Get() (rev uint64, synced bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rev, r.synced
}

// Wait blocks until rev is reached and returns nil. It returns early with ctx's cause or the error passed to Close.
// Revision 0 is reached by the first Set.
func (r *Revision) Wait(ctx context.Context, rev uint64) error {
	for {
		r.mu.Lock()
		if r.synced && r.rev >= rev {
			r.mu.Unlock()
			return nil
		}

		if r.err != nil {
			defer r.mu.Unlock()
			return r.err
		}

		if r.changed == nil {
			r.changed = make(chan struct{})
		}

		changed := r.changed
		r.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
