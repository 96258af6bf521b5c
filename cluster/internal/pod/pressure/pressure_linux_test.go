package pressure

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// fullDisk has room for a file only as far as the reserve has shrunk.
type fullDisk struct {
	wal.FS
	free func() int64
}

func (d fullDisk) Create(name string) (wal.File, error) {
	f, err := d.FS.Create(name)
	return fullFile{f, d.free}, err
}

type fullFile struct {
	wal.File
	free func() int64
}

func (f fullFile) WriteAt(p []byte, off int64) (int, error) {
	if off+int64(len(p)) > f.free() {
		return 0, syscall.ENOSPC
	}
	return f.File.WriteAt(p, off)
}

func TestStoreDrawsOnTheReserve(t *testing.T) {
	const size = 4 << 20
	dir, room := t.TempDir(), Room{DiskBytes: 10 * size, DiskFreeBytes: 10 * size}
	allocateFile(filepath.Join(dir, "reserve"), 1)
	if reserveIn(dir).size() == 0 {
		t.Skip("the file system cannot allocate")
	}

	cfg := Config{
		Dir:          dir,
		Measure:      func() Room { return room },
		ReportDisk:   func(string) {},
		ReportMemory: func(string) {},
		Logger:       slog.New(slog.DiscardHandler),
	}

	synctest.Test(t, func(t *testing.T) {
		m := New(cfg)
		m.measure()
		if m.reserve.size() != size {
			t.Fatalf("the reserve has %d bytes", m.reserve.size())
		}

		room.DiskFreeBytes = 0
		m = New(cfg)
		if m.reserve.size() != size-releaseStep {
			t.Errorf("opened on a full disk, the reserve has %d bytes", m.reserve.size())
		}

		f, err := m.Guard(t.Context(), fullDisk{
			wal.OS(),
			func() int64 { return size - m.reserve.size() },
		}).Create(filepath.Join(dir, "log"))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()

		if _, err := f.WriteAt(make([]byte, size/4), 0); err != nil || m.reserve.size() < size/4 || len(m.full) != 1 {
			t.Errorf("%v, with %d bytes left", err, m.reserve.size())
		}

		began := time.Now()
		if _, err := f.WriteAt([]byte{1}, size); !errors.Is(err, syscall.ENOSPC) || m.reserve.size() != 0 ||
			time.Since(began) != 2*time.Second {
			t.Errorf("beyond the reserve: %v after %v", err, time.Since(began))
		}

		m.measure()
		if m.reserve.size() != 0 {
			t.Error("the reserve takes room during a shortage")
		}

		room.DiskFreeBytes = room.DiskBytes
		m.measure()
		if m.reserve.size() != size {
			t.Errorf("afterwards the reserve has %d bytes", m.reserve.size())
		}
	})

	if err := RemoveReserve(dir); err != nil || reserveIn(dir).size() != 0 {
		t.Error(err)
	}
}

func TestMemoryOfAContainer(t *testing.T) {
	files := map[string]string{
		"/proc/meminfo":             "MemTotal: 8000 kB\nMemFree: 10 kB\nMemAvailable: 4000 kB\n",
		"/sys/fs/cgroup/memory.max": "max\n",
	}

	read := func(path string) string { return files[path] }
	if got := measureMemory(read); got != (Room{MemoryBytes: 8000 << 10, MemoryFreeBytes: 4000 << 10}) {
		t.Errorf("without a limit: %+v", got)
	}

	files["/sys/fs/cgroup/memory.max"], files["/sys/fs/cgroup/memory.current"] = "1000\n", "900\n"
	files["/sys/fs/cgroup/memory.stat"] = "anon 600\ninactive_file 200\nactive_file 100\n"
	if got := measureMemory(read); got != (Room{MemoryBytes: 1000, MemoryFreeBytes: 400}) {
		t.Errorf("with a limit: %+v", got)
	}
}

func TestCacheOfZFSCountsAsFreeAboveItsMinimum(t *testing.T) {
	for stats, want := range map[string]int64{
		"c_min 4 1000\nsize 4 5000\nanon_size 4 10\ndata_size 4 7\n": 4000,
		"c_min 4 1000\nsize 4 5000\nanon_size 4 3000\n":              2000,
		"c_min 4 1000\nsize 4 500\n":                                 0,
	} {
		files := map[string]string{
			"/proc/meminfo":                "MemTotal: 8 kB\nMemAvailable: 0 kB\n",
			"/proc/spl/kstat/zfs/arcstats": "9 1 0x01 147 39984 1 2\nname type data\n" + stats,
		}
		if got := measureMemory(func(path string) string { return files[path] }); got.MemoryFreeBytes != want {
			t.Errorf("with %q: %+v; want %d bytes free", stats, got, want)
		}
	}
}

func TestMeasureFindsTheDiskOfAMissingDirectory(t *testing.T) {
	room := Measure(filepath.Join(os.TempDir(), "not", "made"))
	if room.DiskBytes <= 0 || room.DiskBytes != Measure(os.TempDir()).DiskBytes || room.MemoryBytes <= 0 {
		t.Errorf("%+v", room)
	}
}

func TestReserveOutlastsAProgramThatTakesAllThatIsFree(t *testing.T) {
	const size, writes = 4 << 20, 256
	dir := t.TempDir()
	allocateFile(filepath.Join(dir, "reserve"), size)
	if reserveIn(dir).size() != size {
		t.Skip("the file system cannot allocate")
	}

	synctest.Test(t, func(t *testing.T) {
		m, reserved := New(Config{Dir: dir, Measure: func() Room { return Room{} }}), int64(size)
		f, err := m.Guard(t.Context(), fullDisk{
			wal.OS(),
			func() int64 { return reserved - m.reserve.size() },
		}).Create(filepath.Join(dir, "log"))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()

		for i := range writes {
			if _, err := f.WriteAt(make([]byte, 1<<10), 0); err != nil {
				t.Fatalf("write %d: %v", i, err)
			}
			reserved = m.reserve.size()
		}
	})
}
