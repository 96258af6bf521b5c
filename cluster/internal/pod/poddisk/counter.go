package poddisk

import (
	"maps"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/host/quota"
)

const (
	// maxRemembered bounds the memory of a count to about 10 MB.
	maxRemembered = 200_000
	// largeFile is the size in bytes from which a file with one name is remembered. It may be moved during the count.
	largeFile = 1 << 20
)

// Counter adds up trees of files. What it has counted once, it does not count again. It follows no symbolic link,
// enters no mount, and skips what it cannot read. Only ByDevice may be called while another method runs.
type Counter struct {
	seen   map[fileID]struct{}
	buffer []byte // for the entries of a directory
	audit  *audit // nil for a first count

	mu       sync.Mutex
	byDevice map[uint64]Amount
}

type fileID struct{ device, inode uint64 }

type file struct {
	id           fileID
	bytes, names int64
	isDir        bool

	// An audit needs the rest, which only Linux has.
	isRegular     bool
	size          int64
	born, changed int64 // by readFileClock; 0: unknown
	parent        int   // the descriptor of the directory that has name
	name          string
	isBehindLink  bool // name is a link to follow, as in /proc
}

// mayRecur reports whether a count is likely to meet the file again, or would be far off if it did.
func (f file) mayRecur() bool { return f.isDir || f.names > 1 || f.bytes >= largeFile }

// deletedFile is one without a name that a process still holds.
type deletedFile struct {
	file
	volume string // the directory of its volume; "" in a writable layer
}

// NewCounter returns one that has counted nothing.
func NewCounter() *Counter {
	return &Counter{seen: map[fileID]struct{}{}, byDevice: map[uint64]Amount{}}
}

// ByDevice returns all that has been counted so far.
func (c *Counter) ByDevice() map[uint64]Amount {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.byDevice)
}

func (c *Counter) record(device uint64, more Amount) {
	c.mu.Lock()
	defer c.mu.Unlock()

	sum := c.byDevice[device]
	add(&sum, more)
	c.byDevice[device] = sum
}

// take returns what a file adds to the count, and whether the file is new. The top of a tree is always remembered,
// since the directory that has it may be counted later.
func (c *Counter) take(f file, isTop bool) (used Amount, isNew bool) {
	if _, isCounted := c.seen[f.id]; isCounted {
		return Amount{}, false
	}

	if c.audit != nil && !f.isDir {
		return c.takeAudited(f, isTop), true
	}

	used = Amount{Bytes: f.bytes, Inodes: 1}
	switch {
	case isTop || f.mayRecur() && len(c.seen) < maxRemembered:
		c.seen[f.id] = struct{}{}
	case !f.isDir && f.names > 1: // each of its names brings a share
		used.Bytes /= f.names
	}

	return used, true
}

// addProject takes the kernel's count for the directories of a project. It reports whether the kernel has one.
func (c *Counter) addProject(p quota.Project, dirs ...string) (Amount, bool) {
	if c.audit != nil { // a quota has the blocks of each file, as a first count does
		return Amount{}, false
	}

	used, err := p.Used()
	if err != nil {
		return Amount{}, false
	}

	for _, dir := range dirs {
		if top, exists := inspectPath(dir); exists {
			c.seen[top.id] = struct{}{}
		}
	}

	c.record(p.Device, used)
	return used, true
}

// addImages counts so many bytes in place of the files that hold a file system.
func (c *Counter) addImages(bytes int64, paths []string) {
	for _, path := range paths {
		if image, exists := inspectPath(path); exists {
			c.seen[image.id] = struct{}{}
			c.record(diskOf(path, image), Amount{Bytes: bytes})
			bytes = 0
		}
	}
}

// addDeleted counts a file for the file system of dir.
func (c *Counter) addDeleted(f deletedFile, dir string) Amount {
	top, exists := inspectPath(dir)
	if !exists {
		return Amount{}
	}

	device := diskOf(dir, top)
	if c.audit != nil {
		c.audit.enterDisk(dir, device)
	}

	// An overlayfs shows the file with a device of its own, and the count may have met the file before it was deleted.
	f.id.device = top.id.device
	used, _ := c.take(f.file, true)
	c.record(device, used)
	return used
}
