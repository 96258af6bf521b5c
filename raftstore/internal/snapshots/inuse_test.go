package snapshots

import (
	"slices"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func TestFilesThatAnotherProgramHasOpenAreRemovedLater(t *testing.T) {
	d := disk.New()
	mustSave := func(s *Store, indexes ...uint64) {
		t.Helper()
		for _, index := range indexes {
			if err := save(s, index, 1, []byte("data")); err != nil {
				t.Fatal(err)
			}
		}
	}

	s := open(t, d)
	mustSave(s, 1)

	held, holdsNext := d.Names(), true
	d.Intercept(func(op disk.Op) disk.Fault {
		if op.Kind == disk.Create && holdsNext {
			held, holdsNext = append(held, op.Name), false
		}
		if (op.Kind == disk.Remove || op.Kind == disk.Rename) && slices.Contains(held, op.Name) {
			return disk.Fault{Err: syscall.EBUSY}
		}
		return disk.Fault{}
	})

	if save(s, 2, 1, []byte("data")) == nil {
		t.Fatal("a snapshot that could not be renamed counts as saved")
	}

	s = open(t, d)
	mustSave(s, 2, 3, 4, 5, 6)
	if names := d.Names(); len(names) != retainCount+len(held) {
		t.Errorf("while %q are held, the disk has %q", held, names)
	}

	held = nil
	mustSave(s, 7)
	if names := d.Names(); len(names) != retainCount {
		t.Errorf("in the end the disk has %q", names)
	}
}
