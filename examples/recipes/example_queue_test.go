package recipes_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"maps"
	"path"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	visibilityTimeout = 30 * time.Second
	jobTimeout        = time.Hour // so that a handler that hangs loses its claim
	maxJobAttempts    = 5
)

// jobKey sorts the jobs by the time at which they are due.
func jobKey(due time.Time, id string) string {
	return fmt.Sprintf("jobs/%020d/%s", due.UnixNano(), id)
}

func enqueue(ctx context.Context, store *raftstore.Store, payload []byte) error {
	_, err := store.Put(ctx, jobKey(time.Now(), rand.Text()), payload)
	return err
}

// A jobFunc gets the same id for each delivery of a job.
type jobFunc func(ctx context.Context, id string, payload []byte) error

// work handles jobs until ctx is canceled. Run any number of workers on each replica.
func work(ctx context.Context, store *raftstore.Store, handle jobFunc) {
	w := queueWorker{store: store, handle: handle, local: &claimsOfProcess}
	w.run(ctx)
}

type queueWorker struct {
	store    *raftstore.Store
	handle   jobFunc
	local    *localClaims
	warnedAt time.Time
}

// run passes over all due jobs before it returns to the first, so jobs that fail cannot hold up the others.
func (w *queueWorker) run(ctx context.Context) {
	for ctx.Err() == nil {
		due := raftstore.Range{From: "jobs/", To: jobKey(time.Now(), ""), KeysOnly: true}
		for job, err := range w.store.Range(ctx, due) {
			if err == nil {
				err = w.attempt(ctx, job.Key)
			}
			if err != nil {
				w.warn(ctx, err)
				break
			}
		}

		w.local.prune()
		time.Sleep(250 * time.Millisecond)
	}
}

// attempt runs a job, unless it is claimed or finished. It returns only the store's errors.
func (w *queueWorker) attempt(ctx context.Context, key string) error {
	id := path.Base(key)
	job, err := w.store.Get(ctx, key, raftstore.Local())
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}

	// The local check spares the cluster a write for each job that is claimed already.
	unclaimed := []raftstore.Cond{{Key: key, Number: job.Mod}, raftstore.Absent("claims/" + id)}
	if ok, err := w.store.Holds(ctx, unclaimed, raftstore.Local()); !ok {
		return err
	}
	if !w.local.take(key) {
		return nil
	}
	var retryAt time.Time
	defer func() { w.local.release(key, retryAt) }()

	// A full store rejects both the move and the claim. The job runs anyway, because only finished jobs free any space.
	if job.Version > maxJobAttempts {
		if err := w.giveUp(ctx, job, unclaimed); !errors.Is(err, raftstore.ErrQuota) {
			return err
		}
	}

	claim, err := w.store.Txn(ctx, raftstore.Txn{If: unclaimed, Then: []raftstore.Op{
		{Kind: raftstore.PutKey, Key: "claims/" + id, TTL: visibilityTimeout},
		{Kind: raftstore.PutKey, Key: key, Keep: true}, // the job's Version counts the attempts
	}})
	if !claim.Succeeded && !errors.Is(err, raftstore.ErrQuota) {
		return err
	}

	if err := w.handleAndExtend(ctx, id, job.Value); err != nil {
		w.warn(ctx, fmt.Errorf("job %s: %w", id, err))
		retryAt = time.Now().Add(visibilityTimeout)
		w.extend(ctx, id)
		return nil
	}

	return w.finish(ctx, key)
}

func (w *queueWorker) handleAndExtend(ctx context.Context, id string, payload []byte) error {
	var extender sync.WaitGroup
	defer extender.Wait()
	ctx, cancel := context.WithTimeout(ctx, jobTimeout)
	defer cancel()

	extender.Go(func() {
		for {
			select {
			case <-time.After(visibilityTimeout / 3):
				w.extend(ctx, id)
			case <-ctx.Done():
				return
			}
		}
	})
	return w.handle(ctx, id, payload)
}

// extend may fail, since a claim that expires only causes another delivery.
func (w *queueWorker) extend(ctx context.Context, id string) {
	if _, err := w.store.Put(ctx, "claims/"+id, nil, raftstore.TTL(visibilityTimeout)); err != nil {
		w.warn(ctx, fmt.Errorf("extending the claim of job %s: %w", id, err))
	}
}

// finish has its own deadline, so that a job that outlasts its context or its claim is recorded too.
func (w *queueWorker) finish(ctx context.Context, key string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), visibilityTimeout)
	defer cancel()

	_, err := w.store.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{
		{Kind: raftstore.DeleteKey, Key: key},
		{Kind: raftstore.DeleteKey, Key: "claims/" + path.Base(key)},
	}})
	return err
}

func (w *queueWorker) giveUp(ctx context.Context, job raftstore.KV, unclaimed []raftstore.Cond) error {
	failedKey := "failed/" + path.Base(job.Key)
	move, err := w.store.Txn(ctx, raftstore.Txn{If: unclaimed, Then: []raftstore.Op{
		{Kind: raftstore.DeleteKey, Key: job.Key},
		{Kind: raftstore.PutKey, Key: failedKey, Value: job.Value},
	}})
	if move.Succeeded {
		log.Printf("gave up on a job, and moved it to %s", failedKey)
	}
	return err
}

// warn logs once a minute, since an outage fails every job.
func (w *queueWorker) warn(ctx context.Context, err error) {
	if ctx.Err() == nil && time.Since(w.warnedAt) >= time.Minute {
		w.warnedAt = time.Now()
		log.Printf("working on the queue: %v", err)
	}
}

// localClaims keeps the workers of one process apart, even while the store accepts no claim.
type localClaims struct {
	mu    sync.Mutex
	until map[string]time.Time
}

var claimsOfProcess = localClaims{until: map[string]time.Time{}}

func (c *localClaims) take(key string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	isFree := !time.Now().Before(c.until[key])
	if isFree {
		c.until[key] = time.Now().Add(jobTimeout)
	}
	return isFree
}

func (c *localClaims) release(key string, at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.until[key] = at
}

func (c *localClaims) prune() {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.until, func(_ string, until time.Time) bool { return time.Now().After(until) })
}

// Each job is delivered at least once: it stays in the queue until a worker finishes it, or gives up on it.
func Example_workQueue() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	store, stop := openStore(raftstore.Config{})
	defer stop()

	check(enqueue(ctx, store, []byte("send the invoice")))

	work(ctx, store, func(_ context.Context, _ string, payload []byte) error {
		fmt.Printf("%s\n", payload)
		cancel()
		return nil
	})
	// Output: send the invoice
}
