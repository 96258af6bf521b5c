package raftstore_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// Open reads a file of the log at once, so a small device could not restart with large files.
func TestLogFilesFollowSnapshotBytes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		const snapshotBytes = 1 << 20
		c := raftstoretest.New(t, 1, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.SnapshotBytes, cfg.HistoryBytes = snapshotBytes, 64<<10
		}))
		for range 30 {
			mustPut(t, ctx, c.Any(), "k", strings.Repeat("v", 100<<10))
			time.Sleep(time.Second)
		}

		disk, largest := c.Disk(c.Names()[0]), 0
		for _, name := range disk.Names() {
			if data, err := disk.ReadFile(name); err == nil {
				largest = max(largest, len(data))
			}
		}
		if largest != snapshotBytes {
			t.Errorf("the largest file has %d bytes, want %d", largest, snapshotBytes)
		}
	})
}
