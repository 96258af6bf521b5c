package container_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

func TestInitContainersRunAgainAfterAReboot(t *testing.T) {
	scale.Gate(t)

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

func TestRebootCountsAsAnExitOfAPodThatWasHandedOut(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()

	template := workload.Pod{Image: busybox, Command: []string{"sleep", "3611"}, Restart: workload.Never}
	m.ok(m.Sets.Put(m.ctx(), "default/pool", workload.Set{Pool: &workload.Pool{Max: 1}, Pod: template}))
	taken := must(m.Sets.Take(m.ctx(), "default/pool", workload.TakeOptions{})).Name
	m.put("again", "exec sleep 3612", workload.Pod{Restart: workload.Always, Grace: time.Millisecond, Protected: true})
	m.awaitPod("again", isReady)
	m.awaitProcess("sleep 3612")

	m.stop(unix.SIGKILL) // no reboot yet
	m.start()
	m.awaitExec(taken)
	m.awaitExec("again")

	m.stop(unix.SIGKILL)
	m.kill(m.keeper())
	m.kill(findProcess("sleep 3611"))
	m.kill(findProcess("sleep 3612"))
	for _, plan := range m.glob("pods/*/*/plan.json") {
		changeJSON(plan, "boot", "an earlier one")
	}

	m.start()
	m.equal("the exit code", m.awaitPod(taken, hasFailed).Exit.Code, 255)
	m.awaitPod("again", func(s workload.PodStatus) bool { return s.Ready && s.Restarts == 1 })

	_, err := m.Session("default/" + taken).Commands(m.ctx())
	if !errors.Is(err, cluster.ErrNotRunning) || !strings.Contains(err.Error(), "restart of its machine") {
		m.Errorf("a call of the session: %v; want the reason", err)
	}
}

func TestRebootFailsAPodThatMustNotRunTwice(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()

	startJob := func(name, seconds, init string) string {
		job := `{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "` + name + `"}, "spec": {
			"backoffLimit": 0, "template": {"spec": {"restartPolicy": "Never", "initContainers": [` + init + `],
			"containers": [{"name": "c", "image": "` + busybox + `", "command": ["sleep", "` + seconds + `"]}]}}}}`
		m.ok(m.Manifests.Put(m.ctx(), "Job/default/"+name, []byte(job)))
		m.awaitProcess("sleep " + seconds)

		var pod string
		for row, err := range m.Pods.All(m.ctx()) {
			check(err)
			if strings.HasPrefix(row.Value.Name, name) {
				pod = row.Value.Name
			}
		}
		m.awaitPod(pod, isReady)
		return pod
	}
	plain := startJob("plain", "3621", "")
	prepared := startJob("prepared", "3622", `{"name": "init", "image": "`+busybox+`", "command": ["echo", "made"]}`)

	_, _, err := m.Apply(m.ctx(), []byte(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "single"},
		"spec": {"restartPolicy": "Never",
		"containers": [{"name": "c", "image": "`+busybox+`", "command": ["sleep", "3623"]}]}}`))
	check(err)
	m.awaitPod("single", isReady)

	m.stop(unix.SIGKILL) // no reboot yet
	m.start()
	for _, name := range []string{plain, prepared, "single"} {
		m.awaitExec(name)
		m.awaitPod(name, isReady)
	}

	m.stop(unix.SIGKILL)
	m.kill(m.keeper())
	m.kill(findProcess("sleep 3621"))
	m.kill(findProcess("sleep 3622"))
	m.kill(findProcess("sleep 3623"))
	changeJSON(must(filepath.Glob(m.Dir + "/node/pods/*/pod.containers.json"))[0], "boot", "an earlier one")
	for _, plan := range m.glob("pods/*/*/plan.json") {
		changeJSON(plan, "boot", "an earlier one")
	}

	m.start()
	m.equal("the exit code", m.awaitPod(plain, hasFailed).Exit.Code, 255)
	m.equal("the exit code of a single pod", m.awaitPod("single", hasFailed).Exit.Code, 255)
	m.equal("the exit code after an init container", m.awaitPod(prepared, hasFailed).Exit.Code, 255)
	m.equal("the init container's log", m.logWith(prepared, cluster.LogOptions{Container: "init"}), "made\n")

	// Otherwise their deletion waits for their Jobs, and so for the end of the killed leader's lease.
	for _, name := range []string{plain, prepared} {
		m.ok(m.Pods.ReleaseFromSet(m.ctx(), "default/"+name))
	}
}

// A runtime syncs none of its files, so a power cut may leave them with their names and without their bytes.
func TestContainersStartAfterAPowerCut(t *testing.T) {
	scale.Gate(t)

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
