package statfs

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func TestBlocksAreFragmentsAndSignalsAreIgnored(t *testing.T) {
	calls := 0
	got, err := ask("disk", func(s *syscall.Statfs_t) error {
		calls++
		if calls == 1 {
			return syscall.EINTR
		}

		*s = syscall.Statfs_t{
			Flags: unix.ST_RDONLY, Bsize: 1 << 20, Frsize: 1000, Blocks: 10, Bfree: 4, Bavail: 3, Files: 7, Ffree: 2,
		}
		return nil
	})

	want := Info{IsReadOnly: true, Size: 10000, Used: 6000, Available: 3000, Inodes: 7, FreeInodes: 2}
	if err != nil || got != want {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

func TestRealFileSystem(t *testing.T) {
	f, err := os.Open("/proc")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	if got, err := OfFile(f); err != nil || got.Type != unix.PROC_SUPER_MAGIC {
		t.Errorf("by its file, /proc is %+v, %v", got, err)
	}
	if got, err := OfPath("/proc"); err != nil || got.Type != unix.PROC_SUPER_MAGIC {
		t.Errorf("by its path, /proc is %+v, %v", got, err)
	}
	if _, err := OfPath("/proc/missing"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing path gives %v", err)
	}
}
