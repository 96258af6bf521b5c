package poddisk

import "github.com/clusterparts/clusterparts/internal/statfs"

// MeasureDisk returns the figures of the file system of dir, or zeros. Free is what a user who is not root can have.
func MeasureDisk(dir string) (size, free, used Amount) {
	disk, err := statfs.OfPath(dir)
	if err != nil {
		return size, free, used
	}

	size = Amount{Bytes: disk.Size, Inodes: disk.Inodes}
	free = Amount{Bytes: disk.Available, Inodes: disk.FreeInodes}
	used = Amount{Bytes: disk.Used, Inodes: disk.Inodes - disk.FreeInodes}
	return size, free, used
}
