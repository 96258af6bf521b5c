package volume

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// The retained directory of a deleted claim becomes a volume, whose name leads to that claim. The data is used where it
// is until the node can move it among the volumes: a pod may still have it, or it may be on another file system.

// findRetained returns the directory among the claims that has a volume's data, or "".
func (s *persistent) findRetained(v workload.PersistentVolume) string {
	claim := schema.ClaimOfDirectory(v.Name)
	if claim == "" || v.Driver != workload.DirectoryDriver {
		return ""
	}

	dir := filepath.Join(s.claimsDir, poddir.Name(claim))
	if isMissing(dir) || !isMissing(s.local(v.Handle).data()) {
		return ""
	}

	return dir
}

func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// moveRetained is called with the volume's lock, once the pods of the deleted claim have gone. If it fails, the data
// stays where it is. So does a link, which may be relative.
func (s *persistent) moveRetained(l local, v workload.PersistentVolume) {
	dir := s.findRetained(v)
	if info, err := os.Lstat(dir); err != nil || !info.IsDir() || l.hasUsers(s.Pods) {
		return
	}

	if access.MakeClosed(s.Dir) != nil {
		return
	}

	if makeDurably(l.mountPoint()) == nil && atomicfile.RenameSynced(dir, l.data()) == nil {
		syncParents(dir)
	}
}

// isRetained reports whether a volume of this node stands for the directory of the claim with that key.
func (s *persistent) isRetained(claimKey string) bool {
	_, here := s.own.Get(schema.DirectoryVolume(claimKey))
	return here
}
