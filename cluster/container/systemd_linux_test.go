package container_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// podsUnit is the default Config.Cgroup of the unit of docs.
const podsUnit = "/system.slice/clusterparts-pods.service"

func TestUnitUnderSystemd(t *testing.T) {
	for program := range strings.FieldsSeq("crun runc") {
		t.Run(program, func(t *testing.T) { testUnit(newSystemdMachine(t, program)) })
	}
}

func TestBadNeighboursUnderSystemd(t *testing.T) {
	m := newSystemdMachine(t, "crun")
	m.confine()
	t.Cleanup(m.unmount)
	m.startUnit()

	tryBadNeighbours(m, podsUnit)
	m.equal("the OOM score of a Guaranteed pod", m.exec("good", "cat /proc/1/oom_score_adj"), "-997\n")
	m.deleteAll()
}

func newSystemdMachine(t *testing.T, program string) *machine {
	if os.Getenv("CLUSTERPARTS_GUEST") != "systemd" {
		t.Skip("it changes the machine's units; .ci/systemd runs it in a guest")
	}

	m := &machine{T: t, nodeSettings: nodeSettings{Dir: t.TempDir(), Listen: "127.0.0.1:7000", Mode: cluster.Loopback}}
	m.Runtime = container.Config{Dir: m.Dir + "/containers", Program: must(exec.LookPath(program))}
	check(os.Mkdir(m.shared(""), 0o755))
	m.load(archiveOf(busybox, ""))

	return m
}

func (m *machine) systemctl(args ...string) {
	if out, err := exec.Command("systemctl", args...).CombinedOutput(); err != nil {
		m.Fatalf("systemctl %q: %v\n%s", args, err, out)
	}
}

// startUnit runs the node's program in the unit of docs, with all that is in its own cgroup killed at a restart.
func (m *machine) startUnit() {
	dropIn := "/run/systemd/system/clusterparts.service.d/test.conf"
	check(os.MkdirAll(filepath.Dir(dropIn), 0o755))
	check(os.WriteFile(dropIn,
		fmt.Appendf(nil, "[Service]\nKillMode=control-group\nEnvironment=%s=node '%s=%s'\nExecStart=\nExecStart=%s\n",
			roleEnv, nodeEnv, must(json.Marshal(m.nodeSettings)), must(os.Executable())), 0o644))

	// An emulated shell needs minutes to open as many files as the unit allows.
	check(os.WriteFile(filepath.Dir(dropIn)+"/files.conf", []byte("[Service]\nLimitNOFILE=16384\n"), 0o644))

	m.systemctl("daemon-reload")
	m.systemctl("start", "clusterparts")
	m.Cleanup(func() {
		m.systemctl("stop", "clusterparts")
		check(exec.Command("systemd-run",
			"-p", "Conflicts=clusterparts-pods.service", "-p", "After=clusterparts-pods.service", "true").Run())
	})

	m.await("the node's port", func() bool { return hasListener(m.Listen) })
	m.Client = must(remote.Open(client.Config{Servers: []string{m.Listen}}))
	m.Cleanup(func() { m.Close() })
}

func testUnit(m *machine) {
	m.startUnit()

	limited := workload.Pod{Limits: map[string]int64{"memory": 32 << 20}}
	m.put("lasting", "echo once; sleep 3601 & await end; exec dd if=/dev/zero of=/dev/null bs=200M count=1", limited)
	m.equal("what is not enforced", len(m.awaitPod("lasting", isReady).Unenforced), 0)

	keeper, pid := m.keeper(), m.awaitProcess("sleep 3601")

	// By default, systemd stops a unit in which the kernel has killed a process.
	m.putKeptPod("idle", limited).survives(useUpMemory)

	for _, command := range [][]string{{"restart", "clusterparts"}, {"kill", "--signal=KILL", "clusterparts"}} {
		m.systemctl("daemon-reload")
		m.systemctl(command...)
		m.awaitExec("lasting")
		for _, pid := range []int{keeper, pid} {
			group, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
			if !strings.HasPrefix(string(group), "0::"+podsUnit+"/") {
				m.Errorf("after %s process %d is in %q (%v)", command[0], pid, group, err)
			}
		}
	}

	m.touch("end")
	m.equal("the reason", m.awaitPod("lasting", hasFailed).Exit.Reason, "OOMKilled")
	m.awaitLog("lasting", "once\n")
	m.deleteAll()
	if left := must(filepath.Glob("/sys/fs/cgroup" + podsUnit + "/pods/*/cgroup.procs")); len(left) > 0 {
		m.Errorf("left: %q", left)
	}
}
