package filecopy

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"slices"
	"strings"
	"syscall"
)

// temporaryPrefix begins the name of a file that waits for the end of its call.
const temporaryPrefix = ".clusterparts-"

func temporaryName() string { return temporaryPrefix + rand.Text()[:16] }

// replacingSuffix ends the temporary name of a file whose place is taken. No event of the kernel tells a watch that.
const replacingSuffix = "~"

// IsReplacing reports whether a temporary name is that of a write to a file that exists.
func IsReplacing(temporary string) bool { return strings.HasSuffix(temporary, replacingSuffix) }

// IsTemporary reports whether a name in a directory is that of an unfinished write.
func IsTemporary(name string) bool { return strings.HasPrefix(name, temporaryPrefix) }

// staging is a write that can still be taken back. Each file waits under a temporary name beside its place, and so in
// the right volume. Directories are made in place, so that calls which need the same one do not collide.
type staging struct {
	tree  Tree
	names nameBudget

	files  []*stagedFile
	byPath map[string]*stagedFile
	dirs   map[string]*madeDir // the directories that are known to exist; nil for one that was there
	made   []*madeDir          // parents first
}

type stagedFile struct {
	path      string
	temporary string // a name in the same directory; empty once there is no such file
	isSymlink bool
}

func (f *stagedFile) temporaryPath() string {
	dir, _ := Split(f.path)
	return join(dir, f.temporary)
}

type madeDir struct {
	path  string
	final *Attributes // nil unless the archive lists the directory
}

// writeWhole gives effect to what stage has prepared, or takes it back.
func writeWhole(ctx context.Context, tree Tree, stage func(*staging) error) error {
	s := &staging{tree: tree, byPath: map[string]*stagedFile{}, dirs: map[string]*madeDir{"/": nil}}

	err := stage(s)
	if err == nil {
		err = ctx.Err()
	}
	if err == nil {
		err = s.commit()
	}

	if err != nil {
		s.rollBack()
	}

	return err
}

// makeDirs makes a directory and its parents, as far as they are missing.
func (s *staging) makeDirs(path string, mode fs.FileMode) error {
	if _, isKnown := s.dirs[path]; isKnown {
		return nil
	}
	if s.byPath[path] != nil { // so no entry is written through a link of the same archive
		return syscall.ENOTDIR
	}

	parent, _ := Split(path)
	if err := s.makeDirs(parent, 0o755); err != nil {
		return err
	}
	if err := s.names.take(path); err != nil {
		return err
	}

	mkdirErr := s.tree.Mkdir(path, mode)
	if mkdirErr == nil {
		s.dirs[path] = &madeDir{path: path}
		s.made = append(s.made, s.dirs[path])
		return nil
	}

	info, err := s.tree.Stat(path)
	switch {
	case err != nil && errors.Is(mkdirErr, fs.ErrExist): // a link that leads nowhere
		return err
	case err != nil:
		return mkdirErr
	case !info.IsDir():
		return syscall.ENOTDIR
	}

	s.dirs[path] = nil
	return nil
}

// addFile calls create with the temporary path of a file or link. Of two for one path, the later counts.
func (s *staging) addFile(path string, isSymlink bool, create func(temporary string) error) error {
	dir, _ := Split(path)
	if err := s.makeDirs(dir, 0o755); err != nil {
		return err
	}
	if err := s.names.take(path); err != nil {
		return err
	}
	if err := s.checkReplaceable(path); err != nil {
		return err
	}

	f := &stagedFile{path: path, temporary: temporaryName(), isSymlink: isSymlink}
	if _, err := s.tree.Lstat(path); err == nil {
		f.temporary += replacingSuffix
	}

	s.files = append(s.files, f)
	if err := create(f.temporaryPath()); err != nil {
		return err
	}

	if earlier := s.byPath[path]; earlier != nil {
		s.discard(earlier)
	}
	s.byPath[path] = f
	return nil
}

func (s *staging) checkReplaceable(path string) error {
	_, servesAsDir := s.dirs[path]
	info, err := s.tree.Lstat(path)

	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case servesAsDir || info.IsDir():
		return syscall.EISDIR
	case info.Mode().Type()&^fs.ModeSymlink != 0:
		return ErrSpecial
	}

	return s.tree.CheckReplace(path)
}

func (s *staging) commit() error {
	// Once more, since the input may have taken long, and a rename cannot be taken back.
	for _, f := range s.files {
		if err := s.checkReplaceable(f.path); err != nil {
			return fileError("replacing", f.path, err)
		}
	}

	for _, f := range s.files {
		if f.temporary == "" {
			continue
		}
		if err := s.tree.Rename(f.temporaryPath(), f.path); err != nil {
			return fileError("replacing", f.path, err)
		}
		f.temporary = ""
	}

	// Last, and children first, since a directory's own mode may keep its owner out.
	for _, dir := range slices.Backward(s.made) {
		if dir.final == nil {
			continue
		}
		if err := s.tree.SetAttributes(dir.path, *dir.final); err != nil {
			return fileError("setting the mode of", dir.path, err)
		}
	}

	return nil
}

func (s *staging) rollBack() {
	for _, f := range s.files {
		s.discard(f)
	}
	for _, dir := range slices.Backward(s.made) {
		_ = s.tree.Remove(dir.path) // it stays if somebody else has put a file there
	}
}

func (s *staging) discard(f *stagedFile) {
	if f.temporary != "" {
		_ = s.tree.Remove(f.temporaryPath()) // it may never have had a name
		f.temporary = ""
	}
}
