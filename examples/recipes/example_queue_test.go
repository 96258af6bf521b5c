package recipes_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"path"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

const visibilityTimeout = 30 * time.Second

// jobKey sorts the jobs by the time at which they are due.
func jobKey(due time.Time, id string) string {
	return fmt.Sprintf("jobs/%020d/%s", due.UnixNano(), id)
}

func enqueue(ctx context.Context, store *raftstore.Store, payload []byte) error {
	_, err := store.Put(ctx, jobKey(time.Now(), rand.Text()), payload)
	return err
}

// claim hides the first due job from other workers, by moving it into the future. The key is "" if no job is due.
func claim(ctx context.Context, store *raftstore.Store) (key string, payload []byte, err error) {
	var dueKey string
	_, err = store.Update(ctx, func(tx *raftstore.Tx) error {
		key, payload = "", nil // this function runs again after a conflict
		now := time.Now()

		for job := range tx.Range(raftstore.Range{From: "jobs/", To: jobKey(now, ""), Limit: 1}) {
			key, payload = jobKey(now.Add(visibilityTimeout), path.Base(job.Key)), job.Value
			dueKey = job.Key
			tx.Delete(dueKey)
			tx.Put(key, payload)
		}
		return nil
	})

	// A full store accepts only deletions. The queue must still drain, even if several workers get the same job.
	if errors.Is(err, raftstore.ErrQuota) {
		return dueKey, payload, nil
	}
	return key, payload, err
}

// A jobFunc gets the same id for each delivery of a job.
type jobFunc func(ctx context.Context, id string, payload []byte) error

func workOnce(ctx context.Context, store *raftstore.Store, handle jobFunc) (finished bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, visibilityTimeout)
	defer cancel()

	key, payload, err := claim(ctx, store)
	if err != nil || key == "" {
		return false, err
	}
	if err := handle(ctx, path.Base(key), payload); err != nil {
		return false, err
	}

	_, err = store.Delete(ctx, key)
	return err == nil, err
}

// work handles jobs until ctx is canceled. Run any number of workers on each replica.
func work(ctx context.Context, store *raftstore.Store, handle jobFunc) {
	for ctx.Err() == nil {
		finished, err := workOnce(ctx, store, handle)
		if err != nil && ctx.Err() == nil {
			log.Printf("working on the queue: %v", err)
		}
		if !finished {
			time.Sleep(250 * time.Millisecond)
		}
	}
}

// Each job is delivered at least once: it returns to the queue unless its worker finishes it in time.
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
