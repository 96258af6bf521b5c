package api

import (
	"fmt"
	"sync"

	"golang.org/x/time/rate"
)

// burstSeconds says how many seconds' worth of its rate a key may use at once.
const burstSeconds = 10

// limiter counts the requests of each key on this server. Only a valid key gets an entry.
type limiter struct {
	mu    sync.Mutex
	rates map[string]*rate.Limiter
	open  map[string]int
}

// admit counts a request against the key's limits. Call done when the request has ended.
func (a *account) admit() (done func(), err error) {
	if err := a.limiter.enter(a.key.Name, a.key.Quota.withDefaults()); err != nil {
		return nil, err
	}
	return func() { a.limiter.leave(a.key.Name) }, nil
}

func (l *limiter) enter(key string, quota Quota) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if limit := rate.Limit(quota.Rate); l.rates[key] == nil || l.rates[key].Limit() != limit {
		l.rates[key] = rate.NewLimiter(limit, quota.Rate*burstSeconds)
	}

	if l.open[key] >= quota.Requests {
		return fmt.Errorf("%w: the key may have %d open at once", errRate, quota.Requests)
	}
	if !l.rates[key].Allow() {
		return fmt.Errorf("%w: the key may send %d a second", errRate, quota.Rate)
	}

	l.open[key]++
	return nil
}

func (l *limiter) leave(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.open[key]--
}

func newLimiter() *limiter {
	return &limiter{rates: map[string]*rate.Limiter{}, open: map[string]int{}}
}
