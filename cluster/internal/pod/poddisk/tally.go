package poddisk

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

const (
	// reportAge is the age from which a count is renewed for Usage. A count that took long is kept for idleFactor times
	// as long, so that a large tree costs a hundredth of a core.
	reportAge  = time.Minute
	idleFactor = 100
	// reportPatience is how long Usage waits for first counts.
	reportPatience = time.Second
	// turnLength is how long a count keeps others waiting.
	turnLength = 50 * time.Millisecond
)

// tally is the last count of something, and the one that is under way. There is at most one.
type tally struct {
	mu        sync.Mutex
	last      *Count // nil before the first has ended
	ended     time.Time
	expired   time.Time     // a count that began before it lacks a layer
	cost      time.Duration // of the last
	current   *counting
	isStopped bool
}

// countFunc returns nil if there is nothing to count at present.
type countFunc func(context.Context, *Counter) *Count

type counting struct {
	counter *Counter
	cancel  context.CancelFunc
	done    chan struct{}
}

// renew begins a count, unless one is under way, or the last is younger than minAge or than factor times its cost. It
// returns the count that is under way, or nil.
func (a *Account) renew(t *tally, minAge, factor time.Duration, count countFunc) *counting {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.current != nil || t.isFresh(minAge, factor) || t.isStopped {
		return t.current
	}

	ctx, cancel := context.WithCancel(a.all.life)
	current := &counting{counter: NewCounter(), cancel: cancel, done: make(chan struct{})}
	isBegun := a.all.begin(func() {
		defer close(current.done)
		defer cancel()
		defer a.all.takeTurn(ctx)()

		began := time.Now()
		result := count(ctx, current.counter)

		t.mu.Lock()
		defer t.mu.Unlock()

		t.current = nil
		if result != nil && ctx.Err() == nil {
			result.Pod, result.Placement, result.Time = a.key, a.placement, began
			t.last, t.ended, t.cost = result, time.Now(), time.Since(began)
		}
	})

	if !isBegun {
		cancel()
		return nil
	}

	t.current = current
	return current
}

// isFresh is called with the lock.
func (t *tally) isFresh(minAge, factor time.Duration) bool {
	if t.last != nil && t.last.Time.Before(t.expired) {
		minAge = 0
	}
	return t.last != nil && time.Since(t.ended) < max(minAge, factor*t.cost)
}

func (all *Accounts) begin(count func()) bool {
	all.mu.Lock()
	defer all.mu.Unlock()

	if all.life.Err() != nil {
		return false
	}

	all.counting.Go(count)
	return true
}

// takeTurn keeps the counts of many pods from taking a thread each. A turn ends early, so that no pod can keep the
// others from being counted.
func (all *Accounts) takeTurn(ctx context.Context) (end func()) {
	select {
	case all.turns <- struct{}{}:
	case <-ctx.Done():
		return func() {}
	}

	release := sync.OnceFunc(func() { <-all.turns })
	timer := time.AfterFunc(turnLength, release)
	return func() {
		timer.Stop()
		release()
	}
}

func (t *tally) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.isStopped = true
	if t.current != nil {
		t.current.cancel()
	}
}

// expire makes the next caller count again, unless the last count took long.
func (t *tally) expire() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expired = time.Now()
}

func (t *tally) lastCount() *Count {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.last
}

// await reports whether the count has ended. The count may be nil.
func (c *counting) await(ctx context.Context) bool {
	if c == nil {
		return true
	}

	select {
	case <-c.done:
	case <-ctx.Done():
	}

	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// Recount counts the pod's files as they are now, and returns a function that waits for the result. If its ctx ends
// first, the result is partial, and the count goes on for the next caller.
func (a *Account) Recount() func(context.Context) *Count { return a.recountWith(a.countFiles) }

func (a *Account) recountWith(count countFunc) func(context.Context) *Count {
	current := a.renew(&a.files, 0, 1, count)
	return func(ctx context.Context) *Count {
		if !current.await(ctx) {
			return &Count{ByDevice: current.counter.ByDevice(), IsPartial: true}
		}
		if last := a.files.lastCount(); last != nil {
			return last
		}
		return &Count{}
	}
}

// Usage is behind cluster.Node.DiskUsage.
func (all *Accounts) Usage(ctx context.Context) (usages []workload.DiskUsage) {
	ctx, cancel := context.WithTimeout(ctx, reportPatience)
	defer cancel()

	accounts := all.list()
	var firsts []*counting
	renew := func(a *Account, t *tally, count countFunc) {
		isFirst := t.lastCount() == nil
		if current := a.renew(t, reportAge, idleFactor, count); isFirst {
			firsts = append(firsts, current)
		}
	}

	for _, a := range accounts {
		renew(a, &a.files, a.countFiles)
		if a.hasClaims {
			renew(a, &a.claims, a.countClaims)
		}
	}

	for _, first := range firsts {
		first.await(ctx)
	}

	for _, a := range accounts {
		files := a.files.lastCount()
		if files == nil {
			continue
		}

		usage := files.DiskUsage
		usage.Containers, usage.Volumes = slices.Clone(usage.Containers), slices.Clone(usage.Volumes)
		if claims := a.claims.lastCount(); claims != nil {
			usage.Volumes = append(usage.Volumes, claims.Volumes...)
		}

		usages = append(usages, usage)
	}

	slices.SortFunc(usages, func(a, b workload.DiskUsage) int { return strings.Compare(a.Pod, b.Pod) })
	return usages
}
