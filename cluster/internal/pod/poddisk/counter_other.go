//go:build !linux

package poddisk

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
)

// Add counts a file, or a directory with all that is in it. It returns early when ctx ends. It goes by paths, since
// nothing isolates a pod on this system.
func (c *Counter) Add(ctx context.Context, root string) (sum Amount) {
	top, exists := inspectPath(root)
	if !exists {
		return sum
	}

	_ = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		f, exists := inspectPath(path)
		if err != nil || !exists {
			return ctx.Err()
		}

		var used Amount
		isNew := false
		if f.id.device == top.id.device {
			used, isNew = c.take(f, path == root)
		}
		if !isNew && entry.IsDir() {
			return filepath.SkipDir
		}

		c.record(top.id.device, used)
		add(&sum, used)
		return ctx.Err()
	})

	return sum
}

func diskOf(_ string, f file) uint64 { return f.id.device }

// DeviceOf returns what tells the file system of dir from others.
func DeviceOf(dir string) (device uint64, exists bool) {
	info, err := os.Stat(dir)
	if err != nil {
		return 0, false
	}
	return describeFile(dir, info).id.device, true
}

func inspectPath(path string) (file, bool) {
	info, err := os.Lstat(path)
	if err != nil {
		return file{}, false
	}
	return describeFile(path, info), true
}

func findDeleted(context.Context, []int, []string) []deletedFile { return nil }

// isLocal cannot tell on this system.
func isLocal(string) bool { return true }

// An audit knows neither the times nor the extents of files on this system.
func readFileClock() int64              { return 0 }
func (*audit) enterDisk(string, uint64) {}
func (*audit) measure(f file) int64     { return f.bytes }
