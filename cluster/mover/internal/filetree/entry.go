// Package filetree copies the files of a claim: to another node, sending only what differs, and into or out of an
// archive. It keeps owners, modes, modification times, extended attributes, links and holes.
//
// Nothing is trusted: not the files, which a pod may change at any time, nor the other node, nor an archive. All access
// goes through an os.Root, and nothing is read or written through a symbolic link.
package filetree

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io/fs"
	"math"
	"path"
	"strings"
)

var (
	// ErrDamaged means that an archive, or what another node has sent, is incomplete or invalid.
	ErrDamaged = errors.New("the data is damaged or incomplete")
	// ErrNoRoom means that a disk has too few free bytes or inodes.
	ErrNoRoom = errors.New("there is not enough room")
	// ErrChanged means that files have changed while they were read.
	ErrChanged = errors.New("the files have changed while they were read")
)

// The kinds of entries, as tar has them.
const (
	kindFile      = tar.TypeReg
	kindDirectory = tar.TypeDir
	kindSymlink   = tar.TypeSymlink
	kindHardLink  = tar.TypeLink
	kindFIFO      = tar.TypeFifo
	// kindWhiteout is the character device 0:0, with which overlayfs marks a deleted file. Other devices are left out,
	// since they would give access to the hardware of the next machine.
	kindWhiteout = tar.TypeChar
)

const (
	maxPathBytes  = 4096
	maxXattrBytes = 512 << 10 // of one entry
	modeBits      = fs.ModePerm | fs.ModeSetuid | fs.ModeSetgid | fs.ModeSticky
)

// entry is a file without its contents.
type entry struct {
	// Path has slashes, and is "." for the top. Target is the text of a symbolic link, or the Path of the file that a
	// hard link shares. Neither need be UTF-8.
	Path   string `json:"-"`
	Target string `json:"-"`

	Kind    byte        `json:"kind"`
	Mode    fs.FileMode `json:"mode,omitempty"`
	UID     int64       `json:"uid,omitempty"`
	GID     int64       `json:"gid,omitempty"`
	Seconds int64       `json:"seconds,omitempty"` // of the modification time
	Nanos   int64       `json:"nanos,omitempty"`
	Size    int64       `json:"size,omitempty"`
	Xattrs  []xattr     `json:"xattrs,omitempty"` // sorted by name
}

type xattr struct {
	Name  []byte `json:"name"`
	Value []byte `json:"value,omitempty"`
}

// encodedEntry is an entry whose names survive JSON.
type encodedEntry struct {
	Path   []byte `json:"path"`
	Target []byte `json:"target,omitempty"`
	Rest   entry  `json:"rest"`
}

func (e entry) encode() *encodedEntry {
	return &encodedEntry{Path: []byte(e.Path), Target: []byte(e.Target), Rest: e}
}

func (e *encodedEntry) decode() entry {
	decoded := e.Rest
	decoded.Path, decoded.Target = string(e.Path), string(e.Target)
	return decoded
}

func (e entry) validate() error {
	var why string
	switch {
	case !isInside(e.Path) || e.Kind == kindHardLink && !isInside(e.Target):
		why = "leads out of the claim, or is no valid name"
	case e.Path == "." && e.Kind != kindDirectory:
		why = "is no directory"
	case e.Mode&^modeBits != 0 || e.Size < 0 || e.Nanos < 0 || e.Nanos >= 1e9:
		why = "has an invalid mode, size or time"
	case min(e.UID, e.GID) < 0 || max(e.UID, e.GID) >= math.MaxUint32:
		why = "has an invalid owner"
	case len(e.Target) > maxPathBytes || e.xattrBytes() > maxXattrBytes:
		why = "has too long a target, or too many extended attributes"
	default:
		return nil
	}

	return fmt.Errorf("%w: %.200q %s", ErrDamaged, e.Path, why)
}

// isInside is fs.ValidPath for names that need not be UTF-8.
func isInside(name string) bool {
	return len(name) <= maxPathBytes && name == path.Clean(name) && !path.IsAbs(name) && name != ".." &&
		!strings.HasPrefix(name, "../") && !strings.Contains(name, "\x00")
}

func (e entry) xattrBytes() (sum int) {
	for _, x := range e.Xattrs {
		sum += len(x.Name) + len(x.Value)
	}
	return sum
}

// addTo adds the entry to a digest of a tree. Not every file system stores fractions of a second.
func (e entry) addTo(digest hash.Hash) {
	e.Nanos = 0
	_ = json.NewEncoder(digest).Encode(e.encode()) // plain fields, and a hash never fails
}
