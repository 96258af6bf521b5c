package image

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
	"github.com/opencontainers/go-digest"
)

// The store's directory, in format version 1. Paths in this package are relative to it. What must work on a full disk,
// taking a lease and giving anything up, writes no data.
const (
	namesDir  = "names"  // a record in JSON for each name; its time of change is the last use
	leasesDir = "leases" // empty files, LEASE@MANIFEST
	blobsDir  = "blobs"  // by digest: verified, synced and then renamed
	// KEY/fs has a layer's files, and counts only beside the symbolic link KEY/size, which is made once they are
	// synced.
	layersDir  = "layers"
	partialDir = "partial" // downloads that can go on
	tempDir    = "temp"    // emptied by Open
	emptyDir   = "empty"   // the layer of an image that has none

	format = "clusterparts images 1"
)

func digestFile(d digest.Digest) string { return strings.Replace(d.String(), ":", "-", 1) }

func blobPath(d digest.Digest) string { return blobsDir + "/" + digestFile(d) }

func leasePath(lease string, manifest digest.Digest) string {
	return leasesDir + "/" + lease + "@" + digestFile(manifest)
}

func namePath(name imageName) string {
	return fmt.Sprintf("%s/%x", namesDir, sha256.Sum256([]byte(name.String())))
}

// directory is the absolute path of the store's.
type directory string

func (d directory) abs(path string) string { return filepath.Join(string(d), path) }

func (d directory) newTempPath() string { return d.abs(tempDir + "/" + rand.Text()) }

// claim makes or checks the directory, and returns its lock.
func (d directory) claim() (*os.File, error) {
	if os.MkdirAll(string(d), 0o700) == nil && storedir.IsOverlay(string(d)) {
		return nil, fieldError("image.Config", "Dir",
			"lies on an overlayfs, which cannot hold layers; in a container, use a volume")
	}

	lock, err := storedir.Claim(string(d), format, "image.Config")
	if err != nil {
		return nil, err
	}

	if err := d.makeSubdirectories(); err != nil {
		storedir.Unlock(lock)
		return nil, fmt.Errorf("preparing its subdirectories: %w", err)
	}

	return lock, nil
}

// makeSubdirectories also empties tempDir.
func (d directory) makeSubdirectories() error {
	if err := os.RemoveAll(d.abs(tempDir)); err != nil {
		return err
	}

	for _, sub := range []string{namesDir, leasesDir, blobsDir, layersDir, partialDir, tempDir, emptyDir} {
		if err := os.MkdirAll(d.abs(sub), 0o700); err != nil {
			return err
		}
	}

	if err := os.Chmod(d.abs(emptyDir), 0o755); err != nil {
		return err
	}

	return d.sync("")
}

// checkXattrs tries the extended attributes that layers need. If a copy of the store has lost the one that it sets, the
// layers have lost theirs, and deleted files would be back. Then it takes their marks away.
func (d directory) checkXattrs(owners idMaps) error {
	name := owners.xattrClass() + "clusterparts"
	if hasXattr(d.abs(layersDir), name) {
		return nil
	}

	layers, err := d.list(layersDir)
	for i := 0; i < len(layers) && err == nil; i++ {
		err = d.removeFile(layers[i] + "/size")
	}

	if err != nil {
		return err
	}

	if err := setXattr(d.abs(layersDir), name); err != nil {
		return fmt.Errorf(
			"layers need a file system with the attributes %s*, and CAP_SYS_ADMIN or a user namespace: %w",
			owners.xattrClass(), err,
		)
	}

	return nil
}

// list returns the paths in a subdirectory.
func (d directory) list(sub string) (paths []string, err error) {
	entries, err := os.ReadDir(d.abs(sub))
	for _, e := range entries {
		paths = append(paths, filepath.Join(sub, e.Name()))
	}
	return paths, err
}

func (d directory) sync(sub string) error { return storedir.Sync(d.abs(sub)) }

// fileSize returns -1 for a file that is missing.
func (d directory) fileSize(path string) int64 {
	info, err := os.Stat(d.abs(path))
	if err != nil {
		return -1
	}
	return info.Size()
}

// lastChange returns the newest time of change among paths, but none in the future.
func (d directory) lastChange(paths []string) (last time.Time) {
	for _, path := range paths {
		if info, err := os.Stat(d.abs(path)); err == nil && info.ModTime().After(last) {
			last = info.ModTime()
		}
	}
	if now := time.Now(); last.After(now) {
		return now
	}
	return last
}

// writeFile replaces a file. After a crash it has the old data or the new.
func (d directory) writeFile(path string, data []byte) error {
	temp, err := os.OpenFile(d.newTempPath(), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer temp.Close()

	if _, err = temp.Write(data); err == nil {
		err = d.moveInto(path, temp)
	}

	if err != nil {
		_ = os.Remove(temp.Name()) // else Open does
	}

	return err
}

func (d directory) moveInto(path string, f *os.File) error {
	if err := f.Sync(); err != nil {
		return err
	}
	return os.Rename(f.Name(), d.abs(path))
}

func (d directory) removeFile(path string) error {
	if err := os.Remove(d.abs(path)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// markLayer records that a layer is whole and synced. A short link needs no block, and a journal keeps it in order with
// the name.
func (d directory) markLayer(dir string, bytes int64) error {
	return os.Symlink(strconv.FormatInt(bytes, 10), d.abs(dir+"/size"))
}

func (d directory) readLayerMark(dir string) (bytes int64, isMarked bool) {
	text, _ := os.Readlink(d.abs(dir + "/size"))
	bytes, err := strconv.ParseInt(text, 10, 64)
	return bytes, err == nil && d.fileSize(dir+"/fs") >= 0
}

// removeLayer takes the mark away first, so that no crash leaves half a layer with one.
func (d directory) removeLayer(dir string) error {
	if os.Remove(d.abs(dir+"/size")) == nil {
		if err := d.sync(dir); err != nil {
			return err
		}
	}
	return os.RemoveAll(d.abs(dir))
}
