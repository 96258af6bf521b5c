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

// The node's program runs in the unit of docs, with the default Config.Cgroup, and with all that is in its own cgroup
// killed at a restart.
func TestUnitUnderSystemd(t *testing.T) {
	if os.Getenv("CLUSTERPARTS_GUEST") != "systemd" {
		t.Skip("it changes the machine's units; .ci/systemd runs it in a guest")
	}
	for program := range strings.FieldsSeq("crun runc") {
		t.Run(program, func(t *testing.T) { testUnit(t, program) })
	}
}

func testUnit(t *testing.T, program string) {
	const pods = "/system.slice/clusterparts-pods.service"
	m := &machine{T: t, nodeSettings: nodeSettings{Dir: t.TempDir(), Listen: "127.0.0.1:7000", Mode: cluster.Loopback}}
	m.Runtime = container.Config{Dir: m.Dir + "/containers", Program: must(exec.LookPath(program))}
	check(os.Mkdir(m.shared(""), 0o755))
	m.load(archiveOf(busybox, ""))

	systemctl := func(args ...string) {
		if out, err := exec.Command("systemctl", args...).CombinedOutput(); err != nil {
			t.Fatalf("systemctl %q: %v\n%s", args, err, out)
		}
	}

	dropIn := "/run/systemd/system/clusterparts.service.d/test.conf"
	check(os.MkdirAll(filepath.Dir(dropIn), 0o755))
	check(os.WriteFile(dropIn,
		fmt.Appendf(nil, "[Service]\nKillMode=control-group\nEnvironment=%s=node '%s=%s'\nExecStart=\nExecStart=%s\n",
			roleEnv, nodeEnv, must(json.Marshal(m.nodeSettings)), must(os.Executable())), 0o644))
	systemctl("daemon-reload")
	systemctl("start", "clusterparts")
	defer systemctl("stop", "clusterparts", "clusterparts-pods")

	m.await("the node's port", func() bool { return hasListener(m.Listen) })
	m.Client = must(remote.Open(client.Config{Servers: []string{m.Listen}}))
	defer m.Close()

	limited := workload.Pod{Limits: map[string]int64{"memory": 32 << 20}}
	m.put("lasting", "echo once; sleep 3601 & await end; exec dd if=/dev/zero of=/dev/null bs=200M count=1", limited)
	m.equal("what is not enforced", len(m.awaitPod("lasting", isReady).Unenforced), 0)

	keeper, pid := m.keeper(), m.awaitProcess("sleep 3601")
	for _, command := range [][]string{{"restart", "clusterparts"}, {"kill", "--signal=KILL", "clusterparts"}} {
		systemctl("daemon-reload")
		systemctl(command...)
		m.awaitExec("lasting")
		for _, pid := range []int{keeper, pid} {
			group, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
			if !strings.HasPrefix(string(group), "0::"+pods+"/") {
				t.Errorf("after %s process %d is in %q (%v)", command[0], pid, group, err)
			}
		}
	}

	m.touch("end")
	m.equal("the reason", m.awaitPod("lasting", hasFailed).Exit.Reason, "OOMKilled")
	m.awaitLog("lasting", "once\n")
	m.deleteAll()
	if left := must(filepath.Glob("/sys/fs/cgroup" + pods + "/*-*/cgroup.procs")); len(left) > 0 {
		t.Errorf("left: %q", left)
	}
}
