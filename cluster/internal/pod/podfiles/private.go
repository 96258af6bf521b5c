package podfiles

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// memoryDir is a tmpfs on nearly every Linux. The node mounts nothing, so it needs no privileges and leaves no mount
// behind.
const memoryDir = "/dev/shm"

// secretDir keeps Secrets off the disk where the system has a place for that.
func (f *Files) secretDir(p *workload.Pod) string {
	own := f.cfg.Dirs.Of(p.Key())
	if info, err := os.Stat(memoryDir); runtime.GOOS != "linux" || err != nil || !info.IsDir() {
		return filepath.Join(own, "pod.secrets")
	}
	return memoryDirOf(own)
}

func memoryDirOf(podDir string) string {
	sum := sha256.Sum256([]byte(podDir))
	return filepath.Join(memoryDir, fmt.Sprintf("clusterparts-%x", sum[:12]))
}

// privateDir returns a directory that the machine's other users cannot reach. It is below the pod's directory, or below
// one in memory. Both are closed, and the process runner admits the pod's user to them.
func (f *Files) privateDir(p *workload.Pod, secret bool) (string, error) {
	outer, mode := f.cfg.Dirs.Volumes(p.Key()), fs.FileMode(0o711)
	if secret {
		outer = f.secretDir(p)
	}
	if f.cfg.Isolates(p) || filepath.Dir(outer) == memoryDir {
		mode = 0o700
	}

	f.naming.Lock()
	defer f.naming.Unlock()

	if err := makePrivateDir(outer, mode); err != nil {
		return "", err
	}
	if info, err := os.Lstat(outer); err != nil || !info.IsDir() || !isOwn(info) {
		return "", errors.Join(err, fmt.Errorf("%s is not a directory of the node's user", outer))
	}

	if secret {
		noteOwner(outer, f.cfg.Dirs.Of(p.Key()))
	}

	entries, err := os.ReadDir(outer)
	if err != nil {
		return "", err
	}
	if len(entries) > 0 {
		return filepath.Join(outer, entries[0].Name()), nil
	}

	dir := filepath.Join(outer, rand.Text())
	return dir, makeDir(dir, 0o755)
}

// makePrivateDir is makeDir for a directory that must keep other users out also where modes mean nothing.
func makePrivateDir(dir string, mode fs.FileMode) error {
	if err := platform.MkdirPrivate(dir); errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return os.Chmod(dir, mode)
}

func (f *Files) removeSecretDir(p *workload.Pod) error { return removeIfOwn(f.secretDir(p)) }

// RemoveSecrets removes the Secrets that the pods of a stopped node have in memory, also if the pods' directories are
// gone.
func RemoveSecrets(pods poddir.Root) error {
	var errs []error
	entries, _ := os.ReadDir(string(pods)) // there may be none
	for _, entry := range entries {
		errs = append(errs, removeIfOwn(memoryDirOf(filepath.Join(string(pods), entry.Name()))))
	}

	dirs, _ := filepath.Glob(filepath.Join(memoryDir, "clusterparts-*")) // the pattern is valid
	for _, dir := range dirs {
		if filepath.Dir(readOwner(dir)) == string(pods) {
			errs = append(errs, removeIfOwn(dir))
		}
	}

	return errors.Join(errs...)
}

func removeIfOwn(dir string) error {
	if info, err := os.Lstat(dir); err != nil || !isOwn(info) {
		return nil //nolint:nilerr // there is none
	}
	return rmtree.Remove(dir)
}
