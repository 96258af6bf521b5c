package container_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

func TestLogIsRotatedWithoutTheNodesProgram(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.LogFileSize = 16 << 10 // and 100 files
	m.start()
	m.put("a", "echo first; await dead; seq 200000; touch /shared/written; await back; echo last"+idle, workload.Pod{})
	m.awaitLog("a", "first\n")
	m.stop(unix.SIGKILL)
	m.touch("dead")
	m.awaitFile("written")

	var used int64
	for _, file := range must(filepath.Glob(m.Dir + "/node/pods/default_a/pod.log-records/*")) {
		var stat unix.Stat_t
		if unix.Stat(file, &stat) == nil { // the keeper may still be at it
			used += stat.Blocks * 512
		}
	}

	if used < 1<<20 || used > 2<<20 {
		t.Errorf("of 9 MB, the log keeps %d bytes", used)
	}

	m.start()
	m.touch("back")
	m.await("the last line", func() bool { return m.logWith("a", cluster.LogOptions{Tail: 2}) == "200000\nlast\n" })
	lines := strings.Fields(strings.TrimSuffix(m.log("a"), "last\n"))
	for i, line := range lines {
		if want := 200000 - len(lines) + 1 + i; atoi(line) != want || len(lines) < 30000 {
			t.Fatalf("line %d of %d is %s; want %d", i, len(lines), line, want)
		}
	}
}

func TestProcessesRunOnWhenTheNodeGetsTheAddon(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.WithoutAddon = true
	m.start()

	// A container has the file at another path than a process.
	script := func(rest string) []string {
		return shell(
			fmt.Sprintf("if [ -d %s ]; then echo process; else echo container; fi; await() { until [ -e %[1]s/$1 ]; do sleep 0.02; done; }; %s",
				m.shared(""), rest),
		)
	}

	for name, p := range map[string]workload.Pod{
		"server": {Command: script("await crash"), Restart: workload.Always},
		"job":    {Command: script("sleep 3601 & await away; exit 7"), Restart: workload.Never},
		"pair":   {Command: script("await away"), Restart: workload.Never, Containers: []workload.Container{{Name: "side", Image: busybox, Command: script(idle)}}},
	} {
		p.Image = busybox
		m.ok(m.Pods.Put(m.ctx(), "default/"+name, p))
		m.awaitPod(name, isReady)
	}

	m.awaitProcess("sleep 3601")
	side := m.awaitProcess("sleep 3600")
	m.stop(unix.SIGTERM)
	m.touch("away")
	m.await("the end of the job", func() bool { return findProcess("sleep 3601") == 0 })

	m.WithoutAddon = false
	m.start()
	m.equal("the exit code", m.awaitPod("job", hasFailed).Exit.Code, 7)
	m.awaitExec("server")
	m.awaitPod("pair", func(s workload.PodStatus) bool { return s.Containers[0].Exit != nil })
	m.equal("the process of the second container", findProcess("sleep 3600"), side)

	for _, name := range []string{"server", "job", "pair"} {
		m.equal("the log of "+name, m.log(name), "process\n")
	}

	m.wantNone("pods/*")

	m.touch("crash")
	m.awaitLog("server", "process\ncontainer\n")
	m.stop(unix.SIGTERM) // the record of its process is still there
	m.start()
	m.awaitExec("server")
	m.equal("the log", m.log("server"), "process\ncontainer\n")
	m.equal("the restarts", m.awaitPod("server", isReady).Restarts, 1)
}

// Each of these leaves a keeper that the node's next program cannot use. No container may run twice, or be left over.
func TestDirectoryChangesUnderAContainer(t *testing.T) {
	scale.Gate(t)

	cases := map[string]struct {
		change func(m *machine)
		runsOn bool
	}{
		"socket deleted": {func(m *machine) { check(os.Remove(m.glob("keeper-*.sock")[0])) }, true},
		"moved": {func(m *machine) {
			check(os.Rename(m.Runtime.Dir, m.Runtime.Dir+"2"))
			m.Runtime.Dir += "2"
		}, false},
		"deleted": {func(m *machine) {
			check(os.RemoveAll(m.Runtime.Dir))
			m.load(archiveOf(busybox, ""))
		}, false},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "crun")
			m.start()
			m.put("a", "echo ran"+idle, workload.Pod{Restart: workload.Always})
			m.awaitPod("a", isReady)
			keeper, first := m.keeper(), m.awaitProcess("sleep 3600")
			m.stop(unix.SIGTERM)
			c.change(m)
			m.start()
			m.await("the end of the first keeper", func() bool { return listProcesses()[keeper] == "" })
			m.awaitExec("a")
			m.equal("whether the container runs on", listProcesses()[first] != "", c.runsOn)
			m.awaitLog("a", map[bool]string{true: "ran\n", false: "ran\nran\n"}[c.runsOn])
		})
	}
}

