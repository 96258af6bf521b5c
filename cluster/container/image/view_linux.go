package image

import (
	"errors"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// view is one directory of several layers, as overlayfs would show it. Each step starts from a descriptor and follows
// no link, so nothing that a container does meanwhile leads out of the layers.
type view struct {
	dirs        []*os.File // highest first
	isOpaque    bool       // it hides the directory of any layer below its own
	opaqueXattr string
}

// openView returns the root of layers, which are listed from the lowest.
func openView(layers []string, owners idMaps) (view, error) {
	v := view{opaqueXattr: owners.xattrClass() + "overlay.opaque"}
	for _, layer := range slices.Backward(layers) {
		dir, err := os.Open(layer)
		if err != nil {
			v.close()
			return view{}, err
		}
		v.dirs = append(v.dirs, dir)
	}

	return v, nil
}

func (v view) close() {
	for _, dir := range v.dirs {
		dir.Close()
	}
}

// split returns so many of the highest directories, and the others. Both share their descriptors with v.
func (v view) split(count int) (top, base view) {
	top, base = v, v
	top.dirs, base.dirs = v.dirs[:count], v.dirs[count:]
	return top, base
}

func (v view) withoutHighest() view {
	_, lower := v.split(1)
	return lower
}

func openIn(dir *os.File, name string, flags int) (*os.File, error) {
	fd, err := unix.Openat(int(dir.Fd()), name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// enter returns an empty view for a name that is no directory.
func (v view) enter(name string) (view, error) {
	inner := view{opaqueXattr: v.opaqueXattr}
	for i := 0; i < len(v.dirs) && !inner.isOpaque; i++ {
		switch dir, err := openIn(v.dirs[i], name, unix.O_DIRECTORY); {
		case err == nil:
			var mark [1]byte
			_, _ = unix.Fgetxattr(int(dir.Fd()), v.opaqueXattr, mark[:]) // most have none
			inner.dirs = append(inner.dirs, dir)
			inner.isOpaque = mark[0] == 'y'
		case errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP):
			inner.isOpaque = true
		case !errors.Is(err, unix.ENOENT):
			inner.close()
			return view{}, err
		}
	}

	return inner, nil
}

// readRedirect returns the former name or path of a directory that a container has renamed, or "". See
// overlay.Stack.RedirectDirs.
func (v view) readRedirect() string {
	if len(v.dirs) == 0 {
		return ""
	}

	var former [unix.PathMax]byte
	size, _ := unix.Fgetxattr(int(v.dirs[0].Fd()), "trusted.overlay.redirect", former[:]) // most have none
	return string(former[:max(size, 0)])
}

// enterRenamed is parent.enter, but a renamed directory comes with all its files of the lower layers, and is opaque.
// v is the root of those layers.
func (v view) enterRenamed(parent, parentInBase view, name string) (view, error) {
	inner, err := parent.enter(name)
	former := inner.readRedirect()
	if former == "" {
		return inner, err
	}

	inner.withoutHighest().close()
	inner.dirs, inner.isOpaque = inner.dirs[:1], true

	from := v
	if !path.IsAbs(former) {
		from.dirs = slices.Concat(parent.dirs[1:], parentInBase.dirs)
	}

	lower, err := from.enterPath(path.Join("/", former)[1:])
	if err != nil {
		inner.close()
		return view{}, err
	}

	inner.dirs = append(inner.dirs, lower.dirs...)
	return inner, nil
}

// enterPath takes a clean, relative path.
func (v view) enterPath(name string) (view, error) {
	first, rest, isDeeper := strings.Cut(name, "/")
	inner, err := v.enter(first)
	if err != nil || !isDeeper {
		return inner, err
	}
	defer inner.close()

	return inner.enterPath(rest)
}

// visit is list in any order, and in constant memory.
func (v view) visit(f func(name string) error) error {
	for i, dir := range v.dirs {
		higher, _ := v.split(i)
		for {
			batch, err := dir.Readdirnames(1024)
			if errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				return err
			}

			for _, name := range batch {
				cover, err := higher.find(name)
				if cover != nil {
					err = cover.Close()
				} else if err == nil {
					err = f(name)
				}
				if err != nil {
					return err
				}
			}
		}
	}

	return nil
}

// list returns the names in order, with those of whiteouts. It calls count for each, so that a directory of any size
// takes bounded memory. A view can be listed once.
func (v view) list(count func() error) ([]string, error) {
	names := map[string]bool{}
	for _, dir := range v.dirs {
		for {
			batch, err := dir.Readdirnames(1024)
			if errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				return nil, err
			}

			for _, name := range batch {
				names[name] = true
				if err := count(); err != nil {
					return nil, err
				}
			}
		}
	}

	return slices.Sorted(maps.Keys(names)), nil
}

// inode is a file of any kind, held without being opened.
type inode struct {
	*os.File
	stat unix.Stat_t
}

// find returns the highest entry with a name, which may be a whiteout, or nil.
func (v view) find(name string) (*inode, error) {
	for _, dir := range v.dirs {
		file, err := openIn(dir, name, unix.O_PATH)
		if errors.Is(err, unix.ENOENT) {
			continue
		} else if err != nil {
			return nil, err
		}

		n := &inode{File: file}
		if err := unix.Fstat(int(file.Fd()), &n.stat); err != nil {
			file.Close()
			return nil, err
		}

		return n, nil
	}

	return nil, nil
}

// shows is for the layers of an image, whose only devices are whiteouts.
func (v view) shows(name string) (bool, error) {
	n, err := v.find(name)
	if n == nil {
		return false, err
	}
	defer n.Close()

	return n.kind() != unix.S_IFCHR, nil
}

func (n *inode) kind() uint32 { return n.stat.Mode & unix.S_IFMT }

// procPath leads to the inode, whatever has become of its name.
func (n *inode) procPath() string { return "/proc/self/fd/" + strconv.Itoa(int(n.Fd())) }

func (n *inode) readLink() (string, error) {
	target := make([]byte, unix.PathMax)
	size, err := unix.Readlinkat(int(n.Fd()), "", target)
	return string(target[:max(size, 0)]), err
}

// resolve returns the relative path without links that a path in the root v stands for. The container chooses the
// links, and each step costs as much as the path is deep. So resolve gives up after maxSteps, and returns name.
func (v view) resolve(name string) string {
	const maxSteps = 128
	resolved, rest := "/", strings.Split(name, "/")
	for steps := 0; len(rest) > 0; steps++ {
		if steps == maxSteps {
			return path.Join("/", name)[1:]
		}

		next := path.Join(resolved, rest[0])
		rest = rest[1:]

		target := v.readLinkAt(next[1:])
		if target == "" {
			resolved = next
			continue
		}

		rest = append(strings.Split(target, "/"), rest...)
		if path.IsAbs(target) {
			resolved = "/"
		}
	}

	return resolved[1:]
}

// readLinkAt returns "" unless a clean, relative path is a symbolic link that can be read.
func (v view) readLinkAt(name string) string {
	if first, rest, isDeeper := strings.Cut(name, "/"); isDeeper {
		inner, _ := v.enter(first) // then it is empty
		defer inner.close()

		if len(inner.dirs) == 0 {
			return ""
		}
		return inner.readLinkAt(rest)
	}

	n, _ := v.find(name)
	if n == nil {
		return ""
	}
	defer n.Close()

	target, _ := n.readLink()
	return target
}
