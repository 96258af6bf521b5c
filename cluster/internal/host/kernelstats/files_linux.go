package kernelstats

import (
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/nodestats"
	"github.com/clusterparts/clusterparts/internal/statfs"
)

// readShort is for a file that the kernel returns whole in one read. The result is nil for a file that cannot be read,
// and is valid until the next read.
func (r *Reader) readShort(path string) []byte { return r.readFile(path, true) }

// readLong is readShort for a list, of which the kernel returns a page at a time.
func (r *Reader) readLong(path string) []byte { return r.readFile(path, false) }

func (r *Reader) readFile(path string, isWholeAtOnce bool) []byte {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)

	for size := 0; ; {
		n, err := unix.Read(fd, r.buffer[size:])
		if err != nil {
			return nil
		}

		size += n
		if size == len(r.buffer) {
			r.buffer = slices.Concat(r.buffer, r.buffer)
		} else if n == 0 || isWholeAtOnce {
			return r.buffer[:size]
		}
	}
}

// statFilesystem returns nil unless dir is a directory.
func statFilesystem(dir string) *nodestats.Filesystem {
	var file unix.Stat_t
	if unix.Stat(dir, &file) != nil || file.Mode&unix.S_IFMT != unix.S_IFDIR {
		return nil
	}

	disk, err := statfs.OfPath(dir)
	if err != nil {
		return nil
	}

	f := &nodestats.Filesystem{
		Capacity:   disk.Size,
		Used:       disk.Used,
		Available:  disk.Available,
		Inodes:     disk.Inodes,
		FreeInodes: disk.FreeInodes,
	}

	device := uint64(file.Dev) //nolint:unconvert // the type differs between architectures
	names := Reader{devices: map[string]string{}}
	name := names.nameDevice(fmt.Sprintf("%d:%d", unix.Major(device), unix.Minor(device)))
	if strings.HasPrefix(name, "/") {
		f.Device = name
	}

	return f
}
