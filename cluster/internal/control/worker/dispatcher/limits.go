package dispatcher

import (
	"context"
	"fmt"
	"hash/maphash"
	"maps"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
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
	p.mu.Unlock()

	if wait > p.patience || wait > 0 && !retry.Sleep(ctx, wait) {
		return errTooMany
	}

	return nil
}

// turnstile lets connections through in batches, with a round of the store's between them. A fixed rate is too much for
// a server that is short of CPU: the handshakes would hold up its election, for lack of which yet more workers would
// connect anew. It is safe for concurrent use.
type turnstile struct {
	awaitRound func(context.Context)

	turn   chan struct{} // with room for one
	passed int
}

const handshakesPerRound = 32

func (t *turnstile) awaitTurn(ctx context.Context) error {
	select {
	case t.turn <- struct{}{}:
		defer func() { <-t.turn }()
	case <-ctx.Done():
		return errTooMany
	}

	t.passed++
	if t.passed%handshakesPerRound == 0 {
		t.awaitRound(ctx)
	}

	return nil
}

// What a worker may make its server do, in tokens. One is a write of up to 4 KiB.
const (
	tokensPerSecond = 500
	bytesPerToken   = 4 << 10
	readsPerToken   = 16
	costOfRound     = 100 // of all workers
	costOfShare     = 250
)

// account has a worker's limits. A new connection brings no new one.
type account struct {
	budget    *pacer
	upkeep    *pacer // renewals and confirmations, which its other calls must not hold up
	rowWrites *pacer // of which all nodes may have to hear

	recentPods *recentPods

	resourcesMu sync.Mutex
	resources   map[string]bool // that it has ever offered: the scheduler keeps each name, for all nodes
}

func newAccount(t timing.Timings) *account {
	return &account{
		budget: &pacer{interval: time.Second / tokensPerSecond, burst: 10 * time.Second, patience: t.Lease / 2},
		upkeep: &pacer{interval: time.Second / tokensPerSecond, burst: 10 * time.Second, patience: t.Lease / 2},
		rowWrites: &pacer{
			interval: min(t.Lease/3, 3*time.Second),
			burst:    min(10*t.Lease, 90*time.Second),
			patience: t.Lease / 2,
		},
		recentPods: &recentPods{seed: maphash.MakeSeed()},
		resources:  map[string]bool{},
	}
}

const maxResources = 64

// noteResources reports whether the worker is within its limit.
func (a *account) noteResources(offered map[string]int64) bool {
	a.resourcesMu.Lock()
	defer a.resourcesMu.Unlock()

	all := maps.Clone(a.resources)
	for name := range offered {
		all[name] = true
	}

	if len(all) <= maxResources {
		a.resources = all
	}

	return len(all) <= maxResources
}
