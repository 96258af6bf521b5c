package disk

import (
	"errors"
	"io"
	"sync"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// Over wraps a file system, usually [wal.OS], and adds the equivalents of [Disk.Intercept] and [Disk.Kill]. An Over
// never loses written data; only a Disk can simulate a power loss. An Over is safe for concurrent use.
type Over struct {
	fs wal.FS

	mu    sync.Mutex
	fault func(Op) Fault
	dead  bool
	open  map[io.Closer]bool
}

// NewOver wraps fs, initially without faults.
func NewOver(fs wal.FS) *Over { return &Over{fs: fs, open: map[io.Closer]bool{}} }

// Intercept installs f, which is called before each call without a lock held; nil removes it. Only Fault.Err is used:
// the call returns that error and has no effect.
func (o *Over) Intercept(f func(Op) Fault) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.fault = f
}

// Kill closes all files and locks opened through o and makes further calls return ErrPowerLost. Kill returns a new
// wrapper of the same file system.
func (o *Over) Kill() *Over {
	o.mu.Lock()
	open := o.open
	o.dead, o.open = true, nil
	o.mu.Unlock()
	for c := range open {
		_ = c.Close()
	}
	return NewOver(o.fs)
}

// injectFault returns the error that op must fail with, or nil.
func (o *Over) injectFault(op Op) error {
	o.mu.Lock()
	hook := o.fault
	o.mu.Unlock()

	var err error
	if hook != nil {
		if err = hook(op).Err; err != nil {
			err = &injectedError{Fault{Err: err}, op}
		}
	}

	o.mu.Lock()
	defer o.mu.Unlock()

	if o.dead {
		return ErrPowerLost
	}

	o.dead = errors.Is(err, ErrPowerLost)
	return err
}

// trackHandle registers an open file or lock, or closes it if o was killed meanwhile.
func (o *Over) trackHandle(c io.Closer) error {
	o.mu.Lock()
	dead := o.dead
	if !dead {
		o.open[c] = true
	}
	o.mu.Unlock()

	if dead {
		return errors.Join(ErrPowerLost, c.Close())
	}

	return nil
}

// untrackHandle unregisters c and reports whether the caller still has to close it.
func (o *Over) untrackHandle(c io.Closer) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	ours := o.open[c]
	delete(o.open, c)
	return ours
}

// MkdirAll implements wal.FS.
func (o *Over) MkdirAll(dir string) error {
	if err := o.injectFault(Op{Kind: Mkdir, Name: dir}); err != nil {
		return err
	}
	return o.fs.MkdirAll(dir)
}

// List implements wal.FS.
func (o *Over) List(dir string) ([]string, error) {
	if err := o.injectFault(Op{Kind: List, Name: dir}); err != nil {
		return nil, err
	}
	return o.fs.List(dir)
}

// Create implements wal.FS.
func (o *Over) Create(name string) (wal.File, error) { return o.openWrapped(Create, name, o.fs.Create) }

// Open implements wal.FS.
func (o *Over) Open(name string) (wal.File, error) { return o.openWrapped(Open, name, o.fs.Open) }

func (o *Over) openWrapped(kind Kind, name string, open func(string) (wal.File, error)) (wal.File, error) {
	if err := o.injectFault(Op{Kind: kind, Name: name}); err != nil {
		return nil, err
	}
	f, err := open(name)
	if err != nil {
		return nil, err
	}
	of := &overFile{File: f, o: o, name: name}
	return of, o.trackHandle(f)
}

// Rename implements wal.FS.
func (o *Over) Rename(from, to string) error {
	if err := o.injectFault(Op{Kind: Rename, Name: from, To: to}); err != nil {
		return err
	}
	return o.fs.Rename(from, to)
}

// Remove implements wal.FS.
func (o *Over) Remove(name string) error {
	if err := o.injectFault(Op{Kind: Remove, Name: name}); err != nil {
		return err
	}
	return o.fs.Remove(name)
}

// SyncDir implements wal.FS.
func (o *Over) SyncDir(dir string) error {
	if err := o.injectFault(Op{Kind: SyncDir, Name: dir}); err != nil {
		return err
	}
	return o.fs.SyncDir(dir)
}

// Lock implements wal.FS.
func (o *Over) Lock(name string) (wal.Lock, error) {
	if err := o.injectFault(Op{Kind: Lock, Name: name}); err != nil {
		return nil, err
	}
	l, err := o.fs.Lock(name)
	if err != nil {
		return nil, err
	}
	return &overLock{l, o}, o.trackHandle(l)
}

type overLock struct {
	wal.Lock
	o *Over
}

func (l *overLock) Close() error {
	if !l.o.untrackHandle(l.Lock) {
		return nil
	}
	return l.Lock.Close()
}

type overFile struct {
	wal.File
	o    *Over
	name string
}

func (f *overFile) ReadAt(p []byte, off int64) (int, error) {
	if err := f.o.injectFault(Op{Kind: Read, Name: f.name, Off: off, Len: len(p)}); err != nil {
		return 0, err
	}
	return f.File.ReadAt(p, off)
}

func (f *overFile) WriteAt(p []byte, off int64) (int, error) {
	if err := f.o.injectFault(Op{Kind: Write, Name: f.name, Off: off, Len: len(p)}); err != nil {
		return 0, err
	}
	return f.File.WriteAt(p, off)
}

func (f *overFile) WriteSync(p []byte, off int64) error {
	if err := f.o.injectFault(Op{Kind: WriteSync, Name: f.name, Off: off, Len: len(p)}); err != nil {
		return err
	}
	return f.File.WriteSync(p, off)
}

func (f *overFile) Sync() error {
	if err := f.o.injectFault(Op{Kind: Sync, Name: f.name}); err != nil {
		return err
	}
	return f.File.Sync()
}

func (f *overFile) Truncate(size int64) error {
	if err := f.o.injectFault(Op{Kind: Truncate, Name: f.name, Off: size}); err != nil {
		return err
	}
	return f.File.Truncate(size)
}

func (f *overFile) Size() (int64, error) {
	if err := f.o.injectFault(Op{Kind: Size, Name: f.name}); err != nil {
		return 0, err
	}
	return f.File.Size()
}

func (f *overFile) Close() error {
	if !f.o.untrackHandle(f.File) {
		return nil // Kill has closed it
	}
	return f.File.Close()
}
