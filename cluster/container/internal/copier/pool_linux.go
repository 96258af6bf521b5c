package copier

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	// linger is about how long an idle copier stays with its pod. A move between cgroups can take 20 ms.
	linger = 2 * time.Second
	// spareLife is how long a copier stays without work, unless it is the only spare one.
	spareLife = 30 * time.Second
	// undoTime is how long the end of a pod or of the node waits for cancelled writes to be taken back.
	undoTime = 5 * time.Second

	// A copier joins a pod only if the pod has this much left.
	copierMemory, callMemory = 12 << 20, 256 << 10
	copierPIDs               = 32
)

// loan says whom a copier serves. It is zero for a spare one.
type loan struct {
	pod string
	// group is the copier's cgroup within the pod's. It is empty for a pod without room, where the copier could get a
	// process killed, or get no thread. Such a copier joins the pod only to write files in memory.
	group cgroup.Path
}

// Pool has the copiers of a node. All calls of a pod share a copier, and no other pod's do. A Pool starts a further
// copier only while all are busy, and one at a time. It is safe for concurrent use.
type Pool struct {
	home     cgroup.Path
	life     context.Context
	end      context.CancelFunc
	tasks    sync.WaitGroup
	released chan struct{}

	mu       sync.Mutex
	copiers  []*process
	starting *attempt
	changed  chan struct{} // closed and replaced at each change
}

// attempt is the start of a copier. The pool's mu guards it.
type attempt struct{ err error }

// OpenPool returns an empty Pool. home is the cgroup of the copiers that are in no pod's, and may be empty.
func OpenPool(home cgroup.Path) *Pool {
	p := &Pool{home: home, released: make(chan struct{}, 1), changed: make(chan struct{})}
	p.life, p.end = context.WithCancel(context.Background())
	p.tasks.Go(p.keepTidy)
	return p
}

// Close ends all copiers. Their calls must have been cancelled.
func (p *Pool) Close() {
	p.mu.Lock()
	p.end()
	p.noteChange()
	p.mu.Unlock()
	p.tasks.Wait()

	ctx, cancel := context.WithTimeout(context.Background(), undoTime)
	defer cancel()

	p.mu.Lock()
	for slices.ContainsFunc(p.copiers, (*process).isBusy) && ctx.Err() == nil {
		p.awaitChange(ctx)
	}
	all := slices.Clone(p.copiers)
	p.mu.Unlock()

	for _, c := range all {
		c.kill()
		select {
		case <-c.reaped:
		case <-ctx.Done():
		}
	}

	p.home.RemoveIfEmpty()
}

// Recall takes the copiers out of a pod's cgroup, before that is destroyed. The pod's calls must have been cancelled.
func (p *Pool) Recall(ctx context.Context, pod string) {
	ctx, cancel := context.WithTimeout(ctx, undoTime)
	defer cancel()

	p.mu.Lock()
	defer p.mu.Unlock()

	for {
		c := p.find(func(c *process) bool { return c.loan.pod == pod || c.leaves == pod })
		switch {
		case c == nil:
			return
		case !c.isBusy():
			p.bringHome(c)
		case ctx.Err() != nil:
			c.kill()
		default:
			p.awaitChange(ctx)
		}
	}
}

// acquire returns the copier for a call, which must release it.
func (p *Pool) acquire(ctx context.Context, q Request) (*process, error) {
	want := p.chooseLoan(q)

	p.mu.Lock()
	defer p.mu.Unlock()

	for awaited := new(attempt); ctx.Err() == nil; p.awaitChange(ctx) {
		own, idle := p.findLent(want), p.findIdle()
		switch {
		case p.life.Err() != nil:
			return nil, schema.ErrNotRunning
		case own != nil && own.isMoving:
		case own != nil:
			own.calls++
			return own, nil
		case idle != nil:
			if err := p.lend(idle, want, q.OOMScore); err != nil {
				return nil, err
			}
			idle.calls++
			return idle, nil
		case awaited.err != nil: // its errno says nothing of the user's file
			return nil, fmt.Errorf("starting the process that copies: %s", awaited.err.Error())
		case p.findLent(loan{}) == nil: // otherwise one is on its way home
			awaited = p.startAnother()
		}
	}

	return nil, context.Cause(ctx)
}

