package storage

import (
	"context"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Repeat is the loop of a controller. It runs pass, and runs it again whenever one of the views that pass has returned
// changes. The pauses grow with the time that a pass takes, so in a large and busy cluster a controller uses at most a
// fifth of a core. Repeat returns the first error.
func (s *Store) Repeat(ctx context.Context, pass func(context.Context) ([]*kube.View, error)) error {
	for {
		began := time.Now()
		passed := s.kv.Revision()
		views, err := pass(ctx)
		if err != nil {
			return err
		}

		pause := min(max(4*time.Since(began), shortestPause), longestPause)
		if err := s.awaitChange(ctx, views, passed, pause); err != nil {
			return err
		}
	}
}

const (
	shortestPause = 25 * time.Millisecond
	longestPause  = 30 * time.Second
)

// awaitChange pauses, and then waits until one of the views has changed after the revision passed.
func (s *Store) awaitChange(
	ctx context.Context, views []*kube.View, passed raftstore.Revision, pause time.Duration,
) error {
	seen := passed
	for {
		retry.Sleep(ctx, pause)
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := s.followed.Wait(ctx, seen+1); err != nil {
			return err
		}

		seen = s.kv.Revision()
		last, err := s.LastChange(ctx, views...)
		if err != nil || last > passed {
			return err
		}

		pause = shortestPause
	}
}
