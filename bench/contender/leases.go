package contender

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// Leaser is a Cluster with leases.
type Leaser interface {
	Cluster
	Grant(ctx context.Context, ttl time.Duration) (id int64, err error)
	KeepAlive(ctx context.Context, id int64) error // once
}

// KeepAlives measures the rate at which many clients renew 10,000 leases one at a time, in turns; its arguments are
// those of Puts.
func KeepAlives(start func(ctx context.Context, dir string) (Leaser, error)) Work {
	return func(ctx context.Context, args []string) (Figures, error) {
		ids := make([]int64, 10_000)
		return onCluster(func(ctx context.Context, dir string) (Cluster, error) { return start(ctx, dir) },
			func(ctx context.Context, c Cluster) error { return grantLeases(ctx, c.(Leaser), ids) },
			func(ctx context.Context, c Cluster, client, i int) error {
				return c.(Leaser).KeepAlive(ctx, ids[(client*7919+i*1049)%len(ids)])
			})(ctx, args)
	}
}

// grantLeases concurrently grants leases that outlive the workload.
func grantLeases(ctx context.Context, c Leaser, ids []int64) error {
	const clients = 100
	errs := make([]error, clients)
	var wg sync.WaitGroup
	for n := range clients {
		wg.Go(func() {
			for i := n; i < len(ids) && errs[n] == nil; i += clients {
				ids[i], errs[n] = c.Grant(ctx, 10*time.Minute)
				if errs[n] == nil && ids[i] == 0 {
					errs[n] = fmt.Errorf("lease %d has no ID", i)
				}
			}
		})
	}

	wg.Wait()
	return errors.Join(errs...)
}
