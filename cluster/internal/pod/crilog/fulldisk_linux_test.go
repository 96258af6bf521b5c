package crilog

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"golang.org/x/sys/unix"
)

func TestFullDiskLeavesNoTornRecord(t *testing.T) {
	nstest.WithOwnMounts(t, func() {
		target := newTarget(t)
		check(t, unix.Mount("tmpfs", target.Dir, "tmpfs", 0, "size=128k"))
		defer unix.Unmount(target.Dir, unix.MNT_DETACH)

		ballast := filepath.Join(target.Dir, "ballast")
		check(t, os.WriteFile(ballast, make([]byte, 100<<10), 0o600))

		// The disk has room for the first part of the long line.
		w := NewWriter(target)
		defer w.Close()
		w.Write(Stdout, []byte("first\n"+strings.Repeat("x", 3*MaxText)+"\nlost\n"))
		if data, _ := os.ReadFile(target.current()); !strings.HasSuffix(string(data), "x\n") {
			t.Error("the file ends within a record")
		}

		check(t, os.Remove(ballast))
		w.Write(Stdout, []byte("later\n"))
		if got := readAll(t, target.Dir); got != "first\n"+strings.Repeat("x", MaxText)+"\nlater\n" {
			t.Errorf("the log has %d bytes, and ends with %q", len(got), got[max(len(got)-20, 0):])
		}
	})
}
