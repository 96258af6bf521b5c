package dispatcher

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/workerapi"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// pacer is a token bucket whose callers wait in turn. It is safe for concurrent use.
type pacer struct {
	interval time.Duration // for one token
	burst    time.Duration // for those that can be saved up
	patience time.Duration // who would wait longer is refused

	mu     sync.Mutex
	paidAt time.Time // when the tokens that were taken so far will have come
}

var errTooMany = fmt.Errorf("%w: it is asked too often", workerapi.ErrUnavailable)

func (p *pacer) takeTokens(ctx context.Context, n int) error {
	p.mu.Lock()
	now := time.Now()
	wait := max(p.paidAt.Sub(now), -p.burst)
	if wait <= p.patience {
		p.paidAt = now.Add(wait + time.Duration(n)*p.interval)
	}
	if p.mu.Unlock(); wait > p.patience || wait > 0 && !retry.Sleep(ctx, wait) {
		return errTooMany
	}
	return nil
}

// What a worker may make its server do, in tokens. One is a write of up to 4 KiB.
const (
	tokensPerSecond = 500
	bytesPerToken   = 4 << 10
	costOfNodeRow   = 100 // all nodes may have to hear of it
	costOfShare     = 250
)

func newBudget(t timing.Timings) *pacer {
	return &pacer{interval: time.Second / tokensPerSecond, burst: 10 * time.Second, patience: t.Lease / 2}
}
