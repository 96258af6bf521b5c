package volume

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/platform"
)

// setAsideDir has no underscore, so it is no claim's.
const setAsideDir = "deleted"

func (v *Volumes) dirOfKey(key string) string { return filepath.Join(v.cfg.Dir, poddir.Name(key)) }

// listDirectories returns the keys of the claims that the node's directories are named for, but for ephemeral ones.
func (v *Volumes) listDirectories() (keys []string) {
	entries, _ := os.ReadDir(v.cfg.Dir) // there may be none
	for _, entry := range entries {
		namespace, name, _ := strings.Cut(entry.Name(), "_")
		c := workload.Claim{Namespace: namespace, Name: name}
		if c.Validate() == nil && v.hasDirectory(c.Key()) && !v.isMarked(c.Key()) {
			keys = append(keys, c.Key())
		}
	}
	return keys
}

// hasDirectory reports whether there is a directory for the claim with that key, or a link to one.
func (v *Volumes) hasDirectory(key string) bool {
	info, err := os.Stat(v.dirOfKey(key))
	return err == nil && info.IsDir()
}

// setAside moves the directory of a claim that was deleted at a revision out of a new claim's way, and reports whether
// the name is free. It removes nothing: this may be another machine than the one that had the claim, with data that its
// operator has brought.
func (v *Volumes) setAside(key string, rev uint64) bool {
	dir, aside := v.dirOfKey(key), filepath.Join(v.cfg.Dir, setAsideDir, fmt.Sprint(poddir.Name(key), ".", rev))
	if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
		return true
	}

	err := os.MkdirAll(filepath.Dir(aside), 0o755)
	if err == nil {
		err = platform.Rename(dir, aside)
	}

	if err != nil {
		v.cfg.Logger.Warn(
			"the directory of a deleted claim is in the way: remove it, or a new claim of that name gets its data",
			"claim", key, "dir", dir, "error", err,
		)
		return false
	}

	syncParents(dir)
	v.cfg.Logger.Warn("the directory of a claim that was deleted without this node is set aside",
		"claim", key, "dir", aside)
	return true
}

// Start is called whenever the node has joined the cluster with that ID, and knows its claims and volumes. It lets the
// work on volumes begin, and names the directories that have no row on this node.
func (v *Volumes) Start(cluster string) {
	v.persistent.start(cluster)
	for _, dir := range v.persistent.forgetStrays() {
		v.cfg.Logger.Warn("a directory belongs to no volume on this node, and is kept", "dir", dir)
	}

	for _, key := range v.listDirectories() {
		if _, here := v.claims.Get(key); !here && !v.persistent.isRetained(key) {
			v.cfg.Logger.Warn("a directory belongs to no claim on this node, and is kept",
				"claim", key, "dir", v.dirOfKey(key))
		}
	}
}
