package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// noticeRecorder records the notices of all nodes as "node kind peer".
type noticeRecorder struct {
	mu  sync.Mutex
	all []string
	err error // of the last stop
}

func (n *noticeRecorder) attachTo(cfg *raftstore.Config) {
	name := cfg.Name
	cfg.Notify = func(e raftstore.Notice) {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.all = append(n.all, fmt.Sprint(name, " ", e.Kind, " ", e.Peer))
		switch {
		case e.Kind == raftstore.NoticeStopped:
			n.err = e.Err
		case e.Kind == raftstore.NoticeSlowDisk && e.Took < 500*time.Millisecond, e.Err != nil:
			n.all = append(n.all, fmt.Sprintf("wrong: %+v", e))
		}
	}
}

// drain returns and clears the recorded notices.
func (n *noticeRecorder) drain() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	all := n.all
	n.all = nil
	return all
}

func TestNotices(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		var got noticeRecorder
		c := raftstoretest.New(t, 3, raftstoretest.Configure(got.attachTo))
		lead, follower := c.Leader(), c.Follower()
		a, b := lead.Stats().Name, follower.Stats().Name

		expect := func(what string, wants ...string) {
			t.Helper()
			have := got.drain()
			for _, w := range wants {
				if n := len(slices.DeleteFunc(slices.Clone(have), func(s string) bool { return s != w })); n != 1 {
					t.Errorf("%s: %q came %d times; all: %q", what, w, n, have)
				}
			}

			if len(wants) == 0 && len(have) > 0 {
				t.Errorf("%s: %q", what, have)
			}
		}

		time.Sleep(10 * time.Second)
		expect("a new cluster", a+" leader "+a, b+" leader "+a)
		time.Sleep(fullOrQuick(time.Minute, 8*time.Second))
		expect("a quiet minute")

		c.Stop(b)
		time.Sleep(fullOrQuick(time.Minute, 8*time.Second))
		expect("a peer is down", a+" silent "+b)
		c.Restart(b)
		time.Sleep(10 * time.Second)
		expect("it is back", a+" back "+b, b+" leader "+a)

		raftstore.SnapshotEvery(lead, 4<<10)
		for i := range 10 {
			mustPut(t, ctx, lead, fmt.Sprint(i), string(make([]byte, 1<<10)))
		}
		time.Sleep(10 * time.Second)
		raftstore.SnapshotEvery(lead, 64<<20)
		expect("much was written", a+" snapshot ")

		c.SlowDisk(a, 2*time.Second)
		mustPut(t, ctx, lead, "k", "v") // only one, because the notice repeats after a minute
		c.SlowDisk(a, 0)
		time.Sleep(time.Second)
		expect("a slow disk", a+" slow disk ")

		c.FailDisk(a, syscall.EIO)
		mustPut(t, ctx, c.Node(b), "k", "v")
		<-lead.Done()
		have := got.drain()
		if !slices.Contains(have, a+" stopped ") || !errors.Is(got.err, syscall.EIO) ||
			!errors.Is(got.err, raftstore.ErrStorage) {
			t.Errorf("a failed disk: %q, %v", have, got.err)
		}

		lead = c.Leader()
		if err := lead.Shutdown(ctx); err != nil {
			t.Fatal(err)
		}

		name := lead.Stats().Name
		got.drain()
		time.Sleep(fullOrQuick(time.Minute, 8*time.Second))
		if have := got.drain(); slices.ContainsFunc(have, func(s string) bool { return s[:len(name)] == name }) {
			t.Errorf("after Shutdown of %s: %q", name, have)
		}
	})
}

// A blocked Notify delays only Close, and then receives the newest notices.
func TestNotifyHangs(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		release := make(chan struct{})
		var got []raftstore.Notice
		c := raftstoretest.New(t, 1, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.SnapshotBytes = 4 << 10
			cfg.Notify = func(e raftstore.Notice) {
				<-release
				got = append(got, e)
			}
		}))

		s := c.Leader()
		for i := 0; s.Stats().Snapshots < 100; i++ {
			mustPut(t, ctx, s, fmt.Sprint(i%10), string(make([]byte, 1<<10)))
			time.Sleep(100 * time.Millisecond)
		}

		closed := make(chan error)
		go func() { closed <- s.Close() }()
		select {
		case <-closed:
			t.Error("Close did not wait")
		case <-time.After(time.Minute):
		}

		close(release)
		if err := <-closed; err != nil {
			t.Error(err)
		}

		if len(got) != 65 || got[0].Kind != raftstore.NoticeLeader || got[1].Kind != raftstore.NoticeSnapshot {
			t.Errorf("%d notices: %v", len(got), got)
		}
	})
}
