package poddisk

import (
	"os/exec"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestSubvolumesOfBtrfsAreOneDisk(t *testing.T) {
	scale.Gate(t)
	need.LoopDisks(t)
	need.Programs(t, "mkfs.btrfs", "mount") // the first comes with the program btrfs

	nstest.WithOwnMounts(t, func() {
		disk := mountImage(t, "btrfs", "loop")
		claim := disk + "/claim"
		check(t, exec.Command("btrfs", "subvolume", "create", claim).Run(), write(claim+"/rows", 2*mib))

		device, _ := DeviceOf(disk)
		another := mountImage(t, "btrfs", "loop")
		for path, isSame := range map[string]bool{claim: true, claim + "/rows": true, another: false} {
			if got, _ := DeviceOf(path); (got == device) != isSame {
				t.Errorf("%s is on %x, and %s on %x", path, got, disk, device)
			}
		}

		c := NewCounter()
		c.Add(t.Context(), claim)
		expectCount(t, c.ByDevice()[device], 2, 2)
	})
}
