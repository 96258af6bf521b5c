//go:build darwin || freebsd

package poddisk

import (
	"io/fs"
	"syscall"
)

//nolint:unconvert // the types vary
func describeFile(_ string, info fs.FileInfo) file {
	s := info.Sys().(*syscall.Stat_t)
	id := fileID{uint64(s.Dev), uint64(s.Ino)}
	return file{id: id, bytes: int64(s.Blocks) * 512, names: int64(s.Nlink), isDir: info.IsDir()}
}
