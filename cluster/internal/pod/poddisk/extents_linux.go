package poddisk

import (
	"math"
	"os"
	"path/filepath"
	"strconv"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/internal/host/quota"
	"github.com/clusterparts/clusterparts/internal/statfs"
)

// The ioctl FS_IOC_FIEMAP, and the flags of an extent.
const (
	mapExtents = 0xc020660b

	extentLast       = 0x1
	extentDelayed    = 0x4 // it has no place on the disk yet
	extentCompressed = 0x8
	extentShared     = 0x2000
)

// extentMap is the kernel's struct fiemap.
type extentMap struct {
	start, length    uint64
	_                uint32
	mapped, capacity uint32
	_                uint32
	extents          [64]extent
}

type extent struct {
	offset, address, length int64
	_                       [2]uint64
	flags                   uint32
	_                       [3]uint32
}

// readFileClock returns the nanoseconds of the clock by which the kernel stamps files.
func readFileClock() int64 {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_REALTIME, &now) // the clock exists
	return now.Nano()
}

// enterDisk precedes the calls of measure for the files below a path.
func (a *audit) enterDisk(path string, device uint64) {
	system, _ := statfs.OfPath(path) // then files count with their blocks
	a.device, a.system = device, system.Type
}

// measure returns the bytes that a file adds to the audit. That is fewer than its blocks if XFS has allocated some
// ahead of writes, or if the file shares some with one that has been measured.
func (a *audit) measure(f file) int64 {
	mayDiffer := a.system == unix.XFS_SUPER_MAGIC || a.system == unix.BTRFS_SUPER_MAGIC
	if !mayDiffer || !f.isRegular || f.bytes == 0 {
		return f.bytes
	}

	fd, isOwn := a.findOwnDescriptor(f.id)
	if !isOwn {
		var err error
		fd, err = openSameFile(f)
		if err != nil {
			return f.bytes
		}
		defer unix.Close(fd)
	}

	bytes, err := a.addExtents(fd, f)
	if err != nil {
		return f.bytes
	}

	return min(bytes, f.bytes)
}

// findOwnDescriptor returns one that this process has for a file. To close another would end the POSIX locks of a pod
// that runs within the process.
func (a *audit) findOwnDescriptor(id fileID) (fd int, isOwn bool) {
	if a.descriptors == nil {
		a.descriptors = map[fileID]int{}
		for link := range procfs.OpenFiles(os.Getpid()) {
			f, _, _ := inspectAt(unix.AT_FDCWD, link, 0)
			a.descriptors[f.id], _ = strconv.Atoi(filepath.Base(link)) // the name is a number
		}
	}

	fd, isOwn = a.descriptors[id]
	if !isOwn {
		return 0, false
	}

	now, _, _ := inspectAt(fd, "", unix.AT_EMPTY_PATH)
	return fd, now.id == id
}

// openSameFile opens no device, and nothing else that the pod has put in the file's place.
func openSameFile(f file) (int, error) {
	flags := unix.O_PATH | unix.O_CLOEXEC
	if !f.isBehindLink {
		flags |= unix.O_NOFOLLOW
	}

	handle, err := unix.Openat(f.parent, f.name, flags, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(handle)

	now, _, _ := inspectAt(handle, "", unix.AT_EMPTY_PATH)
	if !now.isRegular || now.id.inode != f.id.inode {
		return 0, unix.ENOENT
	}

	return unix.Open("/proc/self/fd/"+strconv.Itoa(handle), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
}

// addExtents leaves out what XFS gives back by itself: the blocks beyond the end of a file that has not asked for any,
// and those that are kept for copy-on-write, which the map does not show.
func (a *audit) addExtents(fd int, f file) (sum int64, _ error) {
	end := roundToBlock(f.size)
	keepsTail := a.system != unix.XFS_SUPER_MAGIC || quota.IsPreallocated(fd)

	m := extentMap{length: math.MaxInt64}
	m.capacity = uint32(len(m.extents))
	for {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), mapExtents, uintptr(unsafe.Pointer(&m)))
		if errno != 0 {
			return 0, errno
		}

		for _, e := range m.extents[:m.mapped] {
			m.start = uint64(e.offset + e.length)
			if !keepsTail || e.flags&extentDelayed != 0 { // fallocate delays nothing
				e.length = max(min(e.length, end-e.offset), 0)
			}
			sum += a.addExtent(e)
		}

		if m.mapped == 0 || m.extents[m.mapped-1].flags&extentLast != 0 || sum >= f.bytes {
			return sum, nil
		}
	}
}

func roundToBlock(bytes int64) int64 {
	const block = 4096
	return (min(bytes, math.MaxInt64-block) + block - 1) / block * block
}

func (a *audit) addExtent(e extent) int64 {
	switch {
	case e.flags&extentShared == 0:
		return e.length
	case e.flags&extentCompressed != 0: // its length is that of the data, and would overlap its neighbours
		return a.shared.add(region{device: a.device, compressedAt: e.address}, span{0, e.length})
	}

	return a.shared.add(region{device: a.device}, span{e.address, e.address + e.length})
}
