package datadir

import (
	"log/slog"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func TestFilesThatAnotherProgramHasOpen(t *testing.T) {
	fsys := disk.New()
	d, err := Open(fsys, "data", "a", "", 0, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()

	renames := 0
	fsys.Intercept(func(op disk.Op) disk.Fault {
		if op.Kind == disk.Rename {
			renames++
		}
		if op.Kind == disk.Remove || op.Kind == disk.Rename && renames < 5 {
			return disk.Fault{Err: syscall.EBUSY}
		}
		return disk.Fault{}
	})

	if err := d.Identity.Update(func(i *Identity) { i.LogStarted = true }); err != nil {
		t.Errorf("changing the identity: %v", err)
	}

	for run := range uint64(2) {
		if crashed, err := d.BeginRun(run, "host"); err != nil || len(crashed) > 0 {
			t.Errorf("run %d: BeginRun = %v, %v", run, crashed, err)
		}
		if err := d.EndRun(); err != nil {
			t.Error(err)
		}
	}
}
