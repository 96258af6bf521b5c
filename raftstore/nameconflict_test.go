package raftstore_test

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestTakenNameGetsNoVote(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		var got noticeRecorder
		var log lockedBuffer
		c := raftstoretest.New(t, 3, raftstoretest.Configure(got.attachTo))
		first, lead := c.Follower(), c.Leader().Stats().Name

		name := first.Stats().Name
		second := c.Add(func(cfg *raftstore.Config) {
			cfg.Name, cfg.Logger = name, slog.New(slog.NewTextHandler(&log, nil))
		})

		addr := c.Node(second).Addr()
		secondVotes := func() bool {
			return slices.ContainsFunc(c.Leader().Peers(), func(p raftstore.Peer) bool {
				return p.Addr == addr && !p.Learner
			})
		}

		time.Sleep(3 * time.Second)
		a, b := first.Stats(), c.Node(second).Stats()
		if a.NameConflicts != 1 || b.NameConflicts != 1 || a.NameTaken || !b.NameTaken {
			t.Errorf("first %+v, second %+v", a, b)
		}

		all := got.drain()
		for _, n := range []string{name, second, lead} {
			if !slices.Contains(all, n+" name conflict "+name) {
				t.Errorf("no notice on %s: %q", n, all)
			}
		}

		if strings.Count(log.String(), "belongs to the node at "+first.Addr().String()) != 1 {
			t.Error(log.String())
		}

		// The first is away, and all who knew of the conflict restart.
		c.Stop(name)
		for _, n := range []string{second, lead} {
			c.Crash(n)
			c.Restart(n)
		}

		mustPut(t, ctx, c.Node(second), "k", "v")
		time.Sleep(13 * time.Second)
		if secondVotes() {
			t.Fatal("the second node has the vote")
		}

		// With an empty directory it is a replacement.
		c.Stop(second)
		c.Wipe(second)
		c.Restart(second)
		c.Until("it has replaced the first", func() bool { return secondVotes() && c.Leader().Stats().Peers == 3 })
		if all := strings.Join(got.drain(), "\n"); strings.Contains(all, "name conflict") {
			t.Errorf("a replacement is reported as a conflict: %s", all)
		}
	})
}
