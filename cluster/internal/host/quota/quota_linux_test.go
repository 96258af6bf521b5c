package quota

import (
	"errors"
	"os"
	"os/exec"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"golang.org/x/sys/unix"
)

// XFS stores projects also where the kernel has no quotas.
func TestInheritedProjectIsAnothers(t *testing.T) {
	need.Programs(t, "mkfs.xfs", "mount")

	nstest.WithOwnMounts(t, func() {
		t.Chdir(t.TempDir())
		const mount = "mkdir disk && truncate -s 320M image && mkfs.xfs -q image && mount -o loop image disk"
		if out, err := exec.Command("sh", "-c", mount).CombinedOutput(); err != nil {
			t.Skipf("XFS cannot be mounted here: %s", out)
		}
		defer unix.Unmount("disk", unix.MNT_DETACH)

		if err := os.Mkdir("disk/node", 0o700); err != nil {
			t.Fatal(err)
		}

		node, err := openDir("disk/node")
		if err != nil {
			t.Fatal(err)
		}
		defer node.Close()

		if err := errors.Join(joinProject(node, firstID+7), os.Mkdir("disk/node/volume", 0o700)); err != nil {
			t.Fatal(err)
		}

		if p, found := Find("disk/node"); !found || p.ID != firstID+7 {
			t.Errorf("the top of a project has %+v, %t", p, found)
		}
		if p, found := Find("disk/node/volume"); found {
			t.Errorf("a pod would get the count and set the limit of %+v", p)
		}
	})
}
