// Package access keeps the other users of the machine out of the directories that a node has for its pods.
//
// A directory above a pod's files is closed, so the modes of those files stay the pod's. The runner of containers
// mounts the files, and needs nothing more. A process of another user is admitted to the closed directory: by an access
// control list, or else by its group.
package access

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/internal/platform"
)

// SharedDirs are the directories of a node that have the claims of all pods, an entry for each. A pod's user gets
// a mount namespace that shows only its own entries. Where that cannot be, see [CloseEntries].
func SharedDirs() []string { return []string{"claims", "volumes", "csi"} }

// IsShared reports whether a directory has the name of one of SharedDirs.
func IsShared(dir string) bool { return slices.Contains(SharedDirs(), filepath.Base(dir)) }

// User is a user of the machine, with its primary group.
type User struct{ UID, GID uint32 }

// MakeClosed makes a closed directory, or closes one that all users can list. Missing parents are open to all.
func MakeClosed(dir string) error {
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	if err := platform.MkdirPrivate(dir); !errors.Is(err, fs.ErrExist) {
		return err
	}

	// A directory that admits users is not listable, and keeps them.
	if info, err := os.Stat(dir); err == nil && info.IsDir() && info.Mode()&0o004 != 0 {
		_ = Close(dir) // the file system has no modes, or the directory is not the node's; the node's start reports it
	}
	return nil
}

// AdmitsAnybody reports whether a closed directory lets any user but its owner pass.
func AdmitsAnybody(dir string) bool {
	info, err := os.Stat(dir)
	return err == nil && info.Mode()&0o011 != 0
}

// NFSDir is the directory of a node that has one for each pod with volumes on NFS servers.
const NFSDir = "nfs"

// SplitPath returns the two directories below nodeDir that path begins with, or "" twice.
func SplitPath(nodeDir, path string) (top, entry string) {
	within, isNodes := strings.CutPrefix(path, nodeDir+"/")
	names := strings.Split(within, "/")
	if !isNodes || len(names) < 2 {
		return "", ""
	}
	return filepath.Join(nodeDir, names[0]), filepath.Join(nodeDir, names[0], names[1])
}

// CloseEntries is for one of SharedDirs that admits a user, who must not get into the entries of other pods. users has
// those of each entry, by its path.
func CloseEntries(shared string, users map[string][]User) (err error) {
	entries, _ := os.ReadDir(shared) // there may be none
	for _, entry := range entries {
		dir := filepath.Join(shared, entry.Name())
		err = errors.Join(err, CloseEntry(dir, users[dir]...))
	}
	return err
}

// PrimaryGroup gives a user that the machine does not know the group with its number. A container would get group 0,
// which on the machine has rights.
func PrimaryGroup(user int) uint32 {
	text, _ := os.ReadFile("/etc/passwd") // without it no user is known
	for line := range strings.Lines(string(text)) {
		if fields := strings.Split(line, ":"); len(fields) > 3 && fields[2] == strconv.Itoa(user) {
			if group, err := strconv.ParseUint(fields[3], 10, 32); err == nil {
				return uint32(group)
			}
		}
	}
	return uint32(user)
}
