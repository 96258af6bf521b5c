package container

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
	"github.com/clusterparts/clusterparts/cluster/internal/host/remotefs"
)

// place names a file in the same way in every mount namespace, until the machine restarts.
type place struct {
	device    string
	path      string // within the file system; it follows a rename
	isDeleted bool
}

func placeOf(m mountinfo.Mount) place {
	path, isDeleted := strings.CutSuffix(m.Root, "//deleted")
	return place{m.Device, path, isDeleted}
}

func (p place) contains(other place) bool {
	return p.device == other.device && isAtOrBelow(other.path, p.path)
}

func isAtOrBelow(path, dir string) bool {
	return strings.HasPrefix(path+"/", strings.TrimSuffix(dir, "/")+"/")
}

// mountTable is the mounts of one process.
type mountTable []mountinfo.Mount

// findAbove returns the mount that a path without links is in, or the zero value. It touches no file.
func (t mountTable) findAbove(path string) (found mountinfo.Mount) {
	for _, m := range t {
		if isAtOrBelow(path, m.Point) && len(m.Point) >= len(found.Point) {
			found = m
		}
	}
	return found
}

// findMountOf returns the mount that has a file of this process, or the zero value.
func (t mountTable) findMountOf(file string) mountinfo.Mount {
	var stat unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, file, 0, unix.STATX_MNT_ID, &stat) != nil {
		return mountinfo.Mount{}
	}

	for _, m := range t {
		if m.ID == stat.Mnt_id {
			return m
		}
	}

	return mountinfo.Mount{}
}

// listPlaces returns the place of a file of this process, and then those of the mounts below it. It returns none for a
// file that it cannot find.
func (t mountTable) listPlaces(path string) []place {
	path, err := filepath.EvalSymlinks(path)
	mount := t.findMountOf(path)
	if err != nil || mount.Device == "" {
		return nil
	}

	places := []place{{device: mount.Device, path: filepath.Join(mount.Root, strings.TrimPrefix(path, mount.Point))}}
	for _, m := range t {
		if m.Point != path && isAtOrBelow(m.Point, path) {
			places = append(places, placeOf(m))
		}
	}

	return places
}

// describe says where an operator finds a place.
func (t mountTable) describe(p place) string {
	if p.isDeleted {
		return "a directory that has been deleted"
	}

	description := fmt.Sprintf("%s of the device %s, which is not mounted", p.path, p.device)
	var visible []string
	for _, m := range t {
		if !placeOf(m).contains(p) {
			continue
		}

		path := filepath.Join(m.Point, strings.TrimPrefix(p.path, m.Root))
		if !remotefs.IsRemote(t.findAbove(path)) && t.findMountOf(path).ID == m.ID {
			visible = append(visible, path)
		}
		description = path + ", which another mount hides"
	}

	if len(visible) == 0 {
		return description
	}

	// Bind mounts give several ways there.
	return slices.MinFunc(visible, func(a, b string) int { return len(a) - len(b) })
}
