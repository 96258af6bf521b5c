package mover

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/mover/internal/filetree"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// withCopy calls f with the stage's copy, once it is known that the rest of Need fits.
func (j job) withCopy(ctx context.Context, s stage, f func(root *os.Root, reserve int64) error) error {
	need, err := j.remainingNeed(ctx, s)
	if err != nil {
		return err
	}

	reserve, err := j.checkRoom(need)
	if err != nil {
		return err
	}

	if err := s.make(); err != nil {
		return err
	}

	root, err := j.Place.MakeCopy(ctx, s.copyDir())
	if err != nil {
		return fmt.Errorf("making the copy: %w", err)
	}
	defer root.Close()

	return f(root, reserve)
}

func (j job) remainingNeed(ctx context.Context, s stage) (filetree.Usage, error) {
	staged := j.Place.Content(s.copyDir())
	if !mayExist(staged) {
		return j.Need, nil
	}
	if j.Place.ImageSize > 0 || !j.Live { // an image has all its room, and the final pass follows a whole one
		return filetree.Usage{}, nil
	}

	root, err := os.OpenRoot(staged)
	if err != nil {
		return filetree.Usage{}, err
	}
	defer root.Close()

	has, err := filetree.Measure(ctx, root)
	return filetree.Usage{Bytes: j.Need.Bytes - has.Bytes, Files: j.Need.Files - has.Files}, err
}

func (j job) receive(ctx context.Context, s stage) error {
	if _, err := j.checkDue(ctx, j.isCurrentPass); err != nil {
		return err
	}

	return j.withCopy(ctx, s, func(root *os.Root, reserve int64) error {
		digest, err := filetree.Receive(root, j.data, reserve)
		if err != nil || j.Live {
			return err
		}
		return filetree.Verify(ctx, root, digest)
	})
}

func (j job) extract(ctx context.Context, s stage) error {
	if err := j.checkMayReplace(ctx); err != nil {
		return err
	}

	err := j.withCopy(ctx, s, func(root *os.Root, reserve int64) error {
		return filetree.Extract(root, j.data, reserve)
	})

	if err != nil {
		return errors.Join(err, s.remove(j.dir))
	}

	return nil
}

// checkMayReplace comes before the upload, and again when the pods have stopped.
func (j job) checkMayReplace(ctx context.Context) error {
	if info, err := os.Lstat(j.content()); err == nil && info.Mode().Type() == fs.ModeSymlink {
		return errorOf(errors.ErrUnsupported, "%s is a symbolic link", j.content())
	}

	// With Force, the files need not be readable: that may be why they are restored.
	usage, err := j.measure(ctx)
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		return err
	case j.Force || errors.Is(err, ErrNoData):
		return nil
	case err == nil && usage.Files > 0:
		return errorOf(ErrNotEmpty, "the claim has %d files and directories, which would be lost", usage.Files)
	}

	return err
}

// isInstalled reports whether the stage's copy has been put in place. From the phase Installing on, nothing else takes
// it away.
func (j job) isInstalled(s stage) bool {
	return mayExist(string(s)) && !mayExist(j.Place.Content(s.copyDir()))
}

// install puts the copy of a move in place. The claim is not the node's yet.
func (j job) install(ctx context.Context, s stage) error {
	if _, err := j.checkDue(ctx, isInstalling); err != nil {
		return err
	}
	if j.volumes.Owns(j.Place) {
		return fmt.Errorf("%s belongs to another volume", j.claimDir())
	}

	return j.putInPlace(ctx, s, func() error { return j.volumes.SetAside(j.Place, j.Transfer) })
}

// replace puts the copy of a restore in place.
func (j job) replace(ctx context.Context, s stage) error {
	if err := j.awaitUnused(ctx); err != nil {
		return err
	}

	if !j.isInstalled(s) {
		if err := j.checkMayReplace(ctx); err != nil {
			return err
		}
	}

	if _, err := j.checkDue(ctx, isInstalling); err != nil {
		return err
	}

	return j.putInPlace(ctx, s, func() error {
		if err := s.notePlace(j.Place); err != nil {
			return err
		}
		return atomicfile.RenameSynced(j.content(), s.replaced())
	})
}

// putInPlace may be repeated after a crash at any point. It calls makeWay if the place is taken.
func (j job) putInPlace(ctx context.Context, s stage, makeWay func() error) error {
	if !mayExist(string(s)) {
		return errorOf(ErrNoData, "the new copy is gone")
	}

	return j.volumes.Exclusively(ctx, j.Place, func() error {
		if !j.isInstalled(s) {
			if err := j.moveCopy(s, makeWay); err != nil {
				return err
			}
		}

		if err := j.find(); err != nil {
			return err
		}
		if err := j.Place.NoteSize(j.dir); err != nil {
			return err
		}

		// Also when this is repeated, since the process may have died just after the rename.
		for dir := filepath.Dir(j.content()); dir != j.dir; dir = filepath.Dir(dir) {
			if err := syncPaths(dir); err != nil {
				return err
			}
		}

		return nil
	})
}

func (j job) moveCopy(s stage, makeWay func() error) error {
	if mayExist(j.content()) {
		if err := makeWay(); err != nil {
			return err
		}
	}

	if err := os.MkdirAll(filepath.Dir(j.content()), 0o755); err != nil {
		return err
	}

	return atomicfile.RenameSynced(j.Place.Content(s.copyDir()), j.content())
}

// retire takes a copy out of use: the source's after a move, or the target's after a move that has failed late.
func (j job) retire(ctx context.Context, s stage) error {
	p, err := j.checkDue(ctx, func(p progress) bool { return p.IsDiscard })
	if err != nil {
		return err
	}

	isOfTransfer := p.IsSource || j.isInstalled(s)
	if !isOfTransfer || j.volumes.Owns(j.Place) {
		return nil
	}

	return j.volumes.Exclusively(ctx, j.Place, func() error {
		if !mayExist(j.claimDir()) {
			return nil
		}
		return atomicfile.RenameSynced(j.claimDir(), s.retired())
	})
}

// reinstate undoes retire. The request cannot be out of date, since a transfer that returns never retires again.
func (j job) reinstate(ctx context.Context, s stage) error {
	return j.volumes.Exclusively(ctx, j.Place, func() error {
		if !mayExist(s.retired()) {
			return nil
		}
		return atomicfile.RenameSynced(s.retired(), j.claimDir())
	})
}
