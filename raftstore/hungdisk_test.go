package raftstore_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func TestLeaderWithHungDiskResigns(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		old, other := c.Leader(), c.Follower()
		mustPut(t, ctx, other, "k", "1")
		hang := make(chan struct{})
		release := sync.OnceFunc(func() { close(hang) })
		defer release()

		c.Disk(old.Stats().Name).Intercept(func(disk.Op) disk.Fault { <-hang; return disk.Fault{} })
		mustPut(t, timeoutContext(t, 6*time.Second), other, "k", "2") // sooner than the probes would find the disk
		if st := old.Stats(); st.Leading || !strings.Contains(st.Waiting, "disk") {
			t.Errorf("the hung node: leading %v, waiting %q", st.Leading, st.Waiting)
		}

		time.Sleep(15 * time.Second)
		before := old.Stats().Connections
		time.Sleep(6 * time.Second)
		if after := old.Stats().Connections; after > before+3 {
			t.Errorf("connections pile up: %d, then %d", before, after)
		}

		release()
		wantValue(t, ctx, old, "k", "2")
		mustPut(t, ctx, old, "k", "3")
	})
}

func TestSlowLeaderStaysIfNoneCouldDoBetter(t *testing.T) {
	for name, weaken := range map[string]func(*raftstoretest.Cluster, string){
		"a follower is slow too": func(c *raftstoretest.Cluster, n string) { c.SlowDisk(n, 3*time.Second) },
		"a follower is down":     (*raftstoretest.Cluster).Stop,
	} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3)
			lead := c.Leader()
			mustPut(t, ctx, lead, "k", "1")
			time.Sleep(time.Second)
			before := lead.Stats()
			weaken(c, c.Follower().Stats().Name)
			c.SlowDisk(before.Name, 4*time.Second)
			mustPut(t, ctx, lead, "k", "2")
			if st := lead.Stats(); !st.Leading || st.Term != before.Term {
				t.Errorf("%s: leading %v in term %d, was %d", name, st.Leading, st.Term, before.Term)
			}
		})
	}
}
