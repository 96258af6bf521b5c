package raftstore_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// An outage of a peer logs exactly two lines, however long it lasts.
func TestLogOfSilentPeer(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		var out lockedBuffer
		c := raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.Logger = slog.New(slog.NewTextHandler(&out, nil))
		}))

		lead, name := c.Leader(), c.Follower().Stats().Name
		time.Sleep(10 * time.Second)
		before := len(out.String())
		if err := c.Node(name).Shutdown(ctx); err != nil {
			t.Fatal(err)
		}

		c.Stop(name)
		for i := range fullOrQuick(100, 10) {
			mustPut(t, ctx, lead, fmt.Sprint(i), "v")
			time.Sleep(time.Second)
		}

		c.Restart(name)
		time.Sleep(10 * time.Second)

		var got []string
		for line := range strings.Lines(out.String()[before:]) {
			if strings.Contains(line, "node="+lead.Stats().Name) {
				got = append(got, line)
			}
		}

		if len(got) != 2 || !strings.Contains(got[0], "a peer is unreachable") ||
			!strings.Contains(got[1], "a peer is reachable again") {
			t.Errorf("%d lines: %.20q", len(got), got)
		}
	})
}

// By default a store prints nothing, and it leaks nothing.
func TestQuiet(t *testing.T) {
	leak.Check(t)
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}

	stdout, stderr := os.Stdout, os.Stderr
	os.Stdout, os.Stderr = w, w
	var said bytes.Buffer
	read := make(chan struct{})
	go func() { defer close(read); _, _ = said.ReadFrom(r) }()

	s, err := raftstore.Open(raftstore.Config{Name: "a", Dir: t.TempDir(), BootstrapExpect: 1})
	if err == nil {
		_, err = s.Put(timeoutContext(t, realTimeout), "k", nil)
		err = errors.Join(err, s.Close(), s.Close())
	}

	os.Stdout, os.Stderr = stdout, stderr
	w.Close()
	<-read
	r.Close()
	if err != nil || said.Len() > 0 {
		t.Errorf("%v; it said %q", err, said.String())
	}
}

func TestLogs(t *testing.T) {
	var buf lockedBuffer
	inVirtualTime(t, func(t *testing.T, ctx context.Context) { // a real disk could be slow, which is a warning
		s := raftstoretest.New(t, 1, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.TLS = tlsConfigFor(t, newAuthority(t), cfg.Name)
			cfg.Logger = slog.New(slog.NewTextHandler(&buf, &slog.HandlerOptions{Level: slog.LevelDebug}))
		})).Any()
		mustPut(t, ctx, s, "k", "v")
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	})

	out := buf.String()
	for _, want := range []string{"forming a cluster", "leader changed", "part=raft", "node=n0"} {
		if !strings.Contains(out, want) {
			t.Errorf("nothing of %q in\n%s", want, out)
		}
	}

	for _, bad := range []string{"level=WARN", "level=ERROR"} {
		if strings.Contains(out, bad) {
			t.Errorf("%s in\n%s", bad, out)
		}
	}
}
