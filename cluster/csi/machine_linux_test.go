package csi

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"golang.org/x/sys/unix"
)

func TestKubeletDirIsSharedOnceAndUninstalledWithoutItsData(t *testing.T) {
	nstest.WithOwnMounts(t, func() {
		check := func(errs ...error) {
			t.Helper()
			if err := errors.Join(errs...); err != nil {
				t.Fatal(err)
			}
		}

		root, node, disk := t.TempDir(), t.TempDir(), t.TempDir()
		check(unix.Mount("tmpfs", root, "tmpfs", 0, ""), unix.Mount("", root, "", unix.MS_PRIVATE, ""))
		defer unix.Unmount(root, unix.MNT_DETACH)

		k := kubeletDir(filepath.Join(root, "the kubelet"))
		check(k.claim(node), shareMounts(string(k)))
		before, _ := mountinfo.ReadOwn()
		check(shareMounts(string(k))) // as at the node's next start
		after, _ := mountinfo.ReadOwn()
		if len(after) != len(before) || mountinfo.Find(after, root).IsShared {
			t.Fatalf("the mounts are %v", after)
		}

		// A driver's container has a peer of the directory's mount.
		inDriver := filepath.Join(root, "driver")
		check(os.Mkdir(inDriver, 0o755), unix.Mount(k.join("pods"), inDriver, "", unix.MS_BIND|unix.MS_REC, ""))
		check(os.WriteFile(filepath.Join(disk, "rows"), nil, 0o600), os.MkdirAll(k.join("pods/p/mount"), 0o755),
			unix.Mount(disk, filepath.Join(inDriver, "p/mount"), "", unix.MS_BIND, ""))

		check(Uninstall(string(k), t.TempDir())) // of another node
		if removeMountPoint(k.join("pods/p/mount")) == nil || !exists(k.join("pods/p/mount/rows")) {
			t.Fatal("the node does not have the driver's mount")
		}

		check(Uninstall(string(k), node))
		if exists(k.join("pods/p/mount/rows")) || exists(k.ownerLink()) || !exists(filepath.Join(disk, "rows")) {
			t.Error("the volume is still mounted, the directory is still the node's, or the data is gone")
		}
	})
}

func TestUninstallTakesBackOnlyItsOwnMount(t *testing.T) {
	nstest.WithOwnMounts(t, func() {
		check := func(errs ...error) {
			t.Helper()
			if err := errors.Join(errs...); err != nil {
				t.Fatal(err)
			}
		}

		root, node := t.TempDir(), t.TempDir()
		check(unix.Mount("tmpfs", root, "tmpfs", 0, ""), unix.Mount("", root, "", unix.MS_PRIVATE, ""))
		defer unix.Unmount(root, unix.MNT_DETACH)

		plain, disk := filepath.Join(root, "plain"), filepath.Join(root, "disk")
		check(os.Mkdir(disk, 0o755), unix.Mount("tmpfs", disk, "tmpfs", 0, ""))
		for _, dir := range []string{plain, disk} {
			check(kubeletDir(dir).claim(node), shareMounts(dir), Uninstall(dir, node))
		}

		if exists(plain) {
			t.Error("the directory that was mounted on itself is left")
		}
		if !exists(disk) {
			t.Error("the operator's disk is unmounted")
		}
	})
}

func TestKubeletDirIsNotTheNodesOwn(t *testing.T) {
	if dir := t.TempDir(); kubeletDir(dir).claim(dir) == nil {
		t.Error("the volumes would be among the directories of the node's pods")
	}
}
