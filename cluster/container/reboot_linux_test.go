package container_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"golang.org/x/sys/unix"
)

func TestInitContainersRunAgainAfterAReboot(t *testing.T) {
	m := newMachine(t, "crun")
	m.start()
	mounts := []workload.Mount{{Volume: "memory", Path: "/m"}}
	m.put("a", "cat /m/made; exec sleep 3601", workload.Pod{
		Restart: workload.Always,
		Grace:   time.Millisecond,
		Volumes: []workload.Volume{{Name: "memory", Memory: true}},
		Mounts:  mounts,
		Init: []workload.Container{
			{Name: "init", Image: busybox, Command: shell("echo made | tee -a /m/made"), Mounts: mounts},
		},
	})

	m.awaitLog("a", "made\n")
	m.awaitProcess("sleep 3601")

	m.stop(unix.SIGKILL) // no reboot yet
	m.start()
	m.awaitExec("a")
	m.equal("the init container's log", m.logWith("a", cluster.LogOptions{Container: "init"}), "made\n")

	m.stop(unix.SIGKILL)
	m.kill(m.keeper())
	m.kill(findProcess("sleep 3601"))
	changeJSON(must(filepath.Glob(m.Dir + "/node/pods/*/pod.containers.json"))[0], "boot", "an earlier one")

	for _, plan := range m.glob("pods/*/*/plan.json") {
		changeJSON(plan, "boot", "an earlier one")
	}

	m.start()
	m.awaitExec("a")
	m.equal("what the init container has made", m.exec("a", "cat /m/made"), "made\n")
	m.equal("its log", m.logWith("a", cluster.LogOptions{Container: "init"}), "made\nmade\n")
}

// A runtime syncs none of its files, so a power cut may leave them with their names and without their bytes.
func TestContainersStartAfterAPowerCut(t *testing.T) {
	m := newMachine(t, "crun")
	m.start()
	m.put("a", "exec sleep 3602", workload.Pod{
		Restart:  workload.Always,
		Grace:    time.Millisecond,
		Security: workload.Security{Seccomp: "RuntimeDefault"},
	})
	m.awaitProcess("sleep 3602")

	// A restart of the node's program leaves the files, since exec needs them.
	m.stop(unix.SIGKILL)
	m.start()
	m.awaitExec("a")

	m.stop(unix.SIGKILL)
	m.kill(m.keeper())
	m.kill(findProcess("sleep 3602"))
	for _, plan := range m.glob("pods/*/*/plan.json") {
		changeJSON(plan, "boot", "an earlier one")
	}

	// Not every crun has a cache, but none may find this file again.
	witness := m.Runtime.Dir + "/runtimes/crun/.unsynced"
	check(os.WriteFile(witness, nil, 0o600))
	for _, filter := range m.glob("runtimes/crun/.cache/seccomp/*") {
		check(os.Truncate(filter, 0))
	}

	m.start()
	if _, err := os.Lstat(witness); err == nil {
		m.Error("the runtime still has a file of the earlier boot")
	}

	m.awaitProcess("sleep 3602")
	m.awaitExec("a")
}
