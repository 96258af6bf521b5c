package orchestrator_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/site"
)

// inGuest is true in a virtual machine of .ci, where a test may start the system's systemd.
var inGuest = os.Getenv("CLUSTERPARTS_GUEST") != ""

// underSystemd returns a command that runs the script as an operator of a machine with systemd does.
func underSystemd(script string) string {
	return site.EnterSystemd + "sh -e <<'END'\n" + script + "\nEND"
}

func (m *machine) startSystemd() {
	m.t.Helper()
	m.check(m.StartSystemd(m.ctx, os.Stderr))

	m.systemctl = site.EnterSystemd + "systemctl"
	m.t.Logf("%s has a systemd", m.Name)
}

// expectInUnitOfPods checks that pods of deployWeb are in the delegated cgroup of version 2, and have their limit.
func expectInUnitOfPods(t *testing.T, pids []int) {
	t.Helper()
	for _, pid := range pids {
		line := strings.TrimSpace(readText(fmt.Sprintf("/proc/%d/cgroup", pid)))
		cgroup, isUnified := strings.CutPrefix(line, "0::")
		if !isUnified || !strings.Contains(cgroup, "/orchestrator-pods.service/") {
			t.Fatalf("a pod is in the cgroup %s", line)
		}

		if limit := readText("/sys/fs/cgroup" + cgroup + "/memory.max"); limit != "67108864\n" {
			t.Errorf("the cgroup %s has the memory limit %s", cgroup, limit)
		}
	}
}

// describeWithSystemd is like describe, with the services in place of systemd's own files and slice.
func (m *machine) describeWithSystemd() []string {
	m.t.Helper()
	const listServices = "systemctl list-units --all --plain --no-legend --type=service"
	lines := strings.Split(m.succeeds(underSystemd(describeMachine+listServices), ""), "\n")

	return slices.DeleteFunc(lines, func(line string) bool {
		return strings.HasPrefix(line, "/run/systemd/") || line == "/sys/fs/cgroup/system.slice"
	})
}

// awaitAsBefore gives systemd the time to remove the cgroups that have become empty.
func (m *machine) awaitAsBefore(before []string) {
	m.t.Helper()
	subtract := func(from, lines []string) []string {
		return slices.DeleteFunc(slices.Clone(from), func(line string) bool { return slices.Contains(lines, line) })
	}

	for deadline := time.Now().Add(time.Minute); ; time.Sleep(5 * time.Second) {
		after := m.describeWithSystemd()
		gained, lost := subtract(after, before), subtract(before, after)
		if len(gained)+len(lost) == 0 {
			return
		}

		if time.Now().After(deadline) {
			m.t.Fatalf("%s has gained %q, and has lost %q", m.Name, gained, lost)
		}
	}
}

func TestUnitLeavesNothingAfterUninstall(t *testing.T) {
	if !inGuest {
		t.Skip("it runs nightly, in a virtual machine; see .ci/upgrade")
	}

	machines := bootInstalled(t, must(os.Executable()), "s1")
	m := machines[0]
	before := m.describeWithSystemd()

	m.start("orchestrator up")
	m.handOverToUnit()

	// A node with another directory has no claim to the unit of the pods, even while that unit is empty.
	const uninstallOther = "orchestrator uninstall -dir /var/lib/other && systemctl is-active orchestrator-pods"
	m.succeeds(underSystemd(uninstallOther), "")

	deployWeb(m)
	pods := awaitPods(machines)
	expectInUnitOfPods(t, pods)
	awaitWeb(m)

	// The holders of the ports stay in the unit's cgroup, so even the node's own gateway fails no request.
	load := &webLoad{servers: machines}
	load.whileOthersServe(nil, func() {
		m.controlUnit("restart")
		m.awaits("sleep 1; orchestrator status && echo is-ready", "is-ready")
	})
	t.Logf("across a restart: %v", load)
	t.Logf("doctor says:\n%s", m.succeeds(underSystemd("orchestrator doctor"), "cgroups"))

	m.fails(underSystemd("orchestrator uninstall -force"), "the node is running")
	m.controlUnit("disable --now")
	m.succeeds(underSystemd(uninstallOther), "")
	if after := listPodProcesses(machines); !slices.Equal(pods, after) {
		t.Fatalf("the pods' processes were %v, and are %v", pods, after)
	}

	// The unit's program fails at each start, as it does after "leave".
	m.succeeds("truncate -s 0 /var/lib/orchestrator/secrets.key", "")
	m.succeeds(underSystemd("systemctl start orchestrator"), "")
	const awaitRefusal = "until orchestrator uninstall -force -dry-run 2>&1 | grep restarting; do sleep 0.25; done"
	m.succeeds(underSystemd(awaitRefusal), "systemd keeps restarting the node")
	m.succeeds(underSystemd("systemctl stop orchestrator"), "")

	m.succeeds(underSystemd("orchestrator uninstall -force"), "is removed")
	if left := listPodProcesses(machines); len(left) > 0 {
		t.Errorf("the pods' processes %v are left", left)
	}
	m.awaitAsBefore(before)
}
