package admitter

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// A queue begins with a small round, as Kubernetes' controllers do, so that pods which a quota will refuse cost few
// calls of webhooks. After a refusal a round has the first row, whose reason the set shows, and one other row in turn.
const (
	firstRound   = 8
	largestRound = 64
	retryRound   = 2
)

const (
	firstBackoff   = 50 * time.Millisecond
	longestBackoff = time.Minute
	// certainPause is the part of a backoff that nothing cuts short.
	certainPause = time.Second
)

// waiting is a row that was seen to await admission.
type waiting struct {
	key      string
	number   int // among the pods of its set
	revision raftstore.Revision
}

// queue has the waiting pods of one template, or one job.
type queue struct {
	*admitter
	namespace *namespace
	name      string
	wake      chan struct{}
	rows      map[string]waiting // by store key, under the admitter's mu

	size    int // of the next round
	retries int // counts the rounds after refusals
}

// work admits the queue's rows until there are none, or ctx ends.
func (q *queue) work(ctx context.Context) {
	backoff := retry.Backoff{First: firstBackoff, Max: longestBackoff}
	q.size = firstRound
	alike, alikeRows := new(kube.Alike), 0

	for {
		rows := q.chooseRows()
		if len(rows) == 0 {
			return
		}

		// Pods that all differ share nothing, and would only fill the memory.
		alikeRows += len(rows)
		if alikeRows > 4*largestRound {
			alike, alikeRows = new(kube.Alike), len(rows)
		}

		result, err := q.admitInTurn(ctx, rows, alike)
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			q.Logger.Warn("admitting what a set has planned has failed, and is repeated", "set", q.name, "error", err)
		}

		if result.admitted > 0 {
			backoff.Reset()
		}
		if err == nil && result.refused == 0 {
			q.size = min(4*q.size, largestRound)
			continue
		}

		q.size = retryRound
		q.retries++
		alike, alikeRows = new(kube.Alike), 0
		q.pause(ctx, backoff.Next())
	}
}

func (q *queue) pause(ctx context.Context, d time.Duration) {
	if !retry.Sleep(ctx, min(d, certainPause)) || d <= certainPause {
		return
	}

	rest := time.NewTimer(d - certainPause)
	defer rest.Stop()

	select {
	case <-rest.C:
	case <-q.wake:
	case <-ctx.Done():
	}
}

// chooseRows returns the rows of the next round. If there are none, it takes the queue out of its namespace.
func (q *queue) chooseRows() []waiting {
	q.mu.Lock()
	defer q.mu.Unlock()

	if len(q.rows) == 0 {
		delete(q.namespace.queues, q.name)
		if len(q.namespace.queues) == 0 {
			delete(q.namespaces, q.namespace.name)
		}
		return nil
	}

	select {
	case <-q.wake: // this round covers it
	default:
	}

	rows := slices.SortedFunc(maps.Values(q.rows), func(a, b waiting) int { return cmp.Compare(a.number, b.number) })
	if q.size == retryRound && len(rows) > q.size {
		rows[1] = rows[1+q.retries%(len(rows)-1)]
	}

	return rows[:min(len(rows), q.size)]
}

// dropRow is for a row that does not wait at a revision. A later row with the same key stays.
func (q *queue) dropRow(key string, at raftstore.Revision) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.rows[key].revision <= at {
		delete(q.rows, key)
	}
}

// admitInTurn waits for a slot, and runs one round.
func (q *queue) admitInTurn(ctx context.Context, rows []waiting, alike *kube.Alike) (result outcome, err error) {
	if !acquire(ctx, q.namespace.slots) {
		return outcome{}, ctx.Err()
	}
	defer func() { <-q.namespace.slots }()

	if !acquire(ctx, q.slots) {
		return outcome{}, ctx.Err()
	}

	freeSlot := sync.OnceFunc(func() { <-q.slots })
	defer freeSlot()

	slow := time.AfterFunc(slowRound, freeSlot)
	defer slow.Stop()

	err = retry.CatchPanic(func() (err error) {
		result, err = q.admitRows(ctx, rows, alike)
		return err
	})
	return result, err
}

// acquire reports whether it has taken a slot before ctx ended.
func acquire(ctx context.Context, slots chan struct{}) bool {
	select {
	case slots <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}
