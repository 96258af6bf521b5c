package filecopy

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"path"
	"strconv"
	"strings"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/platform"
)

const (
	maxAccountFile = 1 << 20 // bytes that are searched for the names of owners
	maxAccountName = 255
)

func (c calls) stat(_ context.Context, place string, opts session.FileOptions) (session.FileInfo, error) {
	info, err := newLister(c.tree, opts).describe(place, path.Base(place))
	return info, fileError("finding", place, missingBelowFile(err))
}

func (c calls) readDir(
	ctx context.Context, dir string, opts session.FileOptions, each func(session.FileInfo) error,
) error {
	if err := c.checkIsDir(dir); err != nil {
		return fileError("listing", dir, err)
	}
	return newLister(c.tree, opts).listBelow(ctx, dir, "", each)
}

func (c calls) watch(
	ctx context.Context, dir string, opts session.FileOptions, each func(session.FileEvent) error,
) error {
	if err := c.checkIsDir(dir); err != nil {
		return fileError("watching", dir, err)
	}
	return fileError("watching", dir, c.tree.Watch(ctx, dir, opts.Depth, each))
}

func (c calls) checkIsDir(place string) error {
	info, err := c.tree.Stat(place)
	if err == nil && !info.IsDir() {
		return syscall.ENOTDIR
	}
	return missingBelowFile(err)
}

// missingBelowFile is for the error of a lookup.
func missingBelowFile(err error) error {
	if platform.IsNotDir(err) {
		return syscall.ENOENT
	}
	return err
}

// IsOutOfReach reports whether a listing or a watch passes over a file that has given this error.
func IsOutOfReach(err error) bool {
	return errors.Is(missingBelowFile(err), fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) ||
		errors.Is(err, ErrSpecial)
}

// lister describes files. In its methods, place is a path in the tree, and name is the same in the listing.
type lister struct {
	tree          FullTree
	opts          session.FileOptions
	users, groups map[string]string
	names         nameBudget
}

func newLister(tree FullTree, opts session.FileOptions) *lister {
	return &lister{
		tree:   tree,
		opts:   opts,
		users:  readAccountNames(tree, "/etc/passwd"),
		groups: readAccountNames(tree, "/etc/group"),
	}
}

func (l *lister) listBelow(ctx context.Context, dirPlace, dirName string, each func(session.FileInfo) error) error {
	children, err := l.names.listPlace(l.tree, dirPlace)
	if err != nil && (dirName == "" || !IsOutOfReach(err)) {
		return fileError("listing", dirPlace, err)
	}

	for _, child := range children {
		if err := l.listEntry(ctx, join(dirPlace, child), path.Join(dirName, child), each); err != nil {
			return err
		}
	}

	return nil
}

func (l *lister) listEntry(ctx context.Context, place, name string, each func(session.FileInfo) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := CheckDepth(name); err != nil {
		return fileError("listing", place, err)
	}

	info, err := l.describe(place, name)
	if IsOutOfReach(err) {
		return nil
	} else if err != nil {
		return fileError("listing", place, err)
	}

	if err := each(info); err != nil {
		return err
	}

	if !info.Mode.IsDir() || info.Target != "" || Level(name) >= l.opts.Depth {
		return nil
	}
	return l.listBelow(ctx, place, name, each)
}

func (l *lister) describe(place, name string) (session.FileInfo, error) {
	e, err := l.tree.Describe(place, false)
	if err != nil {
		return session.FileInfo{}, err
	}

	target := e.Target
	if target != "" && l.opts.Follow {
		if reached, err := l.tree.Describe(place, true); err == nil {
			e = reached
		}
	}

	uid, gid := strconv.Itoa(e.Owner.UID), strconv.Itoa(e.Owner.GID)
	return session.FileInfo{
		Name:       name,
		Size:       e.Size(),
		Mode:       e.Mode(),
		Modified:   e.ModTime(),
		Owner:      cmp.Or(l.users[uid], uid),
		Group:      cmp.Or(l.groups[gid], gid),
		Target:     target,
		Attributes: e.Extended,
	}, nil
}

// readAccountNames returns the first name of each ID, as far as the file can be read.
func readAccountNames(tree Tree, file string) map[string]string {
	f, err := tree.Open(file)
	if err != nil {
		return nil
	}
	defer f.Close()

	names := map[string]string{}
	for lines := bufio.NewScanner(io.LimitReader(f, maxAccountFile)); lines.Scan(); {
		fields := strings.SplitN(lines.Text(), ":", 4)
		if len(fields) == 4 && len(fields[0]) <= maxAccountName && names[fields[2]] == "" {
			names[fields[2]] = fields[0]
		}
	}

	return names
}
