package manifests

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// Files detects, by polling, when manifests need to be reloaded.
type Files struct {
	paths      []string
	read, seen string // fingerprints at the last reload and at the last poll
	waits      int
}

// NewFiles must be called before the first read. Directories are watched recursively; standard input ("-") never
// changes.
func NewFiles(paths ...string) *Files {
	now := fingerprintFiles(paths)
	return &Files{paths: paths, read: now, seen: now}
}

// Changed reports whether to reload now: once changed files are stable between two polls, or at every tenth poll if
// they keep changing.
func (f *Files) Changed() bool { return f.shouldReload(fingerprintFiles(f.paths)) }

func (f *Files) shouldReload(now string) bool {
	written := now == f.seen
	f.seen = now
	if now == f.read {
		f.waits = 0
		return false
	}

	f.waits++
	if !written && f.waits < 10 {
		return false
	}

	f.read, f.waits = now, 0
	return true
}

// fingerprintFiles returns a string that changes with the name, size or modification time of any file under paths.
func fingerprintFiles(paths []string) string {
	var text strings.Builder
	for _, path := range paths {
		if to, err := filepath.EvalSymlinks(path); err == nil {
			path = to
		}

		_ = filepath.WalkDir(path, func(path string, _ fs.DirEntry, err error) error {
			if err != nil {
				return nil // its absence changes the fingerprint
			}
			if info, err := os.Stat(path); err == nil { // follows symbolic links
				fmt.Fprintln(&text, path, info.Size(), info.ModTime().UnixNano())
			}
			return nil
		})
	}

	return text.String()
}
