package contender

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Seer is a Cluster whose puts can be seen at another node.
type Seer interface {
	Cluster
	// See sends the key of each put, in order, when it reaches a node other than the one that Put calls. No put made
	// after See returns is missed. The channel is closed when ctx ends.
	See(ctx context.Context) (<-chan string, error)
}

// Seen measures the milliseconds from the return of a put until another node of an idle cluster has it, and reports the
// quantile share. Its arguments are those of Puts; CLIENTS must be 1.
func Seen(share float64, start func(ctx context.Context, dir string) (Seer, error)) Work {
	return func(ctx context.Context, args []string) (Figures, error) {
		ctx, stop := context.WithCancel(ctx)
		defer stop()

		var seen <-chan string
		var c Seer
		n := 0
		return inTurns(args, func(dir string) (_ func() error, err error) {
			c, err = start(ctx, dir)
			if err != nil {
				return nil, err
			}
			seen, err = c.See(ctx)
			return func() error { stop(); return c.Close() }, err
		}, func(clients int, d time.Duration) (float64, error) {
			if clients != 1 {
				return 0, errors.New("only for one client")
			}

			tick := time.NewTicker(seenEvery)
			defer tick.Stop()

			var took []time.Duration
			for began := time.Now(); time.Since(began) < d; n++ {
				key := fmt.Sprint("seen/", n)
				if err := c.Put(ctx, key, value); err != nil {
					return 0, err
				}

				acked := time.Now()
				select {
				case k := <-seen:
					if k != key {
						return 0, fmt.Errorf("saw %q instead of %q", k, key)
					}
				case <-ctx.Done():
					return 0, ctx.Err()
				}

				took = append(took, time.Since(acked))
				<-tick.C
			}

			slices.Sort(took)
			return took[int(share*float64(len(took)-1))].Seconds() * 1000, nil
		})
	}
}

// seenEvery is the time between two puts of Seen.
const seenEvery = 5 * time.Millisecond
