package podlog

import (
	"os"
	"path/filepath"
)

// Rotation is what another process needs to keep a log within its bounds, also while the node process is away. Whoever
// moves bytes between a log's files, or reads them, holds a lock on the file "log".
type Rotation struct {
	Dir      string `json:"dir"`
	FileSize int64  `json:"fileSize"`
	Files    int    `json:"files"`
}

// Rotation returns that of this log.
func (l *podLog) Rotation() Rotation {
	dir, _ := filepath.Abs(l.dir) // without a working directory, Try fails
	return Rotation{dir, l.logs.FileSize, l.logs.Files}
}

// Try notes the time of the last write, and rotates the log if it has outgrown its size. It fails rather than wait for
// the node process, which may be stalled.
func (r Rotation) Try() error {
	file, err := os.OpenFile(filepath.Join(r.Dir, logFile), os.O_RDWR|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer file.Close()

	if err := lockFile(file, false); err != nil {
		return err
	}
	defer unlockFile(file)

	l := &podLog{logs: &Logs{FileSize: r.FileSize, Files: r.Files}, dir: r.Dir, file: file}
	l.layout, err = readLayout(r.Dir)
	if err != nil {
		return err
	}

	return l.moveSurplus()
}

// lockFiles keeps other processes from rotating an open log, and takes in what they have done.
func (l *podLog) lockFiles() (unlock func()) {
	if lockFile(l.file, true) != nil { // then they cannot rotate either
		return func() {}
	}
	if l.mayBeRotated() {
		// The directory may be half removed, or another placement's by now.
		if found, err := readLayout(l.dir); err == nil && found.base+found.hole > l.base+l.hole && l.isInPlace() {
			l.layout = found
		}
	}

	return func() { unlockFile(l.file) }
}

// mayBeRotated spares the reading of a thousand segments. A rotation adds the next one, unless it has dropped that and
// all before it.
func (l *podLog) mayBeRotated() bool {
	exists := func(s segment) bool {
		_, err := os.Lstat(l.segmentPath(s))
		return err == nil
	}
	return len(l.segments) == 0 || exists(segment{start: l.base + l.hole}) || !exists(l.segments[len(l.segments)-1])
}

func (l *podLog) isInPlace() bool {
	open, openErr := l.file.Stat()
	named, namedErr := os.Stat(l.file.Name())
	return openErr == nil && namedErr == nil && os.SameFile(open, named)
}
