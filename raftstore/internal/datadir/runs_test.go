package datadir

import (
	"log/slog"
	"os"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

func TestOnlyRunsInTheSamePlaceCountAsCrashed(t *testing.T) {
	// crash runs a node that does not call EndRun.
	crash := func(path, host string, run uint64, want ...uint64) {
		t.Helper()
		d, err := Open(wal.OS(), path, "a", "", 0, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		defer d.Close()

		crashed, err := d.BeginRun(run, host)
		if err != nil || !slices.Equal(crashed, want) {
			t.Errorf("run %d: BeginRun = %v, %v; want %v", run, crashed, err, want)
		}
	}

	original, duplicate := t.TempDir(), t.TempDir()
	crash(original, "10.0.0.1", 1)
	crash(original, "10.0.0.1", 2, 1)
	if err := os.CopyFS(duplicate, os.DirFS(original)); err != nil {
		t.Fatal(err)
	}

	crash(duplicate, "10.0.0.1", 3)
	crash(original, "10.0.0.1", 4, 1, 2)
	crash(original, "10.0.0.2", 5)
}
