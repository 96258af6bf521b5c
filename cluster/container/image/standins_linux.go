package image

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// In a layer, a name that begins with whiteoutPrefix deletes a file. So a snapshot has a file of such a name under a
// stand-in, and the real name in a record that other tools ignore. The store renames the file after unpacking it.
const (
	standInPrefix  = ".clusterparts.wh."
	realNameRecord = "CLUSTERPARTS.name"
)

// withStandIns returns a path as a layer has it.
func withStandIns(name string) string {
	parts := strings.Split(name, "/")
	for i, part := range parts {
		if strings.HasPrefix(part, whiteoutPrefix) {
			sum := sha256.Sum256([]byte(part))
			parts[i] = fmt.Sprintf("%s%x", standInPrefix, sum[:16])
		}
	}

	return strings.Join(parts, "/")
}

// checkStandInIsFree refuses a name whose stand-in is another file's name, since a layer can have only one of the two.
func checkStandInIsFree(dir view, leaf string) error {
	if !strings.HasPrefix(leaf, whiteoutPrefix) {
		return nil
	}

	other, err := dir.find(withStandIns(leaf))
	if other == nil {
		return err
	}
	defer other.Close()

	return fmt.Errorf("%w: no image can have it beside %s", fs.ErrInvalid, other.Name())
}

// recordRealName is for the header of a file or of its whiteout. leaf is the file's name within its directory.
func recordRealName(h *tar.Header, leaf string) {
	if strings.HasPrefix(leaf, whiteoutPrefix) {
		setRecord(h, realNameRecord, leaf)
	}
}

// realNames has the names that a layer's stand-ins get within their directories, by the paths of the stand-ins.
type realNames map[string]string

// note accepts only the name from which the stand-in was made, so a record cannot move a file or replace another.
func (r realNames) note(h *tar.Header) error {
	name, isStandIn := h.PAXRecords[realNameRecord]
	if !isStandIn || h.Name == packFile {
		return nil
	}

	leaf := strings.TrimPrefix(path.Base(h.Name), whiteoutPrefix)
	if len(name) > unix.NAME_MAX || name == leaf || withStandIns(name) != leaf {
		return invalidf("%s does not stand for the name in its record %s", printable(h.Name), realNameRecord)
	}

	r[path.Join(path.Dir(path.Clean(h.Name)), leaf)] = strings.Clone(name)
	return nil
}

// restore renames the stand-ins below root.
func (r realNames) restore(ctx context.Context, root string) error {
	tree, err := os.OpenRoot(root)
	if err != nil {
		return err
	}
	defer tree.Close()

	for _, standIn := range slices.Backward(slices.Sorted(maps.Keys(r))) { // a directory comes after its files
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err := renameInPlace(tree, standIn, r[standIn]); err != nil {
			return blameLayer(err, root)
		}
	}

	return nil
}

// renameInPlace keeps the directory's time of change.
func renameInPlace(tree *os.Root, name, newLeaf string) error {
	dir := path.Dir(name)
	before, err := tree.Stat(dir)
	if err != nil {
		return err
	}

	if err := tree.Rename(name, path.Join(dir, newLeaf)); err != nil {
		return err
	}

	return tree.Chtimes(dir, time.Time{}, before.ModTime())
}
