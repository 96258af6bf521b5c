// Package mountpoint keeps files off the disk that lies below the mount point of another disk, while that other disk is
// not mounted. On systems other than Linux it finds only links that lead nowhere.
package mountpoint

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
)

// expectation says that a disk belongs at a point. The reason follows "although" in a message.
type expectation struct{ point, reason string }

// Check fails if the machine's configuration puts a path on a disk that is not mounted. The path need not exist.
func Check(path string) error { return check(path, readConfigured("/etc")) }

func check(path string, expected []expectation) error {
	at, err := locate(path)
	if err != nil || at.mount == "" {
		return err
	}

	for _, e := range expected {
		// Other points are not resolved, since their disks may hang.
		if !Contains(e.point, at.absolute) && !Contains(e.point, at.resolved) {
			continue
		}

		disk, err := locate(e.point)
		if err != nil {
			return err
		}
		if disk.mount != disk.resolved && !Contains(disk.resolved, at.mount) {
			return fmt.Errorf("no disk is mounted at %s, although %s", e.point, e.reason)
		}
	}

	return nil
}

// Contains reports whether a path is a directory or lies below it, by their names alone.
func Contains(dir, path string) bool {
	relative, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(relative)
}

// location is where a path is, or would be if it were created.
type location struct {
	absolute string
	resolved string // without links
	mount    string // the point of the mount that has it; "" if the system does not tell
}

func locate(path string) (at location, err error) {
	at.absolute, err = filepath.Abs(path)
	if err != nil {
		return at, err
	}

	_, _ = os.Stat(at.absolute + "/.") // an automounter acts only when its directory is entered
	at.resolved, err = resolve(at.absolute)

	mounts, _ := mountinfo.ReadOwn() // only Linux has them
	at.mount = mountinfo.Find(mounts, at.resolved).Point
	return at, err
}

// resolve follows the links in the part of a path that exists.
func resolve(path string) (string, error) {
	resolved, err := filepath.EvalSymlinks(path)
	if !errors.Is(err, fs.ErrNotExist) || filepath.Dir(path) == path {
		return resolved, err
	}
	if target, err := os.Readlink(path); err == nil {
		return "", fmt.Errorf("%s is a link to %s, which does not exist", path, target)
	}

	parent, err := resolve(filepath.Dir(path))
	return filepath.Join(parent, filepath.Base(path)), err
}

// readConfigured returns the mounts of fstab and of the administrator's units. A machine may have neither.
func readConfigured(etc string) (all []expectation) {
	read := func(file string, findPoint func(line string) string) {
		text, _ := os.ReadFile(file)
		for line := range strings.Lines(string(text)) {
			if point := findPoint(line); filepath.IsAbs(point) {
				all = append(all, expectation{filepath.Clean(point), file + " has one there"})
			}
		}
	}

	read(filepath.Join(etc, "fstab"), findPointInFstab)

	units, _ := filepath.Glob(filepath.Join(etc, "systemd", "system", "*.mount"))
	for _, unit := range units {
		read(unit, findPointInUnit)
	}

	return all
}

func findPointInFstab(line string) string {
	fields := strings.Fields(line)
	if len(fields) < 2 || strings.HasPrefix(fields[0], "#") {
		return ""
	}
	return strings.ReplaceAll(fields[1], `\040`, " ")
}

func findPointInUnit(line string) string {
	key, value, _ := strings.Cut(line, "=")
	if strings.TrimSpace(key) != "Where" {
		return ""
	}
	return strings.TrimSpace(value)
}
