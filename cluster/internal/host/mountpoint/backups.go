package mountpoint

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/platform"
)

// Backups knows on which disk a node's backups belong.
type Backups struct {
	NodeDir string
	// Declared is the mount point that the operator has named, or "". Below it, nothing else counts.
	Declared string
}

// notePath returns the path of a file in which the node keeps a fact about its backups, apart from their disk.
func (b Backups) notePath(name string) string { return filepath.Join(b.NodeDir, "backup-notes", name) }

const mountNote = "mount"

// ReadNote returns "" if there is no such note.
func (b Backups) ReadNote(name string) (string, error) {
	text, err := os.ReadFile(b.notePath(name))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return string(text), err
}

// WriteNote writes only what has changed.
func (b Backups) WriteNote(name, text string) error {
	if old, err := b.ReadNote(name); err == nil && old == text {
		return nil
	}
	if err := os.Mkdir(filepath.Dir(b.notePath(name)), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}

	return atomicfile.WriteSynced(b.notePath(name), []byte(text))
}

// Check fails if a backup at or below a path would miss its disk. The path need not exist.
func (b Backups) Check(path string) error {
	at, err := locate(path)
	if err != nil {
		return err
	}
	if b.Declared != "" && (Contains(b.Declared, at.absolute) || Contains(b.Declared, at.resolved)) {
		return check(path, []expectation{{b.Declared, "the settings ask for one there"}})
	}

	earlier, err := b.ReadNote(mountNote)
	if err != nil {
		return fmt.Errorf("reading where the earlier backups went: %w", err)
	}

	expected := readConfigured("/etc")
	if earlier != "" {
		reason := "earlier backups went to one there; if that disk is gone for good, remove " + b.notePath(mountNote)
		expected = append(expected, expectation{earlier, reason})
	}

	return check(path, slices.DeleteFunc(expected, func(e expectation) bool { return b.holdsNode(e.point) }))
}

// holdsNode is true of the directories that are evidently on their disk, since the node runs below them.
func (b Backups) holdsNode(dir string) bool {
	node, err := locate(b.NodeDir)
	return err == nil && Contains(dir, node.resolved)
}

// Remember makes Check expect the disk that has a directory now, unless that is the node's own.
func (b Backups) Remember(dir string) error {
	at, err := locate(dir)
	if err != nil {
		return err
	}

	if at.mount == "" || b.holdsNode(at.mount) {
		return nil
	}
	return b.WriteNote(mountNote, at.mount)
}

// MakeDir does what Check does, and then makes a missing directory if no bare mount point can be above it.
func (b Backups) MakeDir(dir string) error {
	if err := b.Check(dir); err != nil {
		return err
	}
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	parent, err := locate(filepath.Dir(dir))
	if err != nil {
		return err
	}

	if b.Declared == "" && parent.mount != parent.resolved && !b.holdsNode(parent.resolved) {
		return fmt.Errorf("%s does not exist; mount its disk, or make the directory", dir)
	}
	return platform.MkdirAllPrivate(dir)
}
