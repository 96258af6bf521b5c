package main

import (
	"context"
	"fmt"
	"io"
	"time"
)

// silenceTimer cancels a request when the node has sent nothing for too long. A deadline would cut off a large backup.
type silenceTimer struct {
	*time.Timer
	limit  time.Duration
	cancel context.CancelCauseFunc
}

func cancelOnSilence(ctx context.Context, limit time.Duration) (context.Context, silenceTimer) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(limit, func() { cancel(fmt.Errorf("no answer within %v (-timeout)", limit)) })
	return ctx, silenceTimer{timer, limit, cancel}
}

func (t silenceTimer) endRequest() {
	t.Stop()
	t.cancel(nil)
}

// timedBody is a response body under a silenceTimer.
type timedBody struct {
	io.ReadCloser
	timer   silenceTimer
	mayIdle bool // a watch or a lock
}

func (b timedBody) Read(p []byte) (int, error) {
	if !b.mayIdle {
		b.timer.Reset(b.timer.limit)
		defer b.timer.Stop()
	}
	return b.ReadCloser.Read(p)
}

func (b timedBody) Close() error {
	defer b.timer.endRequest()
	return b.ReadCloser.Close()
}
