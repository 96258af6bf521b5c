package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
)

// startServing calls Options.Serve, unless ctx has ended. failed is closed if Serve returns an error. stop ends Serve,
// waits for it, and returns that error.
func (n *Node) startServing(ctx context.Context) (failed <-chan struct{}, stop func() error) {
	if n.program.Serve == nil || ctx.Err() != nil {
		return nil, func() error { return nil }
	}

	ctx, cancel := context.WithCancel(ctx)
	hasFailed := make(chan struct{})
	var failure error
	var serving sync.WaitGroup

	serving.Go(func() {
		err := n.callServe(ctx)
		if err != nil && !errors.Is(err, ctx.Err()) {
			failure = err
			close(hasFailed)
		}
	})

	return hasFailed, func() error {
		cancel()
		serving.Wait()
		return failure
	}
}

func (n *Node) callServe(ctx context.Context) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic in the program's service: %v\n%s", cause, debug.Stack())
		}
	}()

	return n.program.Serve(ctx, n)
}
