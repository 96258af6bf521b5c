//go:build !linux && !darwin && !freebsd

package poddisk

import (
	"hash/fnv"
	"io/fs"
)

// describeFile tells files apart by their paths.
func describeFile(path string, info fs.FileInfo) file {
	hash := fnv.New64a()
	hash.Write([]byte(path))
	return file{id: fileID{inode: hash.Sum64()}, bytes: info.Size(), names: 1, isDir: info.IsDir()}
}
