//go:build !linux && !darwin && !freebsd

package pressure

import "io/fs"

func measureDisk(string, *Room) bool { return false }

func inspectFile(info fs.FileInfo) (device uint64, bytes int64) { return 0, info.Size() }
