package crilog

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// rotatedFormat is the kubelet's. Shippers follow a file through its renaming, and their patterns leave out the new
	// name.
	rotatedFormat = "20060102-150405"

	// keptRuns bounds the files of a container that restarts often and says little.
	keptRuns = 20

	fileMode = 0o640
)

// fileName is the name of one of a container's files.
type fileName struct {
	run     int
	rotated time.Time // zero for the file that the run writes, or wrote last
}

func (n fileName) String() string {
	name := strconv.Itoa(n.run) + ".log"
	if n.isRotated() {
		name += "." + n.rotated.Format(rotatedFormat)
	}
	return name
}

func (n fileName) isRotated() bool { return !n.rotated.IsZero() }

func parseFileName(name string) (n fileName, valid bool) {
	run, rest, _ := strings.Cut(name, ".log")
	number, err := strconv.ParseUint(run, 10, 31)
	if err != nil {
		return n, false
	}

	n.run = int(number)
	n.rotated, _ = time.Parse("."+rotatedFormat, rest) // the comparison finds any other ending
	return n, n.String() == name
}

func compareFileNames(a, b fileName) int {
	switch {
	case a.run != b.run:
		return cmp.Compare(a.run, b.run)
	case a.isRotated() && b.isRotated():
		return a.rotated.Compare(b.rotated)
	case a.isRotated():
		return -1
	}
	return 1
}

// listFiles returns the files of a container, the oldest first. A missing directory has none.
func listFiles(dir string) (names []fileName, _ error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	for _, entry := range entries {
		if name, valid := parseFileName(entry.Name()); valid && entry.Type().IsRegular() {
			names = append(names, name)
		}
	}

	slices.SortFunc(names, compareFileNames)
	return names, nil
}

// File is one of a container's files.
type File struct {
	Path      string
	IsRotated bool // a later file has the end of its run
}

// Files returns those in a container's directory, the oldest first. What others have put there is left out.
func Files(dir string) (files []File) {
	names, _ := listFiles(dir) // somebody may have cleared /var/log
	for _, name := range names {
		files = append(files, File{filepath.Join(dir, name.String()), name.isRotated()})
	}
	return files
}

// LastRun returns the number of the last run that has a file in a container's directory, or -1.
func LastRun(dir string) int {
	names, _ := listFiles(dir) // then no run can be read
	if len(names) == 0 {
		return -1
	}
	return names[len(names)-1].run
}

// Target says where and within which bounds one run of a container is logged.
type Target struct {
	Dir      string `json:"dir"` // of the container, as an absolute path
	Run      int    `json:"run"`
	FileSize int64  `json:"fileSize"` // in bytes, at which a file is rotated
	Files    int    `json:"files"`    // how many of that size all runs together keep, with the one that is written
	// Owner is that of the directory above Dir, if the log is published.
	Owner Owner `json:"owner,omitzero"`
}

func (t Target) path(name fileName) string { return filepath.Join(t.Dir, name.String()) }

func (t Target) current() string { return t.path(fileName{run: t.Run}) }

// renameCurrent gives the file a name after all others, also within one second and after the clock was set back.
func (t Target) renameCurrent(now time.Time) error {
	names, err := listFiles(t.Dir)
	if err != nil {
		return err
	}

	next := fileName{t.Run, now.UTC().Truncate(time.Second)}
	for _, name := range names {
		if name.run == t.Run && !name.rotated.Before(next.rotated) {
			next.rotated = name.rotated.Add(time.Second)
		}
	}

	return renameAndReplace(t.current(), t.path(next))
}

// renameAndReplace renames a file, and puts an empty one in its place within the same step. Fluent Bit looks for that
// successor once, when the kernel reports the renaming, and then not for a minute, in which it may miss whole files.
// Where the disk is full or cannot exchange names, the file is only renamed.
func renameAndReplace(from, to string) error {
	successor, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, fileMode)
	if err != nil {
		return os.Rename(from, to)
	}
	successor.Close()

	if exchangeFiles(from, to) == nil {
		return nil
	}

	_ = os.Remove(to) // readers skip it if it stays
	return os.Rename(from, to)
}

// removeSurplus removes the oldest files, until the current one has room to grow to its full size.
func (t Target) removeSurplus() {
	names, _ := listFiles(t.Dir) // the next rotation tries again
	room, runs := int64(t.Files-1)*t.FileSize, 1
	surplus := len(names)
	for ; surplus > 0; surplus-- {
		name := names[surplus-1]
		if name.isRotated() {
			room -= t.FileSize
		} else if name.run != t.Run {
			room -= min(sizeOf(t.path(name)), t.FileSize)
			runs++
		}

		if room < 0 || runs > keptRuns {
			break
		}
	}

	// A reader that has lost its file counts on all older ones being gone.
	for _, name := range names[:surplus] {
		if name != (fileName{run: t.Run}) {
			_ = os.Remove(t.path(name))
		}
	}
}

func sizeOf(path string) int64 {
	info, err := os.Lstat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}

func isFileAt(file *os.File, path string) bool {
	open, openErr := file.Stat()
	named, namedErr := os.Lstat(path)
	return openErr == nil && namedErr == nil && os.SameFile(open, named)
}
