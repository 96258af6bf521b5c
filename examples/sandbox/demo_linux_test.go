package main

import (
	"os"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/site"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const inventory = "until grep -qsx cat /proc/[0-9]*/comm; do sleep 0.01; done; " + // the last step of the boot
	"cat /proc/mounts; sort /proc/[0-9]*/comm; " +
	"find . /var/lib /run /sys/fs/cgroup -type d; ls -A . /sys/class/net"

// A write to a connection that its peer has reset raises SIGPIPE, which must not end the demo.
func TestDemoPassesAndLeavesNothing(t *testing.T) {
	scale.Gate(t)

	expectNoTrace(t, `touch said
		sandbox demo >said 2>&1 &
		until grep -q -e "^ok: " -e "^sandbox demo:" said; do sleep 0.1; done
		busybox kill -PIPE $!
		wait
		cat said
		rm said`, "The demo has passed")
}

// The signal goes to the whole process group, as a terminal sends it, while sandboxes run.
func TestInterruptedDemoLeavesNothing(t *testing.T) {
	scale.Gate(t)

	expectNoTrace(t, `touch said
		setsid sandbox demo >said 2>&1 &
		until grep -q -e "^ok: " -e "^sandbox demo:" said; do sleep 0.1; done
		busybox kill -INT -$!
		wait
		cat said
		rm said`, "sandbox demo: interrupted")
}

// expectNoTrace runs a script within a machine, whose processes, mounts and cgroups nobody else changes.
func expectNoTrace(t *testing.T, script, want string) {
	need.MachinesWithContainers(t)
	need.Programs(t, "runc")
	t.Parallel()

	s := must(site.Open(t.TempDir(), site.Program{Name: "sandbox", Path: must(os.Executable())}))
	defer s.Close()

	host := must(s.Boot("host"))
	before := must(host.Run(t.Context(), nil, inventory))

	said, err := host.Run(t.Context(), nil, script)
	t.Log(said)
	if err != nil || !strings.Contains(said, want) {
		t.Errorf("the script has failed, or has not said %q", want)
	}

	if after := must(host.Run(t.Context(), nil, inventory)); after != before {
		t.Errorf("the machine had\n%s\nand has\n%s", before, after)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
