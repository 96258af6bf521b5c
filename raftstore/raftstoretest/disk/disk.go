package disk

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// ErrPowerLost is returned by every call after a power loss. A Fault with this error cuts the power at that call.
var ErrPowerLost = errors.New("disk: power lost")

// ErrFull is returned by a write that exceeds the capacity.
var ErrFull error = syscall.ENOSPC

// Kind identifies a file system call.
type Kind uint8

// The kinds of calls.
const (
	Mkdir Kind = 1 + iota
	List
	Create
	Open
	Rename
	Remove
	SyncDir
	Lock
	Read
	Write
	WriteSync
	Sync
	Truncate
	Size
)

var kindNames = [...]string{
	"?", "mkdir", "list", "create", "open", "rename", "remove", "syncdir", "lock", "read", "write",
	"writesync", "sync", "truncate", "size",
}

func (k Kind) String() string {
	if int(k) >= len(kindNames) {
		k = 0
	}
	return kindNames[k]
}

// Changes reports whether calls of this kind modify the disk or make a change durable.
func (k Kind) Changes() bool {
	switch k {
	case Mkdir, Create, Rename, Remove, SyncDir, Write, WriteSync, Sync, Truncate:
		return true
	}
	return false
}

// Op describes a call that the disk is about to execute.
type Op struct {
	Kind Kind
	Name string
	To   string // Rename
	Off  int64  // Read, Write, WriteSync; Truncate: the size
	Len  int    // Read, Write, WriteSync
}

func (o Op) String() string {
	return fmt.Sprintf("%s %s%s [%d+%d]", o.Kind, o.Name, o.To, o.Off, o.Len)
}

// Fault is how a call fails. The zero Fault lets it succeed.
type Fault struct {
	// Err is the call's error. ErrPowerLost cuts the power: all later calls fail too, and this call's data counts as
	// not synced.
	Err error
	// Bytes is how much of a failed write still reaches the file: visibly for a Write, durably for a WriteSync.
	Bytes int
	// Clean mimics Linux after a failed sync: the data stays readable but is marked clean, so that no later sync makes
	// it durable.
	Clean bool
}

// Disk is an in-memory wal.FS with fault injection. A Disk is safe for concurrent use.
type Disk struct {
	mu       sync.Mutex
	fault    func(Op) Fault
	capacity int64 // 0: no limit
	used     int64
	dirs     map[string]bool
	names    map[string]*inode // visible directory entries
	durable  map[string]*inode // entries that survive a power loss
	renames  []dirChange       // unsynced changes that lead from durable to names, oldest first
	locks    map[string]bool
	open     int
	dead     bool
}

// dirChange is the creation, renaming or removal of a directory entry.
type dirChange struct {
	dir      string
	from, to string // from "": create to; to "": remove from
	node     *inode
}

type inode struct {
	data    contents // visible contents
	durable contents // as of the last sync
	pending []pendingWrite
}

type pendingWrite struct {
	off  int64
	data []byte // read only; nil: a truncation to off
}

// New returns an empty disk.
func New() *Disk {
	return &Disk{
		dirs:    map[string]bool{},
		names:   map[string]*inode{},
		durable: map[string]*inode{},
		locks:   map[string]bool{},
	}
}

// Intercept installs f, which is called before each call and decides whether it fails; nil removes it. f runs without a
// lock held, so it may block (a slow disk) and inspect the disk.
func (d *Disk) Intercept(f func(Op) Fault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault = f
}

// SetCapacity bounds the bytes in all files; a write beyond returns ErrFull. 0: no bound.
func (d *Disk) SetCapacity(bytes int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.capacity = bytes
}

// Used returns the total size of all files.
func (d *Disk) Used() int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.used
}

// OpenFiles returns the number of open files and locks.
func (d *Disk) OpenFiles() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.open
}

// Names returns the names of all files, sorted.
func (d *Disk) Names() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Sorted(maps.Keys(d.names))
}

// ReadFile returns a file's contents.
func (d *Disk) ReadFile(name string) ([]byte, error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	n := d.names[name]
	if n == nil {
		return nil, notExistError("read", name)
	}
	if n.data.head == nil && n.data.size == 0 {
		return nil, nil
	}

	data := make([]byte, n.data.size)
	copy(data, n.data.head)
	return data, nil
}

