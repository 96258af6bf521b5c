package raftstore

import (
	"log/slog"
	"sync"
	"time"
)

// denialWarningInterval keeps a client that retries from filling the log.
const denialWarningInterval = time.Minute

// denialLog counts the calls that this node has denied, and logs a sample of them.
type denialLog struct {
	mu       sync.Mutex
	total    uint64
	warnedAt time.Time
}

// recordDenied counts calls of one caller, with the reason for one of them.
func (d *denialLog) recordDenied(log *slog.Logger, calls int, caller []string, reason error) {
	d.mu.Lock()
	d.total += uint64(calls)
	total := d.total

	mustWarn := time.Since(d.warnedAt) >= denialWarningInterval
	if mustWarn {
		d.warnedAt = time.Now()
	}
	d.mu.Unlock()

	if mustWarn {
		log.Warn("denied a call; at most one a minute is logged", "caller", caller, "error", reason, "total", total)
	}
}

func (d *denialLog) countDenied() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.total
}
