//go:build !linux && !darwin && !freebsd

package poddisk

import (
	"hash/fnv"
	"io/fs"
)

// MeasureDisk returns zeros on this system.
func MeasureDisk(string) (size, free, used Amount) { return size, free, used }

// describeFile tells files apart by their paths.
func describeFile(path string, info fs.FileInfo) file {
	hash := fnv.New64a()
	hash.Write([]byte(path))
	return file{id: fileID{inode: hash.Sum64()}, bytes: info.Size(), names: 1, isDir: info.IsDir()}
}