// WriteFile durably creates or replaces a file, for tests that corrupt one. nil data removes the file.
func (d *Disk) WriteFile(name string, data []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if old := d.names[name]; old != nil {
		d.used -= old.data.size
	}

	if data == nil {
		delete(d.names, name)
		delete(d.durable, name)
		return
	}

	given := contents{data, int64(len(data))}
	n := &inode{data: given.clone(), durable: given.clone()}
	d.used += int64(len(data))
	d.dirs[filepath.Dir(name)] = true
	d.names[name], d.durable[name] = n, n
}

// Kill simulates kill -9. Further calls on d return ErrPowerLost. The returned disk has all writes, synced or not.
func (d *Disk) Kill() *Disk {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.dead = true
	copies := map[*inode]*inode{}
	copyOf := func(n *inode) *inode {
		if copies[n] == nil {
			copies[n] = n.clone()
		}
		return copies[n]
	}

	out := New()
	maps.Copy(out.dirs, d.dirs)
	for name, n := range d.names {
		out.names[name] = copyOf(n)
		out.used += n.data.size
	}

	for name, n := range d.durable {
		out.durable[name] = copyOf(n)
	}

	for _, c := range d.renames {
		if c.node != nil {
			c.node = copyOf(c.node)
		}
		out.renames = append(out.renames, c)
	}

	return out
}

// Crash simulates a power loss. Further calls on d return ErrPowerLost. The returned disk is the state after the
// reboot. rng decides the fate of each unsynced change; if it is nil, all are lost.
func (d *Disk) Crash(rng *rand.Rand) *Disk {
	d = d.Kill()
	if rng != nil { // a journal preserves order, so a prefix survives
		for _, c := range d.renames[:rng.Intn(len(d.renames)+1)] {
			c.applyToEntries(d.durable)
		}
	}

	out := New()
	maps.Copy(out.dirs, d.dirs)
	for name, n := range d.durable {
		n.dropUnsyncedWrites(rng)
		m := &inode{data: n.durable, durable: n.durable.clone()}
		out.names[name], out.durable[name] = m, m
		out.used += m.data.size
	}

	return out
}

func (c *dirChange) applyToEntries(names map[string]*inode) {
	if c.from != "" {
		delete(names, c.from)
	}
	if c.to != "" {
		names[c.to] = c.node
	}
}

func (n *inode) clone() *inode {
	return &inode{data: n.data.clone(), durable: n.durable.clone(), pending: slices.Clone(n.pending)}
}

// sector is the unit of atomic writes.
const sector = 512

// dropUnsyncedWrites decides which unsynced writes survive.
func (n *inode) dropUnsyncedWrites(rng *rand.Rand) {
	if rng == nil {
		return
	}

	for _, w := range n.pending {
		switch k := rng.Intn(4); {
		case k == 0: // lost
		case w.data == nil || k == 1: // complete
			w.applyToContents(&n.durable)
		case k == 2: // a prefix
			w.data = w.data[:rng.Intn(len(w.data)+1)]
			w.applyToContents(&n.durable)
		default: // some sectors
			for from := int64(0); from < int64(len(w.data)); {
				to := min((w.off+from)/sector*sector+sector-w.off, int64(len(w.data)))
				if rng.Intn(2) == 0 {
					part := pendingWrite{w.off + from, w.data[from:to]}
					part.applyToContents(&n.durable)
				}
				from = to
			}
		}
	}
}

func (w *pendingWrite) applyToContents(c *contents) {
	if w.data == nil {
		c.truncateTo(w.off)
	} else if len(w.data) > 0 {
		c.writeRange(w.data, w.off)
	}
}

