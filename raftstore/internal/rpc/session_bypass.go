package rpc

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
)

// Lanes order frames only until the connection takes them. On a narrow link, its buffers then hold seconds of traffic,
// which nothing can overtake. This file keeps such a backlog from costing a client its leases or its server.

// backlog estimates the bytes that a connection's buffers may hold.
type backlog struct {
	moved   atomic.Uint64 // the bytes of all requests and replies
	cleared atomic.Uint64 // those from before the last status call that was answered
}

func (b *backlog) isLong() bool {
	cleared := b.cleared.Load() // first, so that it does not exceed moved
	return b.moved.Load()-cleared >= maxFragment
}

// Bypass returns a session for a renewal that s has not answered. If a backlog may be the cause, that is a second
// connection to the same server, which ends with s. It is s itself otherwise, and until that connection is open.
func (s *Session) Bypass() *Session {
	if !s.backlog.isLong() {
		return s
	}

	if bypass := s.bypass.Load(); bypass != nil && !chans.IsClosed(bypass.retired) {
		return bypass
	}
	if s.hasBypass.CompareAndSwap(false, true) {
		s.goUnlessEnded(s.keepBypass)
	}
	return s
}

// bypassTimeout limits the dial of a bypass, and is the least time until the next one.
const bypassTimeout = 3 * time.Second

// keepBypass opens the second connection, and returns when one of the two has ended.
func (s *Session) keepBypass() {
	defer s.hasBypass.Store(false)

	ctx, cancel := context.WithTimeout(s.life, bypassTimeout)
	defer cancel()

	bypass, err := s.dialer.Dial(ctx, s.Addr)
	if err == nil {
		s.bypass.Store(bypass)
		select {
		case <-bypass.ended:
		case <-s.life.Done():
		}
		bypass.Close()
	}
	<-ctx.Done()
}

// progressInterval is the least time between two frames of the kind frameProgress.
const progressInterval = 250 * time.Millisecond

// progressReader tells a client that its requests are still arriving. The client would otherwise take a server for
// dead whose status call is behind them, and would send them all again to another one.
type progressReader struct {
	conn   io.Reader
	writer *batchWriter

	untold int // bytes
	toldAt time.Time
}

func (r *progressReader) Read(b []byte) (int, error) {
	n, err := r.conn.Read(b)
	r.untold += n
	if r.untold >= largeFrame && time.Since(r.toldAt) >= progressInterval {
		r.untold, r.toldAt = 0, time.Now()
		r.writer.queueControl(frameProgress, 0, nil)
	}
	return n, err
}
