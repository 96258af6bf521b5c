package volume

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// local is the directory of a volume of a built-in driver. All that the node knows of it is in there, so it may die at
// any point.
type local string

func (l local) join(names ...string) string {
	return filepath.Join(string(l), filepath.Join(names...))
}

func (l local) image() string      { return l.join("image") }
func (l local) mountPoint() string { return l.join("fs") }

// data is what pods get. It has no lost+found, which databases refuse, and it does not exist while the image is not
// mounted.
func (l local) data() string { return l.join("fs", "data") }

// notedSize returns a size that the image is known to have reached.
func (l local) notedSize() int64 {
	text, _ := os.ReadFile(l.join("size")) // if the note is lost, growing finds nothing to do
	size, _ := strconv.ParseInt(string(text), 10, 64)
	return size
}

func (l local) noteSize(size int64) error {
	return atomicfile.Write(l.join("size"), strconv.AppendInt(nil, size, 10))
}

func (l local) removeRecord() error { return rmtree.Remove(l.join(recordFile)) }

func (l local) addUser(pod string) error {
	return os.MkdirAll(l.join("users", poddir.Name(pod)), 0o700)
}

func (l local) removeUser(pod string) error { return rmtree.Remove(l.join("users", poddir.Name(pod))) }

func (l local) isUsedBy(pod string) bool {
	_, err := os.Lstat(l.join("users", poddir.Name(pod)))
	return err == nil
}

// hasUsers does not count a pod without a directory, which is what a crash of the machine can leave.
func (l local) hasUsers(pods poddir.Root, except ...string) bool {
	users, _ := os.ReadDir(l.join("users")) // there may be none
	return slices.ContainsFunc(users, func(user fs.DirEntry) bool {
		_, err := os.Lstat(pods.Of(user.Name()))
		return !errors.Is(err, fs.ErrNotExist) && !slices.ContainsFunc(except, func(key string) bool {
			return poddir.Name(key) == user.Name()
		})
	})
}

func (l local) remove(pods poddir.Root) error {
	if l.hasUsers(pods) {
		return errors.New("a pod still uses it")
	}

	if err := l.unmount(); err != nil {
		return err
	}
	if err := l.removeRecord(); err != nil { // first, so that no restore takes what is left for the volume
		return err
	}

	return rmtree.Remove(string(l))
}
