package podlog

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/events"
	"github.com/clusterparts/clusterparts/cluster/internal/peer"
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

		out := sender{
			Server:   s,
			conn:     c,
			log:      log.podLog,
			request:  r,
			buffer:   make([]byte, 64<<10),
			lastSent: time.Now(),
		}
		if err := out.sendLog(ctx); err != nil {
			return errors.Join(err, c.SendLine(frame{Error: events.Shorten(err.Error())}))
		}

		return c.SendLine(frame{End: true})
	}, nil
}

// sender answers one Query.
type sender struct {
	*Server
	conn     *peer.Conn
	log      *podLog
	request  Query
	buffer   []byte
	lastSent time.Time

	offset     int64
	skipping   bool // the beginning of the line at offset is not kept
	unfinished bool // the last line that was sent has no newline yet
	mark       mark // of the last line that got a time
}

func (s *sender) sendLog(ctx context.Context) error {
	for first := true; ; first = false {
		// Asked before the read, so that no line can slip in between.
		last := !s.request.Follow || s.Ended(s.request) && !s.log.hasWriters()
		start, end, err := s.log.bounds()
		var from int64
		if s.request.Previous {
			var until int64
			from, until = s.log.lastRun()
			start, end = max(start, from), min(end, until)
		}

		if err == nil && first && s.request.Tail > 0 {
			s.offset, err = s.log.findTail(s.request.Tail, start, end, s.buffer)
		}

		s.offset = max(s.offset, min(from, end))
		if err == nil {
			err = s.sendUpTo(end)
		}
		if err != nil || last {
			return err
		}

		if time.Since(s.lastSent) >= s.KeepAlive {
			if err := s.sendFrame(nil); err != nil {
				return err
			}
		}
		if !retry.Sleep(ctx, PollInterval) {
			return context.Cause(ctx)
		}
	}
}

func (s *sender) sendUpTo(end int64) error {
	if end < s.offset { // the process has truncated the file, as a shell's ">/dev/stderr" does
		s.log.mu.Lock()
		s.offset, s.skipping, s.mark = s.log.base, false, mark{}
		s.log.mu.Unlock()
	}

	for s.offset < end {
		data, at, err := s.log.readFrom(s.offset, s.buffer[:min(int64(len(s.buffer)), end-s.offset)])
		if err != nil || len(data) == 0 {
			return err
		}

		s.skipping, s.offset = s.skipping || at > s.offset, at+int64(len(data))
		if s.skipping {
			i := bytes.IndexByte(data, '\n')
			if i < 0 {
				continue
			}
			data, s.skipping = data[i:], false
			if !s.unfinished {
				data = data[1:]
			}
		}

		if s.request.Timestamps {
			data = s.stampLines(data)
		}

		if err := s.sendFrame(data); err != nil {
			return err
		}
	}

	return nil
}

func (s *sender) sendFrame(data []byte) error {
	err := s.conn.SendLine(frame{Bytes: len(data)})
	s.lastSent = time.Now()
	if err == nil && len(data) > 0 {
		s.unfinished = data[len(data)-1] != '\n'
		_, err = s.conn.Write(data)
	}
	return err
}
