package copier

import (
	"errors"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/filecopy"
)

func (t *rootTree) Describe(path string, followsLink bool) (filecopy.Entry, error) {
	flags := uint64(unix.O_NOFOLLOW)
	if followsLink {
		flags = 0
	}

	p, err := t.find(path, flags)
	if errors.Is(err, filecopy.ErrSpecial) && !followsLink {
		return t.describeSpecial(path)
	} else if err != nil {
		return filecopy.Entry{}, err
	}
	defer p.Close()

	e, err := t.entryOf(p.File)
	switch {
	case err != nil:
	case e.Mode().Type() == fs.ModeSymlink:
		e.Target, err = readLinkAt(p, "")
	default:
		e.Extended = filecopy.ReadExtended(pathOf(p.File))
	}

	return e, err
}

// describeSpecial describes a place such as /proc, as an entry of an ordinary directory.
func (t *rootTree) describeSpecial(path string) (e filecopy.Entry, err error) {
	err = t.inParent(path, func(dir place, name string) error {
		f, err := keeper.OpenAt(dir.File, name, unix.O_PATH|unix.O_NOFOLLOW, unix.RESOLVE_BENEATH)
		if err != nil {
			return err
		}
		defer f.Close()

		e, err = t.entryOf(f)
		return err
	})

	return e, err
}

func (t *rootTree) entryOf(f *os.File) (filecopy.Entry, error) {
	info, err := f.Stat()
	if err != nil {
		return filecopy.Entry{}, err
	}

	stat := info.Sys().(*syscall.Stat_t)
	owner := filecopy.Owner{UID: t.turn.rights.innerID(stat.Uid), GID: t.turn.rights.innerID(stat.Gid)}
	return filecopy.Entry{FileInfo: info, Owner: owner}, nil
}

func readLinkAt(dir place, name string) (string, error) {
	buffer := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(dir.fd(), name, buffer)
	return string(buffer[:max(n, 0)]), err
}
