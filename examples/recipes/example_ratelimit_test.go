package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// allow counts a request, and reports whether the user is within the limit.
func allow(ctx context.Context, store *raftstore.Store, user string, limit int64, window time.Duration) (bool, error) {
	// Only the add that creates the counter sets its TTL.
	count, err := store.Add(ctx, "rates/"+user, 1, raftstore.TTL(window))
	if errors.Is(err, raftstore.ErrQuota) {
		return allowUncounted(ctx, store, user, limit)
	}
	if err != nil {
		return false, err
	}
	return count <= limit, nil
}

// allowUncounted keeps a full store from locking everybody out. It denies only those who have reached the limit.
func allowUncounted(ctx context.Context, store *raftstore.Store, user string, limit int64) (bool, error) {
	counter, err := store.Get(ctx, "rates/"+user)
	if errors.Is(err, raftstore.ErrNotFound) {
		return limit > 0, nil
	}
	if err != nil {
		return false, err
	}

	count, err := counter.Int()
	return err == nil && count < limit, err
}

// All replicas together allow at most limit requests in a window, which begins with its first request.
func Example_rateLimiter() {
	ctx := context.Background()
	store, stop := openStore(raftstore.Config{})
	defer stop()

	for range 3 {
		fmt.Println(must(allow(ctx, store, "ada", 2, time.Hour)))
	}
	// Output:
	// true
	// true
	// false
}
