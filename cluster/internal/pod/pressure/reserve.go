package pressure

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// reserve is a file that holds disk space for the store. A pod can fill the disk between two measurements, and a store
// that is one of several voters stops at the first write that fails. The file stays when the node closes, so that it
// can be opened again.
type reserve struct {
	path string
	mu   *sync.Mutex // held across the changes of the file's size
}

// What the store does not use at once goes to whoever fills the disk. So a write gets little more than its size, and
// twice as much more each time that it fails again, up to releaseStep.
const firstReleaseStep, releaseStep = 8 << 10, 512 << 10

func reserveIn(dir string) reserve { return reserve{filepath.Join(dir, "reserve"), new(sync.Mutex)} }

// RemoveReserve gives the space back for good.
func RemoveReserve(dir string) error {
	err := platform.Remove(reserveIn(dir).path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cluster: freeing the store's reserve: %w", err)
	}
	return nil
}

func (r reserve) size() int64 {
	info, err := os.Stat(r.path)
	if err != nil {
		return 0
	}
	return info.Size()
}

// fill brings the reserve to a size, taking at most spare bytes. Where the file system cannot allocate, there is no
// reserve.
func (r reserve) fill(size, spare int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch has := r.size(); {
	case has > max(size, 0):
		_ = os.Truncate(r.path, max(size, 0))
	case has < size && spare > 0:
		allocateFile(r.path, min(size, has+spare))
	}
}

// release reports whether there was anything to give.
func (r reserve) release(bytes int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	has := r.size()
	return has > 0 && os.Truncate(r.path, max(has-bytes, 0)) == nil
}

// Guard returns a file system on which a write that finds the disk full draws on the reserve, and then waits a moment
// for an eviction, but not beyond ctx. Syncs are never repeated, since a second one can succeed without the data.
func (m *Monitor) Guard(ctx context.Context, inner wal.FS) wal.FS {
	return guardedFS{inner, func(bytes int, write func() error) error {
		const pause, patience = 50 * time.Millisecond, 40
		for pauses, step := 0, int64(firstReleaseStep); ; step = min(2*step, releaseStep) {
			err := write()
			if !platform.IsDiskFull(err) {
				return err
			}

			m.wake()
			if m.reserve.release(int64(bytes) + step) {
				continue
			}

			pauses++
			if pauses > patience || !retry.Sleep(ctx, pause) {
				return err
			}
		}
	}}
}

type insistFunc func(bytes int, write func() error) error

type guardedFS struct {
	wal.FS
	insist insistFunc
}

func (g guardedFS) MkdirAll(dir string) error {
	return g.insist(0, func() error { return g.FS.MkdirAll(dir) })
}

func (g guardedFS) Rename(from, to string) error {
	return g.insist(0, func() error { return g.FS.Rename(from, to) })
}

func (g guardedFS) Create(name string) (wal.File, error) { return g.open(name, g.FS.Create) }
func (g guardedFS) Open(name string) (wal.File, error)   { return g.open(name, g.FS.Open) }

func (g guardedFS) open(name string, open func(string) (wal.File, error)) (wal.File, error) {
	var f wal.File
	if err := g.insist(0, func() (err error) { f, err = open(name); return err }); err != nil {
		return nil, err
	}
	return guardedFile{f, g.insist}, nil
}

type guardedFile struct {
	wal.File
	insist insistFunc
}

func (g guardedFile) WriteAt(p []byte, off int64) (n int, err error) {
	err = g.insist(len(p), func() (err error) { n, err = g.File.WriteAt(p, off); return err })
	return n, err
}

// StartSync is an optional method, which the store looks for.
func (g guardedFile) StartSync(off, n int64) error {
	if f, ok := g.File.(interface{ StartSync(off, n int64) error }); ok {
		return f.StartSync(off, n)
	}
	return errors.ErrUnsupported
}
