package raftstore

import (
	"bytes"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

func TestRaftLogger(t *testing.T) {
	var buf bytes.Buffer
	text := slog.New(slog.NewTextHandler(&buf, &slog.HandlerOptions{Level: slog.LevelInfo}))
	l := newRaftLogger(text)
	l.Error("bad", "peer", "x", "conf", hclog.Fmt("%d-%d", 1, 2))
	l.Info("chatter")
	l.Error("failed to heartbeat to", "chatter", 1)
	l.Named("y").With("a", 1).Warn("hm")

	out := buf.String()
	if !strings.Contains(out, "level=INFO msg=bad part=raft peer=x conf=1-2") ||
		!strings.Contains(out, "msg=hm part=raft a=1") || strings.Contains(out, "chatter") {
		t.Error(out)
	}
	if l.IsInfo() || !l.IsWarn() || !l.IsError() || l.IsDebug() || l.IsTrace() {
		t.Error("levels")
	}

	l.StandardLogger(nil).Print("nothing")
	silent := newRaftLogger(slog.New(slog.DiscardHandler))
	if slices.Contains([]bool{silent.IsError()}, true) {
		t.Error("a logger that nobody reads")
	}
}
