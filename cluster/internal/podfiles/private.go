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

	"github.com/clusterparts/clusterparts/cluster/workload"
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
	sum := sha256.Sum256([]byte(own))
	return filepath.Join(memoryDir, fmt.Sprintf("clusterparts-%x", sum[:12]))
}

// privateDir returns a directory that the machine's other users cannot reach. A process may have any user, and must
// reach it. So its name is random, in a directory that only the node can list.
func (f *Files) privateDir(p *workload.Pod, secret bool) (string, error) {
	outer, mode := f.cfg.Dirs.Volumes(p.Key()), fs.FileMode(0o711)
	if secret {
		outer = f.secretDir(p)
	}
	if f.cfg.Isolates(p) { // the name would show in its list of mounts
		mode = 0o700
	}

	f.naming.Lock()
	defer f.naming.Unlock()

	if err := makeDir(outer, mode); err != nil {
		return "", err
	}
	if info, err := os.Lstat(outer); err != nil || !info.IsDir() || !isOwn(info) {
		return "", errors.Join(err, fmt.Errorf("%s is not a directory of the node's user", outer))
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

func (f *Files) removeSecretDir(p *workload.Pod) error {
	dir := f.secretDir(p)
	if info, err := os.Lstat(dir); err != nil || !isOwn(info) {
		return nil //nolint:nilerr // there is none
	}
	return rmtree.Remove(dir)
}
