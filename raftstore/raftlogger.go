package raftstore

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"slices"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterparts/clusterparts/internal/loglimit"
)

// newRaftLogger adapts l for Raft and lowers the levels: what Raft calls an error, such as a peer that does not reply,
// is routine. If l discards them, Raft's messages are not even formatted.
func newRaftLogger(l *slog.Logger) hclog.Logger {
	if !l.Enabled(context.Background(), slog.LevelInfo) {
		return hclog.NewNullLogger()
	}
	return &raftLogger{Logger: hclog.NewNullLogger(), l: loglimit.Wrap(l, slog.LevelInfo).With("part", "raft")}
}

type raftLogger struct {
	hclog.Logger // a null logger, for the methods that are not overridden
	l            *slog.Logger
}

// routineRaftMessages repeat while a peer is down, or come with each clean shutdown of a peer. They are logged at debug
// level, because the store reports an unreachable peer itself, once.
var routineRaftMessages = []string{
	"failed to heartbeat to", "failed to appendEntries to", "failed to contact", "failed to make requestVote RPC",
	"failed to decode incoming command", "failed to flush response", "Election timeout reached, restarting election",
}

func (s *raftLogger) toSlogLevel(level hclog.Level, msg string) slog.Level {
	switch {
	case slices.Contains(routineRaftMessages, msg):
		return slog.LevelDebug
	case level >= hclog.Warn:
		return slog.LevelInfo
	case level == hclog.Info:
		return slog.LevelDebug
	default:
		return slog.LevelDebug - 4
	}
}

func (s *raftLogger) Log(level hclog.Level, msg string, args ...any) {
	if at := s.toSlogLevel(level, msg); s.l.Enabled(context.Background(), at) {
		for i, a := range args {
			if f, ok := a.(hclog.Format); ok && len(f) > 0 {
				args[i] = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
			}
		}
		s.l.Log(context.Background(), at, msg, args...) //nolint:sloglint // it is Raft's message
	}
}

func (s *raftLogger) Trace(msg string, args ...any) { s.Log(hclog.Trace, msg, args...) }
func (s *raftLogger) Debug(msg string, args ...any) { s.Log(hclog.Debug, msg, args...) }
func (s *raftLogger) Info(msg string, args ...any)  { s.Log(hclog.Info, msg, args...) }
func (s *raftLogger) Warn(msg string, args ...any)  { s.Log(hclog.Warn, msg, args...) }
func (s *raftLogger) Error(msg string, args ...any) { s.Log(hclog.Error, msg, args...) }

func (s *raftLogger) levelEnabled(level hclog.Level) bool {
	return s.l.Enabled(context.Background(), s.toSlogLevel(level, ""))
}

func (s *raftLogger) IsTrace() bool { return s.levelEnabled(hclog.Trace) }
func (s *raftLogger) IsDebug() bool { return s.levelEnabled(hclog.Debug) }
func (s *raftLogger) IsInfo() bool  { return s.levelEnabled(hclog.Info) }
func (s *raftLogger) IsWarn() bool  { return s.levelEnabled(hclog.Warn) }
func (s *raftLogger) IsError() bool { return s.levelEnabled(hclog.Error) }

func (s *raftLogger) With(args ...any) hclog.Logger {
	return &raftLogger{Logger: s.Logger, l: s.l.With(args...)}
}
func (s *raftLogger) Named(string) hclog.Logger      { return s }
func (s *raftLogger) ResetNamed(string) hclog.Logger { return s }

func (s *raftLogger) StandardLogger(*hclog.StandardLoggerOptions) *log.Logger {
	return log.New(io.Discard, "", 0)
}