func TestContainerOfAnotherDirectoryIsNotStartedTwice(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.require(hasLimits(), "a cgroup")
	m.start()
	m.put("a", "echo ran"+idle, workload.Pod{})
	m.awaitPod("a", isReady)
	keeper, first := m.keeper(), m.awaitProcess("sleep 3600")
	m.stop(unix.SIGTERM)
	old := m.Runtime.Dir
	m.Runtime.Dir += "2"
	m.load(archiveOf(busybox, ""))
	m.start()
	m.awaitLog("a", "ran\nran\n")
	m.equal("the first container", listProcesses()[first], "")
	check(os.RemoveAll(old))
	m.await("the end of the first keeper", func() bool { return listProcesses()[keeper] == "" })
}

// The keeper and the containers die at once, the socket stays, and what was not synced is empty.
func TestPodsStartAgainAfterAPowerCut(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		for i, name := range []string{"whole", "damaged"} {
			m.put(name, fmt.Sprint("echo ran; sleep 360", i, " & wait"), workload.Pod{
				Restart:  workload.Always,
				SharePID: true,
			})
			m.awaitPod(name, isReady)
			m.awaitLog(name, "ran\n")
		}

		m.stop(unix.SIGKILL)
		m.kill(m.keeper())
		for pid := findProcess("/pause"); pid != 0; pid = findProcess("/pause") {
			m.kill(pid)
		}

		m.await("the end of the containers", func() bool {
			return findProcess("sleep 3600")+findProcess("sleep 3601") == 0
		})

		for _, plan := range m.glob("pods/*/*/plan.json") {
			changeJSON(plan, "boot", "an earlier one")
		}

		for _, file := range []string{"container.json", "containers.id"} {
			check(os.Truncate(m.Dir+"/node/pods/default_damaged/"+file, 0))
		}

		m.start()
		for _, name := range []string{"whole", "damaged"} {
			m.awaitLog(name, "ran\nran\n")
		}
	})
}

func TestDirectoryOfTheNodeIsRefusedAndUnharmed(t *testing.T) {
	needIsolation(t)
	dir := t.TempDir()
	check(os.MkdirAll(dir+"/pods/default_a/work", 0o755))
	rt := must(container.Open(container.Config{Dir: dir, Cgroup: os.Getenv(cgroupEnv)}))
	check(rt.Close()) // it has swept
	if _, err := os.Stat(dir + "/pods/default_a/work"); err != nil {
		t.Error(err)
	}

	rt = must(container.Open(container.Config{Dir: dir, Cgroup: os.Getenv(cgroupEnv)}))
	defer rt.Close()

	node, err := cluster.Open(cluster.Config{
		Name: "n1", Dir: dir, Insecure: true, Addons: []cluster.Addon{rt.Addon()},
	})
	if err == nil {
		node.Close()
	}

	if fault, _ := errors.AsType[*clusterparts.FieldError](err); fault == nil || fault.Object != "container.Config" {
		t.Error(err)
	}
}

func TestLinesHaveTheirTimesWithoutTheNodesProgram(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	m.put("a", "for i in 1 2 3; do await $i; echo $i; done"+idle, workload.Pod{})
	m.awaitPod("a", isReady)
	m.stop(unix.SIGKILL)

	var between []time.Time
	for _, line := range []string{"1", "2", "3"} {
		between = append(between, time.Now())
		m.touch(line)
		m.await("a line", func() bool {
			records := must(os.ReadFile(m.Dir + "/node/pods/default_a/pod.log-records/0.log"))
			return strings.HasSuffix(string(records), " stdout F "+line+"\n")
		})
	}

	between = append(between, time.Now())
	m.start()

	text := m.logWith("a", cluster.LogOptions{Timestamps: true})
	words := strings.Fields(text)
	for i := range 3 {
		at := must(time.Parse(time.RFC3339Nano, words[2*i]))
		if at.Before(between[i]) || at.After(between[i+1]) || atoi(words[2*i+1]) != i+1 {
			t.Errorf("line %d was written between %v and %v:\n%s", i+1, between[i], between[i+1], text)
		}
	}
}
