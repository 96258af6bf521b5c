// Package loglimit keeps a lasting condition from flooding the log. The first few lines of a kind keep their level, and
// then one a minute does. The others become debug lines.
package loglimit

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"
)

const (
	interval = time.Minute
	burst    = 5 // so that separate events in quick succession are all seen
	maxKinds = 1024
)

// Limiter counts lines by their kind. The zero value is ready, and is safe for concurrent use.
type Limiter struct {
	mu       sync.Mutex
	refillAt map[kind]time.Time // when a kind has its whole burst again
	prunedAt time.Time
}

type kind struct{ message, subject string }

// Level counts a line, and returns level, or slog.LevelDebug if such lines come too often. subject is what the message
// is about, and may be empty.
func (l *Limiter) Level(level slog.Level, message, subject string) slog.Level {
	if level <= slog.LevelDebug {
		return level
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	now := time.Now()
	if l.refillAt == nil {
		l.refillAt = map[kind]time.Time{}
	}
	if now.Sub(l.prunedAt) >= interval {
		l.prunedAt = now
		maps.DeleteFunc(l.refillAt, func(_ kind, at time.Time) bool { return at.Before(now) })
	}

	// Peers may choose the subjects. Too many of them share one limit, and so cannot hide another message.
	k := kind{message, subject}
	if _, isKnown := l.refillAt[k]; !isKnown && len(l.refillAt) >= maxKinds {
		k.subject = ""
	}

	debt := max(l.refillAt[k].Sub(now), 0) + interval
	if debt > burst*interval {
		return slog.LevelDebug
	}

	l.refillAt[k] = now.Add(debt)
	return level
}

// Wrap returns a logger that limits the lines of level from and above. Lines are of one kind if they have the same
// message, which must be a constant, and the same attribute "peer", "server" or "name".
func Wrap(log *slog.Logger, from slog.Level) *slog.Logger {
	return slog.New(handler{log.Handler(), from, new(Limiter)})
}

type handler struct {
	slog.Handler
	from    slog.Level
	limiter *Limiter
}

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level < h.from {
		return h.Handler.Handle(ctx, r)
	}

	subject := ""
	for a := range r.Attrs {
		if a.Key == "peer" || a.Key == "server" || a.Key == "name" {
			subject = a.Value.String()
			break
		}
	}

	r.Level = h.limiter.Level(r.Level, r.Message, subject)
	if !h.Enabled(ctx, r.Level) {
		return nil
	}

	return h.Handler.Handle(ctx, r)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(attrs), h.from, h.limiter}
}

func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.Handler.WithGroup(name), h.from, h.limiter}
}