func (p *Pool) chooseLoan(q Request) loan {
	inside, memory := loan{q.Pod, q.Cgroup}, int64(copierMemory)

	p.mu.Lock()
	if c := p.findLent(inside); c != nil {
		memory += int64(c.calls) * callMemory
	}
	p.mu.Unlock()

	if q.Cgroup.HasRoom(memory, copierPIDs) {
		return inside
	}
	return loan{pod: q.Pod}
}

func (p *Pool) release(c *process) {
	p.mu.Lock()
	defer p.mu.Unlock()

	c.calls--
	c.lastUsed = time.Now()
	if c.calls == 0 && c.loan.group == "" && !c.isKilled.Load() {
		p.bringHome(c)
	}

	p.noteChange()
	chans.Signal(p.released)
}

func (p *Pool) keepTidy() {
	for {
		select {
		case <-p.released:
		case <-p.life.Done():
			return
		}

		for retry.Sleep(p.life, linger/2) && p.tidy() {
		}
	}
}

// tidy brings idle copiers home, and ends those that are not needed. It reports whether there will be more to do.
func (p *Pool) tidy() bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	hasMore, hasSpare := false, false
	for _, c := range slices.Clone(p.copiers) {
		isSpare, idleFor := c.loan == loan{}, time.Since(c.lastUsed)
		switch {
		case c.isBusy() || c.isKilled.Load():
			continue
		case isSpare && !hasSpare:
			hasSpare = true
			continue
		case isSpare && idleFor >= spareLife:
			c.kill()
		case !isSpare && idleFor >= linger:
			p.bringHome(c)
		}

		hasMore = true
	}

	return hasMore
}

// The remaining methods need mu.

func (c *process) isBusy() bool { return c.calls > 0 || c.isMoving }

func (p *Pool) find(fits func(*process) bool) *process {
	for _, c := range p.copiers {
		if !c.isKilled.Load() && fits(c) {
			return c
		}
	}
	return nil
}

func (p *Pool) findLent(to loan) *process {
	return p.find(func(c *process) bool { return c.loan == to })
}

// findIdle prefers a spare copier to one whose pod may want it again.
func (p *Pool) findIdle() *process {
	if spare := p.findLent(loan{}); spare != nil && !spare.isBusy() {
		return spare
	}
	return p.find(func(c *process) bool { return !c.isBusy() })
}

// lend lets go of mu while it moves an idle copier.
func (p *Pool) lend(c *process, to loan, oomScore int) error {
	group := to.group
	if group == "" {
		group, oomScore = p.home, killedFirst
	}

	c.leaves, c.loan, c.isMoving = c.loan.pod, to, true
	p.mu.Unlock()
	err := c.moveTo(group, oomScore)
	p.mu.Lock()

	c.leaves, c.isMoving = "", false
	p.noteChange()
	return err
}

func (p *Pool) bringHome(c *process) {
	_ = p.lend(c, loan{}, killedFirst) // then the copier is killed
}

// startAnother returns the start that is under way.
func (p *Pool) startAnother() *attempt {
	if p.starting != nil {
		return p.starting
	}

	p.copiers = slices.DeleteFunc(p.copiers, func(c *process) bool { return chans.IsClosed(c.reaped) })
	p.starting = new(attempt)
	p.tasks.Go(func() {
		_ = p.home.Limit(cgroup.Limits{Weight: 1000}) // as a pod with one core; the move reports what matters
		c, err := startProcess(p.home)

		p.mu.Lock()
		defer p.mu.Unlock()

		if err == nil {
			c.lastUsed = time.Now()
			p.copiers = append(p.copiers, c)
		}

		p.starting.err = err
		p.starting = nil
		p.noteChange()
		chans.Signal(p.released)
	})

	return p.starting
}

func (p *Pool) noteChange() {
	close(p.changed)
	p.changed = make(chan struct{})
}

// awaitChange lets go of mu while it waits.
func (p *Pool) awaitChange(ctx context.Context) {
	changed := p.changed
	p.mu.Unlock()
	defer p.mu.Lock()

	select {
	case <-changed:
	case <-ctx.Done():
	}
}
