package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	// watchAtLeast is longer than a node's lease, so it shows if traffic returns to a node before that lease expires.
	watchAtLeast = 25 * time.Second
	watchAtMost  = 2 * time.Minute
	// quietPeriod without a failure ends the watch. It is longer than a request takes to time out.
	quietPeriod = 8 * time.Second
)

// streams send requests at fixed rates, without waiting for the responses, and share one tally.
type streams struct {
	stopping chan struct{}
	running  sync.WaitGroup

	mu    sync.Mutex
	tally tally
}

// tally describes the requests that have ended.
type tally struct {
	requestCount
	longest     time.Duration
	lastFailure time.Time // when the last request that failed was sent
	lastError   error
}

func newStreams() *streams { return &streams{stopping: make(chan struct{})} }

// add starts one more stream.
func (s *streams) add(interval time.Duration, request func() error) {
	s.running.Go(func() {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()

		for {
			select {
			case <-ticker.C:
				s.running.Go(func() { s.send(request) })
			case <-s.stopping:
				return
			}
		}
	})
}

func (s *streams) send(request func() error) {
	began := time.Now()
	err := request()
	took := time.Since(began)

	s.mu.Lock()
	defer s.mu.Unlock()

	s.tally.sent++
	s.tally.longest = max(s.tally.longest, took)
	if err == nil {
		return
	}

	s.tally.failed++
	if began.After(s.tally.lastFailure) {
		s.tally.lastFailure, s.tally.lastError = began, err
	}
}

func (s *streams) read() tally {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tally
}

// stop waits for the requests in flight. Call it once.
func (s *streams) stop() tally {
	close(s.stopping)
	s.running.Wait()
	return s.read()
}

// awaitRecovery watches the streams after an outage, until requests have stopped failing.
func (s *streams) awaitRecovery(ctx context.Context, outageAt time.Time) error {
	for retry.Sleep(ctx, 100*time.Millisecond) {
		t, watched := s.read(), time.Since(outageAt)
		if watched >= watchAtLeast && time.Since(t.lastFailure) >= quietPeriod {
			return nil
		}
		if watched >= watchAtMost {
			return fmt.Errorf("requests still fail after %v: %w", watchAtMost, t.lastError)
		}
	}

	return errors.Join(errors.New("watching the requests"), ctx.Err())
}

// failingFor returns how long after an outage requests were still sent in vain.
func (t tally) failingFor(outageAt time.Time) time.Duration {
	return max(t.lastFailure.Sub(outageAt), 0)
}
