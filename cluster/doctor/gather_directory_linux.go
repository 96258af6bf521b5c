package doctor

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/loopdev"
	"github.com/clusterparts/clusterparts/cluster/internal/host/quota"
	"github.com/clusterparts/clusterparts/internal/statfs"
)

// doubtfulFileSystems has the file systems that may not do, by their magic numbers. The upper layer of an overlay needs
// extended attributes, whiteouts, and names that only this kernel changes.
var doubtfulFileSystems = map[uint32]string{
	unix.AFS_FS_MAGIC:          "AFS",
	unix.AFS_SUPER_MAGIC:       "AFS",
	unix.CEPH_SUPER_MAGIC:      "CephFS",
	unix.CIFS_SUPER_MAGIC:      "SMB",
	unix.ECRYPTFS_SUPER_MAGIC:  "eCryptfs",
	unix.EXFAT_SUPER_MAGIC:     "exFAT",
	unix.FUSE_SUPER_MAGIC:      fuseSystem,
	unix.MSDOS_SUPER_MAGIC:     "FAT",
	unix.NFS_SUPER_MAGIC:       "NFS",
	unix.OCFS2_SUPER_MAGIC:     "OCFS2",
	unix.OVERLAYFS_SUPER_MAGIC: "overlayfs",
	unix.RAMFS_MAGIC:           "ramfs",
	unix.SMB2_SUPER_MAGIC:      "SMB",
	unix.TMPFS_MAGIC:           tmpfsSystem,
	unix.V9FS_MAGIC:            "9p",

	0x01161970: "GFS2",
	0x0bd00bd0: "Lustre",
	0x2fc12fc1: zfsSystem,
	0x7366746e: "NTFS",
	0x786f4256: "a shared folder of VirtualBox",
}

// describeFileSystem looks at the nearest parent of a directory that is not there yet.
func describeFileSystem(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}

	system, err := statfs.OfPath(dir)
	for errors.Is(err, fs.ErrNotExist) && dir != "/" {
		dir = filepath.Dir(dir)
		system, err = statfs.OfPath(dir)
	}

	switch {
	case err != nil:
		return "", err
	case system.IsReadOnly:
		return readOnlySystem, nil
	case system.Type == unix.XFS_SUPER_MAGIC && lacksFileTypes(dir):
		return "XFS with ftype=0", nil
	}

	return doubtfulFileSystems[system.Type], nil
}

// tryDiskLimits returns nil if the machine has project quotas in dir, or can give a layer a file system of its own.
func tryDiskLimits(dir string) error {
	if quota.IsEnforced(dir + "/.") { // dir may be a link
		return nil
	}
	return loopdev.Check()
}

// lacksFileTypes reports whether a directory lists an entry without its type. An empty directory does not tell.
func lacksFileTypes(dir string) bool {
	f, err := os.Open(dir)
	if err != nil {
		return false
	}
	defer f.Close()

	// Each entry has 24 bytes at least, and "." and ".." have just that. Their types are always known.
	const typeOfThirdEntry = 2*24 + 18
	entries := make([]byte, 512)
	size, err := unix.Getdents(int(f.Fd()), entries)

	return err == nil && size > typeOfThirdEntry && entries[typeOfThirdEntry] == unix.DT_UNKNOWN
}
