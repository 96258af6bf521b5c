package gateway

import (
	"errors"
	"time"
)

// A backend may keep a long request alive with interim responses (RFC 9110 section 15.2), so their rate is bounded, not
// their number.
const (
	interimBurst    = 64
	interimInterval = 10 * time.Millisecond
)

var errTooManyInterims = errBadResponse.withCause(errors.New("too many interim responses"))

// interimRate is a token bucket for one try. The zero value is full.
type interimRate struct{ fullAt time.Time }

func (r *interimRate) allowsAnother() bool {
	now := time.Now()
	if r.fullAt.Before(now) {
		r.fullAt = now
	}
	r.fullAt = r.fullAt.Add(interimInterval)
	return r.fullAt.Sub(now) <= interimBurst*interimInterval
}
