package uninstall

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/internal/rmtree"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// Entries of a node's directory.
const (
	storeDir     = "store"
	previousDir  = "store.before-recovery"
	workerDir    = "worker"
	podsDir      = "pods"
	claimsDir    = "claims"
	volumesDir   = "volumes"
	backupsDir   = "backups"
	resolverFile = "resolv.conf"
	keyFile      = "secrets.key"
	// departureFile is written by a server that has left a cluster that goes on. Each line describes data of an addon
	// that exists nowhere else.
	departureFile = storeDir + "/left"
	// begunFile shows that the directory was a node's, after all other marks are deleted.
	begunFile = "node.uninstalling"
)

// nodeEntries are all that package cluster and its addons make in a node's directory.
var nodeEntries = []string{
	podsDir, claimsDir, volumesDir, "csi", "ingress", "reserve", resolverFile, "apiserver.pem", "wireguard.key",
	backupsDir, "gossip", keyFile, "credentials", "store.restoring", previousDir, storeDir, workerDir,
	"loadbalancer", "nfs", "backup-notes", poddir.AsideDir,
	"disk-check",
}

// nodeMarks are patterns of files that only a node's directory has.
var nodeMarks = []string{
	begunFile, departureFile, "credentials/node.key", "worker/lock", "pods/*_*/pod.json", "volumes/*/volume.json",
	"claims/*_*",
}

// directory is a node's directory, which may be missing.
type directory struct {
	given   string // absolute, as the node knows it
	path    string // without links
	entries []string
	mounts  []mount
	locks   []io.Closer
}

// openDirectory keeps a node from opening, until unlock.
func openDirectory(cfg Config) (*directory, error) {
	given, err := filepath.Abs(cfg.Node.Dir)
	if err != nil {
		return nil, fmt.Errorf("uninstall: resolving %s: %w", cfg.Node.Dir, err)
	}

	d := &directory{given: given, entries: slices.Concat(cfg.Entries, cfg.DataEntries, nodeEntries)}
	d.path, err = filepath.EvalSymlinks(given)
	if errors.Is(err, fs.ErrNotExist) {
		d.path = given
		return d, nil
	}
	if err != nil {
		return nil, fmt.Errorf("uninstall: resolving %s: %w", given, err)
	}

	d.mounts, err = listMounts(d.path)
	if err != nil {
		return nil, fmt.Errorf("uninstall: listing the machine's mounts: %w", err)
	}

	if err := d.checkIsNodes(cfg.Marks); err != nil {
		return nil, err
	}

	if err := d.lock(); err != nil {
		d.unlock()
		return nil, err
	}

	return d, nil
}

func (d *directory) join(name string) string { return filepath.Join(d.path, name) }

func (d *directory) has(name string) bool {
	_, err := os.Lstat(d.join(name))
	return err == nil
}

// hasFiles is true if in doubt. It does not count links and mounts, whose data is elsewhere and stays.
func (d *directory) hasFiles(name string) (found bool) {
	if d.isBehindLinkOrMount(name) {
		return false
	}

	_ = filepath.WalkDir(d.join(name), func(_ string, entry fs.DirEntry, err error) error { // it returns no error
		if err == nil && !entry.Type().IsRegular() || errors.Is(err, fs.ErrNotExist) {
			return nil
		}

		found = true
		return fs.SkipAll
	})

	return found
}

func (d *directory) isBehindLinkOrMount(name string) bool {
	for ; name != "."; name = filepath.Dir(name) {
		if _, err := os.Readlink(d.join(name)); err == nil {
			return true
		}
		if slices.ContainsFunc(d.mounts, func(m mount) bool { return m.name == name }) {
			return true
		}
	}

	return false
}

