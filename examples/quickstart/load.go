package main

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// loadStreams is how many connects of the steady client are under way at once, so that one that waits for a dead
// pod does not hide how the others fare.
const loadStreams = 4

// loadClient is a client that connects all the time.
type loadClient struct {
	cancel context.CancelFunc
	work   sync.WaitGroup

	mu           sync.Mutex
	done, failed int
	last         error
	inARow       int // connects that succeeded since the last one that failed
}

func (s *story) startLoad(timeout time.Duration) {
	ctx, cancel := context.WithCancel(context.Background())
	c := &loadClient{cancel: cancel}
	from, to := s.process("client"), s.vip
	stream := func() {
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()

		for {
			_, err := from.fetchName(ctx, to, timeout)
			if ctx.Err() != nil {
				return
			}

			c.recordResult(err)
			select {
			case <-tick.C:
			case <-ctx.Done():
				return
			}
		}
	}

	for range loadStreams {
		c.work.Go(stream)
	}

	s.load = c
}

func (c *loadClient) recordResult(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.done++
	c.inARow++
	if err != nil {
		c.failed++
		c.inARow, c.last = 0, err
	}
}

func (s *story) stopLoad() {
	if s.load != nil {
		s.load.cancel()
		s.load.work.Wait()
		s.load = nil
	}
}

// resetCounts returns the counts and sets them to zero.
func (c *loadClient) resetCounts() (done, failed int, last error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	done, failed, last = c.done, c.failed, c.last
	c.done, c.failed, c.last = 0, 0, nil
	return done, failed, last
}

// awaitSuccesses waits until n connects in a row succeeded.
func (c *loadClient) awaitSuccesses(ctx context.Context, n int) error {
	c.mu.Lock()
	c.inARow = 0
	c.mu.Unlock()

	return eventually(ctx, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.inARow < n {
			return fmt.Errorf("%d connects in a row succeeded; last error: %w", c.inARow, orNone(c.last))
		}
		return nil
	})
}

// checkNoConnectFailed waits for some more connects and checks that none has failed since the last call.
func (s *story) checkNoConnectFailed(ctx context.Context) error {
	if err := s.load.awaitSuccesses(ctx, 20); err != nil {
		return err
	}
	done, failed, last := s.load.resetCounts()
	if failed > 0 {
		return fmt.Errorf("of %d connects of the steady client %d failed: %w", done, failed, last)
	}
	s.printf("of %d connects meanwhile none failed", done)
	return nil
}
