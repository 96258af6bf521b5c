package lock

import (
	"context"
	"errors"
)

// Lifetime records that a lock or lease has ended, and why. It is a context that ends then. It is safe for concurrent
// use.
type Lifetime struct {
	context.Context
	cancel context.CancelCauseFunc
}

var errEndedWell = errors.New("ended on purpose")

// NewLifetime returns a Lifetime that has not ended.
func NewLifetime() *Lifetime {
	ctx, cancel := context.WithCancelCause(context.Background())
	return &Lifetime{ctx, cancel}
}

// End ends the lifetime for a reason, which may be nil. Only the first call has an effect.
func (l *Lifetime) End(reason error) {
	if reason == nil {
		reason = errEndedWell
	}
	l.cancel(reason)
}

// Reason returns what was given to End, or nil before End.
func (l *Lifetime) Reason() error {
	if reason := context.Cause(l); !errors.Is(reason, errEndedWell) {
		return reason
	}
	return nil
}
