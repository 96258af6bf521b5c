// Package supervise keeps one goroutine for each object of a controller, so that an object whose peer is slow holds up
// no other.
package supervise

import (
	"context"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// Task is repeated after an error or a panic. A Task that has returned nil is done.
type Task func(context.Context) error

const maxBackoff = 15 * time.Second

// Group is not safe for concurrent use.
type Group struct {
	// Failed gets the errors of the tasks, concurrently. Required.
	Failed func(key string, err error)

	running map[string]*run
}

type run struct {
	cancel context.CancelFunc
	done   chan struct{}
}

// Keep ends the tasks whose keys are no longer wanted, waits for them, and then starts the tasks with new keys. A task
// also ends with ctx.
func (g *Group) Keep(ctx context.Context, wanted map[string]Task) {
	for key, r := range g.running {
		if wanted[key] == nil {
			r.cancel()
		}
	}

	running := make(map[string]*run, len(wanted))
	for key, r := range g.running {
		if wanted[key] == nil {
			<-r.done
		} else {
			running[key] = r
		}
	}

	for key, task := range wanted {
		if running[key] == nil {
			running[key] = g.start(ctx, key, task)
		}
	}

	g.running = running
}

func (g *Group) start(ctx context.Context, key string, task Task) *run {
	ctx, cancel := context.WithCancel(ctx)
	r := &run{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(r.done)

		pause := retry.Backoff{First: 100 * time.Millisecond, Max: maxBackoff}
		for {
			err := retry.CatchPanic(func() error { return task(ctx) })
			if err == nil || ctx.Err() != nil {
				return
			}

			g.Failed(key, err)
			if !retry.Sleep(ctx, pause.Next()) {
				return
			}
		}
	}()

	return r
}

// Stop ends all tasks, and waits for them.
func (g *Group) Stop() { g.Keep(context.Background(), nil) }
