package image

import (
	"archive/tar"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// A whiteout hides only what lies in lower layers, wherever it stands in its own. The methods that take a header get an
// entry's path with its links resolved, and report whether the entry is to be written.

// writtenPaths is what a layer has written so far.
type writtenPaths struct {
	paths   map[string]bool // entries that are no whiteouts, and the directories above them
	cleared map[string]bool // directories that have nothing else; each is walked once, however many whiteouts name it
}

func newWrittenPaths() writtenPaths { return writtenPaths{map[string]bool{}, map[string]bool{}} }

// note returns what an entry hides, or "" if it is no whiteout.
func (w writtenPaths) note(path string) (hidden string, isOpaque bool) {
	dir, base := filepath.Dir(path), filepath.Base(path)
	if base == opaqueWhiteout {
		return dir, true
	}

	if name, isWhiteout := strings.CutPrefix(base, whiteoutPrefix); isWhiteout {
		return filepath.Join(dir, name), false
	}

	for ; !w.paths[path]; path = filepath.Dir(path) {
		w.paths[path] = true
	}

	return "", false
}

// applyWhiteout is for a layer that is unpacked on an overlay.
func (w writtenPaths) applyWhiteout(_ *tar.Header, path string) (bool, error) {
	switch hidden, isOpaque := w.note(path); {
	case isOpaque:
		return false, w.removeLowerBelow(hidden)
	case hidden != "":
		return false, w.removeLower(hidden)
	}
	return true, nil
}

func (w writtenPaths) removeLower(path string) error {
	if !w.paths[path] {
		return os.RemoveAll(path)
	}
	if info, err := os.Lstat(path); err != nil || !info.IsDir() {
		return err
	}
	return w.removeLowerBelow(path)
}

func (w writtenPaths) removeLowerBelow(path string) error {
	if w.cleared[path] {
		return nil
	}
	w.cleared[path] = true
	children, err := os.ReadDir(path)
	for i := 0; i < len(children) && err == nil; i++ {
		err = w.removeLower(filepath.Join(path, children[i].Name()))
	}
	return err
}

// whiteoutMarker is for a layer that is unpacked alone. It writes whiteouts as overlayfs has them.
type whiteoutMarker struct {
	root    string
	lower   []string // highest first
	written writtenPaths
	checked map[string]bool // directories that hide no symbolic link by accident
	opaque  map[string]bool // directories that hide the lower layers'
}

func newWhiteoutMarker(root string, lower []string) *whiteoutMarker {
	return &whiteoutMarker{root, lower, newWrittenPaths(), map[string]bool{root: true}, map[string]bool{}}
}

func (m *whiteoutMarker) convert(h *tar.Header, path string) (bool, error) {
	hidden, isOpaque := m.written.note(path)
	switch {
	case len(m.lower) == 0:
	case m.leadsThroughLowerLink(path) || hidden == m.root: // overlayfs ignores the mark on a root
		return false, errNeedsLowerLayers
	case isOpaque:
		m.opaque[hidden] = true
		return false, m.written.removeLowerBelow(hidden) // whiteouts that came first have implied directories
	case m.written.paths[hidden]:
		m.opaque[hidden] = true
		return false, m.written.removeLower(hidden)
	case hidden != "":
		if err := os.RemoveAll(hidden); err != nil { // whiteouts below it may have come first
			return false, err
		}
		return false, os.NewSyscallError("mknod", unix.Mknod(hidden, unix.S_IFCHR, 0))
	case h.Typeflag == tar.TypeDir:
		if info, err := os.Lstat(path); err == nil && !info.IsDir() { // it replaces a whiteout, or what stood for one
			m.opaque[path] = true
		}
		m.checked[path] = true
	}

	return hidden == "", nil
}

// leadsThroughLowerLink is true of lib/x without an entry for lib, where lib is a link to usr/lib below.
func (m *whiteoutMarker) leadsThroughLowerLink(path string) bool {
	for dir := filepath.Dir(path); !m.checked[dir]; dir = filepath.Dir(dir) {
		m.checked[dir] = true
		for _, layer := range m.lower {
			if info, err := os.Lstat(layer + dir[len(m.root):]); err == nil && info.Mode().Type() == fs.ModeSymlink {
				return true
			} else if err == nil {
				break
			}
		}
	}

	return false
}

// setOpaque is called for each directory at the end. Until then, a path that was noted may come to lead through a
// symbolic link.
func (m *whiteoutMarker) setOpaque(dir string, owners idMaps) error {
	attribute := owners.xattrClass() + "overlay.opaque"
	if m.opaque[dir] {
		return os.NewSyscallError("setxattr", unix.Lsetxattr(dir, attribute, []byte("y"), 0))
	}
	if owners.isUserNamespace() { // the library copies it from a lower layer to a directory that is only implied
		_ = unix.Lremovexattr(dir, attribute)
	}
	return nil
}
