package wal_test

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

func TestFileSystemThatCannotSyncADirectoryGetsAdvice(t *testing.T) {
	err := wal.OS().SyncDir("/proc")
	if !errors.Is(err, syscall.EINVAL) || !strings.Contains(err.Error(), "cannot sync a directory") ||
		!strings.Contains(err.Error(), "put the directory on a local file system") {
		t.Error(err)
	}
}
