package duty

import (
	"context"
	"errors"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// resignTime is how long a node that is closed tries to give up its term. Without a majority that cannot succeed.
const resignTime = 200 * time.Millisecond

// Lead wins an election and calls f for one term, with a context that ends with that. Unlike raftstore.Store.Lead, it
// does not hold up the closing of a node that has no majority.
func Lead(
	ctx context.Context,
	store *raftstore.Store,
	election string,
	ttl time.Duration,
	f func(context.Context, *raftstore.Held) error,
) error {
	held, err := store.Campaign(ctx, election, nil, raftstore.HoldTTL(ttl))
	if err != nil {
		return err
	}

	term, cancel := context.WithCancelCause(ctx)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		select {
		case <-held.Done():
			cancel(held.Err())
		case <-term.Done():
		}
	}()

	cancel(retry.CatchPanic(func() error { return f(term, held) }))
	<-watched

	resigning, stop := context.WithTimeout(context.WithoutCancel(ctx), ttl)
	defer stop()

	defer context.AfterFunc(ctx, func() {
		if !errors.Is(context.Cause(ctx), errEnded) && retry.Sleep(resigning, resignTime) {
			stop()
		}
	})()

	if held.Err() == nil {
		_ = held.Release(resigning) // else its lease runs out
	}

	return context.Cause(term)
}
