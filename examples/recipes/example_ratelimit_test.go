package recipes_test

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// allow counts a request, and reports whether the user is within the limit.
func allow(ctx context.Context, store *raftstore.Store, user string, limit int64, window time.Duration) (bool, error) {
	// Only the add that creates the counter sets its TTL.
	count, err := store.Add(ctx, "rates/"+user, 1, raftstore.TTL(window))
	if err != nil {
		return false, err
	}
	return count <= limit, nil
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
