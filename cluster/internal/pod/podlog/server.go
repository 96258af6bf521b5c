package podlog

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Server streams logs to other nodes.
type Server struct {
	Logs *Logs
	// Ended reports whether the placement that a query names is known to be over or finished.
	Ended func(Query) bool
	// KeepAlive is how often a follower is told that the node is still there.
	KeepAlive time.Duration
}

// Accept is the peer.Handler of [Request].
func (s *Server) Accept(_ string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var r Query
	if err := json.Unmarshal(args, &r); err != nil {
		return nil, err
	}
	if err := r.Validate(); err != nil {
		return nil, err
	}

	return func(ctx context.Context, c *peer.Conn) error {
		ctx, cancel := context.WithCancel(ctx)
		var watcher sync.WaitGroup
		watcher.Go(func() { // the client sends nothing more, so this returns when it has gone
			_, _ = c.Read(make([]byte, 1))
			cancel()
		})
		defer watcher.Wait()
		defer c.SetReadDeadline(time.Now()) //nolint:errcheck // it fails only if the Read has ended too

		log := s.Logs.openLog(logRef{r.Pod, r.Placement, r.Container}, false)
		defer log.Close()

		if err := s.sendLog(ctx, c, log.podLog, r); err != nil {
			return errors.Join(err, c.SendLine(frame{Error: events.Shorten(err.Error())}))
		}

		return c.SendLine(frame{End: true})
	}, nil
}

func (s *Server) sendLog(ctx context.Context, c *peer.Conn, log *podLog, q Query) error {
	out := &frameWriter{conn: c, keepAlive: s.KeepAlive, lastSent: time.Now()}
	r := log.newReader(q, out.send)
	defer r.close()

	for {
		// Asked before the read, so that no line can slip in between.
		last := !q.Follow || s.Ended(q) && !log.hasWriters()
		if err := r.sendNews(last); err != nil || last {
			return err
		}

		if !retry.Sleep(ctx, PollInterval) {
			return context.Cause(ctx)
		}
	}
}

type frameWriter struct {
	conn      *peer.Conn
	keepAlive time.Duration
	lastSent  time.Time
}

// send sends an empty frame only if the client has not heard anything for a while.
func (w *frameWriter) send(data []byte) error {
	if len(data) == 0 && time.Since(w.lastSent) < w.keepAlive {
		return nil
	}

	err := w.conn.SendLine(frame{Bytes: len(data)})
	w.lastSent = time.Now()
	if err == nil && len(data) > 0 {
		_, err = w.conn.Write(data)
	}

	return err
}
