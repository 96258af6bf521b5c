package remotefs_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
	"github.com/clusterparts/clusterparts/cluster/internal/host/remotefs"
)

func TestFindFollowsLinks(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	err = errors.Join(err, os.Mkdir(dir+"/sub", 0o700), os.Symlink("../nfs", dir+"/sub/relative"),
		os.Symlink(dir+"/sub", dir+"/absolute"), os.Symlink("circle", dir+"/circle"), os.Symlink("bucket", dir+"/fuse"))
	if err != nil {
		t.Fatal(err)
	}

	mounts := []mountinfo.Mount{
		{Point: "/", Type: "ext4"},
		{Point: dir + "/nfs", Type: "nfs4"},
		{Point: dir + "/nfs/local", Type: "tmpfs"},
		{Point: dir + "/bucket", Type: "fuse.rclone"},
		{Point: dir + "/bucket/nfs", Type: "nfs"},
		{Point: dir + "/ntfs", Type: "fuseblk"},
		{Point: dir + "/connections", Type: "fusectl"},
	}

	for name, want := range map[string]string{
		"nfs": "nfs4", "nfs/a/b": "nfs4", "sub/relative/a": "nfs4", "absolute/relative": "nfs4",
		"fuse/a": "fuse.rclone", "bucket/nfs/a": "nfs", "ntfs/a": "fuseblk",

		"nfs2": "", "nfs/local/a": "", "sub": "", "absolute/missing/a": "", "circle/a": "", "connections": "",
	} {
		if mount, found := remotefs.Find(mounts, dir+"/"+name); mount.Type != want || found != (want != "") {
			t.Errorf("%s leads into %+v, %v; want %q", name, mount, found, want)
		}
	}
}
