package image

import (
	"archive/tar"
	"path"
	"path/filepath"
	"strings"
)

const (
	whiteoutPrefix = ".wh."
	opaqueWhiteout = ".wh..wh..opq"
	xattrPrefix    = "SCHILY.xattr."

	directoryBytes = 4096
	headerBytes    = 512
	maxXattrBytes  = 4000      // of one file. ext4 takes no more, and would say that the disk is full.
	maxHeaderBytes = 512 << 20 // of one layer, which are in memory until it ends
)

// entryFilter sees each entry of a layer before anything of it is written.
type entryFilter struct {
	owners       idMaps
	disk, memory allowance
	lastParent   string           // of the entry before
	sparse       map[string]int64 // the sizes of the files for punchHoles
	realNames    realNames
}

func newEntryFilter(owners idMaps, disk allowance) *entryFilter {
	return &entryFilter{
		owners:    owners,
		disk:      disk,
		sparse:    map[string]int64{},
		realNames: realNames{},
		memory:    allowance{maxHeaderBytes, tooLargef("it has too many files, or too long names")},
	}
}

// admit reports whether the entry is to be written, and may change it.
func (f *entryFilter) admit(h *tar.Header) (bool, error) {
	leavesRoot := func(name string) bool { return !filepath.IsLocal("./" + name) }
	if leavesRoot(h.Name) {
		return false, invalidf("the path %q leaves the root", h.Name)
	}
	if h.Typeflag == tar.TypeLink && leavesRoot(h.Linkname) {
		return false, invalidf("the hard link %q to %q leaves the root", h.Name, h.Linkname)
	}

	xattrs, xattrBytes := map[string]string{}, 0
	for key, value := range h.PAXRecords {
		// overlayfs would follow its own to other files. The library drops trusted.*.
		if strings.HasPrefix(key, xattrPrefix) && !strings.HasPrefix(key, xattrPrefix+"user.overlay.") {
			xattrs[strings.Clone(key)], xattrBytes = strings.Clone(value), xattrBytes+len(key)+len(value)+8
		}
	}

	if xattrBytes > maxXattrBytes {
		return false, tooLargef("%s has more than %d bytes of extended attributes", printable(h.Name), maxXattrBytes)
	}
	if f.disk.take(h.Size) != nil || f.disk.take(headerBytes+directoryBytes*f.countNewDirectories(h)) != nil {
		return false, f.disk.exceeded
	}

	if err := f.memory.take(int64(headerBytes + 2*len(h.Name) + len(h.Linkname) + xattrBytes)); err != nil {
		return false, err
	}

	if h.Typeflag == tar.TypeGNUSparse { // the reader fills its holes
		h.Typeflag = tar.TypeReg
	}

	if h.Size >= holeBytes && h.PAXRecords[commentRecord] == hasHoles {
		f.sparse[strings.Clone(h.Name)] = h.Size
	}
	if err := f.realNames.note(h); err != nil {
		return false, err
	}

	// The library keeps headers, and any string of one may be part of a megabyte of records.
	*h = tar.Header{
		Typeflag:   h.Typeflag,
		Name:       strings.Clone(h.Name),
		Linkname:   strings.Clone(h.Linkname),
		Size:       h.Size,
		Mode:       h.Mode,
		Uid:        f.owners.users.orRoot(h.Uid),
		Gid:        f.owners.groups.orRoot(h.Gid),
		ModTime:    h.ModTime,
		AccessTime: h.AccessTime,
		PAXRecords: xattrs,
	}

	// A runtime makes the devices that a container may have.
	isDevice := h.Typeflag == tar.TypeChar || h.Typeflag == tar.TypeBlock
	return !isDevice || strings.HasPrefix(path.Base(h.Name), whiteoutPrefix), nil
}

// countNewDirectories returns how many directories an entry may make: a short name can imply a thousand.
func (f *entryFilter) countNewDirectories(h *tar.Header) int64 {
	parent := h.Name + "/"
	if h.Typeflag != tar.TypeDir {
		parent = path.Dir(h.Name) + "/"
	}

	shared := 0
	for shared < min(len(parent), len(f.lastParent)) && parent[shared] == f.lastParent[shared] {
		shared++
	}

	f.lastParent = parent
	return int64(strings.Count(parent[shared:], "/"))
}
