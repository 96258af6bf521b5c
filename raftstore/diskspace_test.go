package raftstore_test

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestOnlyVoterServesReadsWithFullDisk(t *testing.T) {
	for _, restart := range []bool{false, true} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 1)
			s, name := c.Any(), c.Names()[0]
			mustPut(t, ctx, s, "k", "v")
			c.Disk(name).SetCapacity(c.Disk(name).Used())

			var err error
			for err == nil {
				_, err = s.Put(ctx, "much", make([]byte, 400<<10))
			}

			if !errors.Is(err, raftstore.ErrDiskFull) || !errors.Is(err, syscall.ENOSPC) ||
				!errors.Is(err, raftstore.ErrUnknownOutcome) {
				t.Fatalf("the put that met the full disk: %v", err)
			}

			time.Sleep(10 * time.Second)
			wantValue(t, ctx, s, "k", "v")
			if _, err := s.Delete(ctx, "k"); !errors.Is(err, raftstore.ErrDiskFull) ||
				errors.Is(err, raftstore.ErrUnknownOutcome) || !s.Stats().DiskFull {
				t.Fatalf("a later write: %v, %+v", err, s.Stats())
			}

			if restart {
				c.Stop(name)
			}

			c.Disk(name).SetCapacity(0)
			if restart {
				c.Restart(name)
				s = c.Node(name)
			}

			c.Until("there is space", func() bool { return !s.Stats().DiskFull })
			mustPut(t, ctx, s, "after", "v")
			wantValue(t, ctx, s, "k", "v")
		})
	}
}
