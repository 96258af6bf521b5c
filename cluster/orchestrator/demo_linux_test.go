package orchestrator_test

import "testing"

// visitDashboard ends the demo as a terminal does, with a signal to the whole process group.
const visitDashboard = `touch said
	setsid orchestrator demo -stay >said 2>&1 &
	until grep -q -e "^Log in with" -e "^orchestrator demo:" said; do sleep 0.1; done
	state=$(sed -n "s/^Dashboard: //p" said)state.json
	curl -sS $state | grep Unauthorized
	curl -sS -H "Authorization: Bearer $(tail -n 1 said)" $state | grep -c Deployment/default/web
	busybox kill -INT -$!
	wait $!
	cat said
	rm said`

// The demo runs within a machine, whose processes, mounts and cgroups nobody else changes.
func TestDemoPassesAndLeavesNothing(t *testing.T) {
	skipUnlessLong(t)
	m := bootMachines(t, "host")[0]
	const inventory = "until grep -qsx cat /proc/[0-9]*/comm; do sleep 0.01; done; " + // the last step of the boot
		"cat /proc/mounts; sort /proc/[0-9]*/comm; " +
		"find . /var/lib /run /sys/fs/cgroup -type d; ls -A . /sys/class/net"
	before := m.succeeds(inventory, "")
	m.fails("PATH=/nowhere $(command -v orchestrator) demo", "install kubectl")
	m.fails("timeout --foreground 2 orchestrator demo", "")
	t.Log(m.succeeds("orchestrator demo", "The demo has passed"))
	m.succeeds(visitDashboard, "The demo has passed")
	if after := m.succeeds(inventory, ""); after != before {
		t.Errorf("the machine had\n%s\nand has\n%s", before, after)
	}
}
