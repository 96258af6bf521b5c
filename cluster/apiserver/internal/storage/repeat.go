package storage

import (
	"cmp"
	"context"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Repeat is the loop of a controller. It runs pass, and again whenever one of the views that this has returned has
// changed. The pauses grow with the time that a pass takes, so a large and busy cluster gives it at most a fifth of a
// core. It returns the first error.
func (s *Store) Repeat(ctx context.Context, pass func(context.Context) ([]*kube.View, error)) error {
	const shortestPause = 25 * time.Millisecond
	for {
		began, passed := time.Now(), s.kv.Revision()
		views, err := pass(ctx)
		pause := min(max(4*time.Since(began), shortestPause), 30*time.Second)
		for seen, last := passed, passed; err == nil && last <= passed; pause = shortestPause {
			retry.Sleep(ctx, pause)
			if err = cmp.Or(ctx.Err(), s.followed.Wait(ctx, seen+1)); err == nil {
				seen = s.kv.Revision()
				last, err = s.LastChange(ctx, views...)
			}
		}

		if err != nil {
			return err
		}
	}
}