// checkIsNodes passes a directory of which Run would delete no file.
func (d *directory) checkIsNodes(ownMarks []string) error {
	role, err := cluster.DirRole(d.path)
	if err != nil {
		return err
	}

	isMarked := func(pattern string) bool {
		found, _ := fs.Glob(os.DirFS(d.path), pattern) // the patterns are valid
		return len(found) > 0
	}

	switch {
	case role != "", slices.ContainsFunc(nodeMarks, isMarked), slices.ContainsFunc(ownMarks, d.has):
		return nil
	case d.has(keyFile) && d.has(storeDir): // the key alone may be the copy that belongs with the backups
		return nil
	case slices.ContainsFunc(d.mounts, mount.isVolume): // all that "rm -r" leaves
		return nil
	}

	entries, err := os.ReadDir(d.path)
	if err != nil {
		return fmt.Errorf("uninstall: %w", err)
	}

	for _, entry := range entries {
		isEmptyOwn := entry.IsDir() && d.isOwnEntry(entry.Name()) && !d.hasFiles(entry.Name())
		if d.isBehindLinkOrMount(entry.Name()) || !isEmptyOwn && entry.Name() != "lost+found" {
			return fmt.Errorf("%w: %s", ErrNotNodeDir, d.given)
		}
	}

	return nil
}

func (d *directory) lock() error {
	for _, name := range []string{storeDir + "/lock", workerDir + "/lock"} {
		if !d.has(name) {
			continue
		}

		lock, err := wal.OS().Lock(d.join(name))
		if errors.Is(err, wal.ErrLocked) {
			return ErrRunning
		}
		if err != nil {
			return fmt.Errorf("uninstall: %w", err)
		}
		d.locks = append(d.locks, lock)
	}

	return nil
}

func (d *directory) unlock() {
	for _, lock := range d.locks {
		lock.Close()
	}
	d.locks = nil
}

// noteBeginning does without the note on a full disk, and in a directory that is gone.
func (d *directory) noteBeginning() { _ = os.WriteFile(d.join(begunFile), nil, 0o600) }

// isOwnEntry includes the temporary files through which an entry is replaced.
func (d *directory) isOwnEntry(name string) bool {
	return slices.ContainsFunc(d.entries, func(own string) bool {
		return name == own || name == own+".new" || name == own+".tmp" || strings.HasPrefix(name, ".tmp-"+own)
	})
}

// removeEntry leaves the mounts within the entry.
func (d *directory) removeEntry(name string) error {
	if err := rmtree.Remove(d.join(name)); err != nil && !errors.Is(err, rmtree.ErrMounted) {
		return fmt.Errorf("deleting the node's files: %w", err)
	}
	return nil
}

// remove deletes the node's entries, and the directory if nothing else is in it.
func (d *directory) remove() (kept []Leftover, err error) {
	entries, err := os.ReadDir(d.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("deleting the node's files: %w", err)
	}

	d.unlock() // Windows deletes no open file
	for _, entry := range entries {
		switch name := entry.Name(); {
		case name == begunFile, name == "lost+found":
		case !d.isOwnEntry(name):
			kept = append(kept, Leftover{d.join(name), "the node has not made it"})
		default:
			if target, err := os.Readlink(d.join(name)); err == nil {
				kept = append(kept, Leftover{target, "the link " + d.join(name) + " led there"})
			}
			if err := d.removeEntry(name); err != nil {
				return kept, err
			}
		}
	}

	if err := d.removeEntry(begunFile); err != nil {
		return kept, err
	}

	return append(kept, d.removeItself(len(kept) == 0)...), nil
}

func (d *directory) removeItself(seemsEmpty bool) (kept []Leftover) {
	for _, m := range d.mounts {
		if !m.isOwn() {
			kept = append(kept, Leftover{d.join(m.name), "a file system is mounted there"})
		}
	}

	if _, err := os.Readlink(d.given); err == nil {
		return append(kept, Leftover{d.given, "it is a link to " + d.path})
	}

	if err := os.Remove(d.path); err != nil && seemsEmpty && len(kept) == 0 {
		kept = append(kept, Leftover{d.path, errors.Unwrap(err).Error()})
	}

	return kept
}
