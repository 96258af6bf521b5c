package membership

import (
	"context"
	"io"
	"log"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/loglimit"
)

// asyncLog passes log lines to the user's handler on a separate goroutine, so that a slow handler cannot block
// memberlist or the transport.
type asyncLog struct {
	logger *slog.Logger
	lines  chan slog.Record
	wg     sync.WaitGroup
	limit  loglimit.Limiter

	mu          sync.Mutex
	closed      bool
	windowStart time.Time // start of the current second of the rate limit
	lost        int       // dropped lines
	windowLines int
}

const (
	maxQueuedLogLines        = 256
	memberlistLinesPerSecond = 20
)

// startAsyncLog starts no goroutine if the logger is disabled.
func startAsyncLog(to *slog.Logger) *asyncLog {
	l := &asyncLog{logger: to}
	l.closed = !to.Enabled(context.Background(), slog.LevelError)
	if !l.closed {
		l.lines = make(chan slog.Record, maxQueuedLogLines) // 70 KB
		l.wg.Go(l.forwardLines)
	}
	return l
}

func (l *asyncLog) forwardLines() {
	for r := range l.lines {
		_ = l.logger.Handler().Handle(context.Background(), r) // slog.Logger ignores this error too
	}
}

// flushAndStop waits until the queued lines have been handled.
func (l *asyncLog) flushAndStop() {
	l.mu.Lock()
	if !l.closed {
		l.closed = true
		close(l.lines)
	}
	l.mu.Unlock()
	l.wg.Wait()
}

// logAttrs never blocks: it drops the line if the queue is full.
func (l *asyncLog) logAttrs(level slog.Level, msg string, attrs ...slog.Attr) {
	if !l.logger.Enabled(context.Background(), level) {
		return
	}

	r := slog.NewRecord(time.Now(), level, msg, 0)
	r.AddAttrs(attrs...)
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.closed {
		return
	}

	select {
	case l.lines <- r:
	default:
		l.lost++
	}
}

// warnOfLasting logs a failure that is repeated with each attempt, about once a minute.
func (l *asyncLog) warnOfLasting(msg string, attrs ...slog.Attr) {
	l.logAttrs(l.limit.Level(slog.LevelWarn, msg, ""), msg, attrs...)
}

// memberlistLogger returns the logger for memberlist. If logging is disabled, it does not even format lines.
func (l *asyncLog) memberlistLogger() *log.Logger {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return log.New(io.Discard, "", 0)
	}
	return log.New((*memberlistLogWriter)(l), "", 0)
}

// lostLines returns the number of dropped lines.
func (l *asyncLog) lostLines() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return uint64(l.lost)
}

// memberlistLogWriter converts lines such as "[WARN] memberlist: text", and limits their rate.
type memberlistLogWriter asyncLog

func (e *memberlistLogWriter) Write(b []byte) (int, error) {
	l := (*asyncLog)(e)
	level, text := parseMemberlistLine(strings.TrimSpace(string(b)))

	// The first words tell what has happened, and the rest to whom.
	words := strings.SplitN(text, " ", 4)
	level = l.limit.Level(level, "gossip", strings.Join(words[:min(len(words), 3)], " "))
	if !l.logger.Enabled(context.Background(), level) {
		return len(b), nil
	}

	l.mu.Lock()
	if now := time.Now(); now.Sub(l.windowStart) >= time.Second {
		l.windowStart, l.windowLines = now, 0
	}

	l.windowLines++
	over := l.windowLines > memberlistLinesPerSecond
	if over {
		l.lost++
	}
	l.mu.Unlock()

	if !over {
		l.logAttrs(level, "gossip", slog.String("text", text))
	}

	return len(b), nil
}

// parseMemberlistLine splits a line into level and text. memberlist's errors are mostly about other members, so they
// become warnings; its info lines become debug lines, as does its warning about a member that waits for its checks. So
// do its failures to reach a member, which come with each probe of a dead one: Members warns once, when that has
// failed.
func parseMemberlistLine(s string) (slog.Level, string) {
	tag, text, ok := strings.Cut(s, "] ")
	if !ok || !strings.HasPrefix(tag, "[") {
		return slog.LevelWarn, s
	}

	text = strings.TrimPrefix(text, "memberlist: ")
	if tag == "[DEBUG" || tag == "[INFO" || strings.HasSuffix(text, errUnchecked.Error()) ||
		isAboutUnreachedMember(text) {
		return slog.LevelDebug, text
	}

	return slog.LevelWarn, text
}

func isAboutUnreachedMember(text string) bool {
	// A probe of the member that had this address, as before a restart.
	return strings.HasPrefix(text, "Failed to send ") || strings.HasPrefix(text, "Failed to forward ack") ||
		strings.HasPrefix(text, "Failed fallback TCP ping") || strings.HasPrefix(text, "Push/Pull with ") ||
		strings.HasPrefix(text, "Got ping for unexpected node")
}