// runCall consults the interceptor and, unless that injects a fault, calls f with mu held.
func (d *Disk) runCall(op Op, f func() error) error {
	d.mu.Lock()
	hook := d.fault
	d.mu.Unlock()

	var ft Fault
	if hook != nil {
		ft = hook(op)
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	if d.dead {
		return ErrPowerLost
	}
	if ft.Err == nil {
		return f()
	}

	d.dead = errors.Is(ft.Err, ErrPowerLost)
	return &injectedError{ft, op}
}

// injectedError is the error of a call that a Fault has hit.
type injectedError struct {
	Fault
	op Op
}

func (f *injectedError) Error() string { return fmt.Sprintf("disk: %v: %v", f.op, f.Err) }
func (f *injectedError) Unwrap() error { return f.Err }

func notExistError(op, name string) error {
	return &fs.PathError{Op: op, Path: name, Err: fs.ErrNotExist}
}

// MkdirAll implements wal.FS. Directories are durable at once.
func (d *Disk) MkdirAll(dir string) error {
	return d.runCall(Op{Kind: Mkdir, Name: dir}, func() error {
		d.dirs[filepath.Clean(dir)] = true
		return nil
	})
}

// List implements wal.FS.
func (d *Disk) List(dir string) (names []string, err error) {
	err = d.runCall(Op{Kind: List, Name: dir}, func() error {
		if !d.dirs[filepath.Clean(dir)] {
			return notExistError("list", dir)
		}

		for name := range d.names {
			if filepath.Dir(name) == filepath.Clean(dir) {
				names = append(names, filepath.Base(name))
			}
		}

		slices.Sort(names)
		return nil
	})

	return names, err
}

func (d *Disk) recordDirChange(c dirChange) {
	c.applyToEntries(d.names)
	c.dir = filepath.Dir(cmp.Or(c.to, c.from))
	d.renames = append(d.renames, c)
}

// Create implements wal.FS.
func (d *Disk) Create(name string) (f wal.File, err error) {
	err = d.runCall(Op{Kind: Create, Name: name}, func() error {
		if !d.dirs[filepath.Dir(name)] {
			return notExistError("create", name)
		}

		n := d.names[name]
		if n == nil {
			n = &inode{}
			d.recordDirChange(dirChange{to: name, node: n})
		}

		if n.data.size > 0 {
			d.used -= n.data.size
			n.data = contents{}
			n.pending = append(n.pending, pendingWrite{})
		}

		f = d.newFileHandle(name, n)
		return nil
	})

	return f, err
}

// Open implements wal.FS.
func (d *Disk) Open(name string) (f wal.File, err error) {
	err = d.runCall(Op{Kind: Open, Name: name}, func() error {
		n := d.names[name]
		if n == nil {
			return notExistError("open", name)
		}
		f = d.newFileHandle(name, n)
		return nil
	})
	return f, err
}

// Rename implements wal.FS.
func (d *Disk) Rename(from, to string) error {
	return d.runCall(Op{Kind: Rename, Name: from, To: to}, func() error {
		n := d.names[from]
		if n == nil {
			return notExistError("rename", from)
		}
		if old := d.names[to]; old != nil && old != n {
			d.used -= old.data.size
		}
		d.recordDirChange(dirChange{from: from, to: to, node: n})
		return nil
	})
}

// Remove implements wal.FS. A file that is open stays readable.
func (d *Disk) Remove(name string) error {
	return d.runCall(Op{Kind: Remove, Name: name}, func() error {
		n := d.names[name]
		if n == nil {
			return notExistError("remove", name)
		}
		d.used -= n.data.size
		d.recordDirChange(dirChange{from: name})
		return nil
	})
}

// SyncDir implements wal.FS.
func (d *Disk) SyncDir(dir string) error {
	return d.runCall(Op{Kind: SyncDir, Name: dir}, func() error {
		var left []dirChange
		for _, c := range d.renames {
			if c.dir == filepath.Clean(dir) {
				c.applyToEntries(d.durable)
			} else {
				left = append(left, c)
			}
		}

		d.renames = left
		return nil
	})
}

// Lock implements wal.FS.
func (d *Disk) Lock(name string) (c wal.Lock, err error) {
	err = d.runCall(Op{Kind: Lock, Name: name}, func() error {
		if !d.dirs[filepath.Dir(name)] {
			return notExistError("lock", name)
		}
		if d.locks[name] {
			return fmt.Errorf("disk: locking %s: %w", name, wal.ErrLocked)
		}

		d.locks[name] = true
		d.open++
		c = &lock{d: d, name: name}
		return nil
	})

	return c, err
}

type lock struct {
	d    *Disk
	name string
	once sync.Once
}

// Check implements wal.Lock. Directories stay.
func (l *lock) Check() error { return nil }

func (l *lock) Close() error {
	l.once.Do(func() {
		l.d.mu.Lock()
		defer l.d.mu.Unlock()
		delete(l.d.locks, l.name)
		l.d.open--
	})
	return nil
}
