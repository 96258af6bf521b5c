package box

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

func TestBoxIsAMachineOfItsOwnAndLeavesNothing(t *testing.T) {
	need.Machines(t)

	net, err := netns.New()
	check(t, err)
	defer net.Close()

	b, err := Open("one", net)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()

	const script = `cd /proc; cat sys/kernel/hostname 1/comm; ls /sys/class/net/lo/mtu
		cut -d: -f3 self/cgroup | sort -u | tail -n 1; cat sys/kernel/random/boot_id`
	said, err := b.Run("sh", "-c", script)
	own, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")

	id, ok := strings.CutPrefix(said, "one\nsh\n/sys/class/net/lo/mtu\n/programs\n")
	if err != nil || !ok || id == string(own) || len(id) != len(own) {
		t.Errorf("it says %q, %v", said, err)
	}

	p, err := b.Start(exec.Command("sleep", "600"))
	if err != nil {
		t.Fatal(err)
	}

	if used, err := b.CPU(); err != nil || used <= 0 || !slices.Contains(b.PIDs(), p.Pid) {
		t.Errorf("it has used %v, %v; its processes are %v, without %d", used, err, b.PIDs(), p.Pid)
	}
	if err := b.Close(); err != nil || p.Wait() == nil || len(tree(b.cgroup.dirOf("cpuacct"))) > 0 {
		t.Errorf("Close returns %v, and the program %v", err, p.Wait())
	}
}
