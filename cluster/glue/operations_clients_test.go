package glue_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/clusterparts/clusterparts/raftstore"
)

// clients read and write one register on all replicas, and compete in one election.
type clients struct {
	t        *testing.T
	leaders  atomic.Int32
	busy     atomic.Int32
	isPaused atomic.Bool
	clock    atomic.Int64 // orders the calls and returns

	mu      sync.Mutex
	history []porcupine.Operation // a write has an Input, and a read has an Output
	acked   int64                 // writes
}

const neverReturned = math.MaxInt64

func (c *clients) run(ctx context.Context, m machine) {
	var election sync.WaitGroup
	defer election.Wait()
	election.Go(func() { m.store.Lead(ctx, "leader", nil, c.leadAlone) })

	calls := []func(context.Context, *raftstore.Store) error{c.read, c.write}
	for i := 0; ctx.Err() == nil && m.store.Err() == nil; i++ {
		c.busy.Add(1)
		if !c.isPaused.Load() {
			calls[i%2](ctx, m.store)
		}
		c.busy.Add(-1)

		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

func (c *clients) pause() (resume func()) {
	c.isPaused.Store(true)
	for began := time.Now(); c.busy.Load() > 0 && time.Since(began) < time.Minute; {
		time.Sleep(50 * time.Millisecond)
	}
	return func() { c.isPaused.Store(false) }
}

func (c *clients) leadAlone(ctx context.Context, _ *raftstore.Held) error {
	if c.leaders.Add(1) > 1 {
		c.t.Error("two functions of Lead overlap")
	}
	defer c.leaders.Add(-1)

	<-ctx.Done()
	if !errors.Is(context.Cause(ctx), raftstore.ErrLost) { // a lost lock waits for nobody
		time.Sleep(50 * time.Millisecond)
	}
	return nil
}

func (c *clients) write(ctx context.Context, store *raftstore.Store) error {
	call := c.clock.Add(1)
	op := porcupine.Operation{Input: fmt.Sprint(call), Call: call, Return: neverReturned}
	_, err := store.Put(ctx, "register", fmt.Append(nil, call))

	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		op.Return = c.clock.Add(1)
		c.acked++
	}

	c.history = append(c.history, op)
	return err
}

func (c *clients) read(ctx context.Context, store *raftstore.Store) error {
	c.mu.Lock()
	call, acked := c.clock.Add(1), c.acked
	c.mu.Unlock()

	kv, err := store.Get(ctx, "register")
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return err
	}

	// The value alone does not show the loss of a write that was overwritten since.
	if int64(kv.Version) < acked {
		c.t.Errorf("%s has %d of %d acknowledged writes", store.Stats().Name, kv.Version, acked)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.history = append(c.history, porcupine.Operation{Output: string(kv.Value), Call: call, Return: c.clock.Add(1)})
	return nil
}

func (c *clients) checkHistory() {
	// A failed write that nobody has read fits at the end of any history, and would only slow the search.
	wasRead := map[any]bool{}
	for _, op := range c.history {
		wasRead[op.Output] = true
	}
	history := slices.DeleteFunc(c.history, func(op porcupine.Operation) bool {
		return op.Return == neverReturned && !wasRead[op.Input]
	})

	register := porcupine.Model{
		Init: func() any { return "" },
		Step: func(state, written, read any) (bool, any) {
			if written != nil {
				return true, written
			}
			return read == state, state
		},
	}
	if !porcupine.CheckOperations(register, history) {
		c.t.Errorf("the history of %d calls is not linearizable", len(history))
	}
}
