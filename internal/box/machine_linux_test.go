package box

import (
	"context"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestMachineLosesPowerAndBootsAgain(t *testing.T) {
	need.Machines(t)

	lan, err := NewSwitch()
	check(t, err)
	defer func() { check(t, lan.Close()) }()

	addr := netip.MustParsePrefix("10.0.0.1/24")
	m, err := lan.Boot("one", addr)
	check(t, err)

	client, err := lan.Plug("client", netip.MustParsePrefix("10.0.0.2/24"))
	check(t, err)

	// The machine dials, so that the client learns its hardware address, which a reboot changes.
	listener, err := client.Listen(t.Context(), "tcp", ":80")
	check(t, err)
	defer listener.Close()

	dial := func(from *Machine) error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		conn, err := from.Net.DialContext(ctx, "tcp", "10.0.0.2:80")
		if err != nil {
			return err
		}
		return conn.Close()
	}
	check(t, dial(m))

	sleeper, err := m.Start(exec.Command("sleep", "600"))
	check(t, err)
	check(t, m.CutPower())
	if sleeper.Wait() == nil || dial(m) == nil {
		t.Error("the machine still has a process or a network")
	}

	m, err = lan.Boot("one", addr)
	check(t, err)
	check(t, dial(m))
}

func TestBoxWithoutCgroupsHasItsOwnProcessesAndBootID(t *testing.T) {
	need.Programs(t, "mount", "umount")

	net, err := netns.New()
	need.Namespaces(t, err)
	defer net.Close()

	b, err := OpenWithoutCgroups(net)
	check(t, err)
	defer b.Close()

	own, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	check(t, err)

	said, err := b.Run("sh", "-ec", `ls "$0" >/dev/null; cat /proc/1/comm /proc/sys/kernel/random/boot_id`, t.TempDir())
	id, ok := strings.CutPrefix(said, "sh\n")
	if err != nil || !ok || id == string(own) || len(id) != len(own) {
		t.Errorf("it says %q, %v", said, err)
	}
}
