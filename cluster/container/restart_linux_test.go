package container_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"golang.org/x/sys/unix"
)

func TestContainersOutliveTheNodesProgram(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.put("stays", "echo before; await dead; echo meanwhile; touch /shared/said; await back; echo after"+idle,
			workload.Pod{})
		m.put("ends", "echo once; sleep 3601 & await dead; exit 7", workload.Pod{})
		m.put("single", "sleep 3602 & wait", workload.Pod{AtMostOne: true})
		m.awaitPod("stays", isReady)
		m.awaitProcess("sleep 3601")
		m.awaitProcess("sleep 3602")
		m.stop(unix.SIGTERM)
		m.start()
		m.awaitExec("stays")
		m.awaitExec("single")
		m.stop(unix.SIGKILL)
		m.touch("dead")
		m.awaitFile("said")

		m.await("the end of two containers", func() bool {
			return findProcess("sleep 3601")+findProcess("sleep 3602") == 0
		})

		m.start()
		m.touch("back")
		m.equal("the exit code", m.awaitPod("ends", hasFailed).Exit.Code, 7)
		m.awaitLog("ends", "once\n")
		m.awaitLog("stays", "before\nmeanwhile\nafter\n")
		m.equal("the restarts", m.awaitPod("stays", isReady).Restarts, 0)
	})
}

func TestKeepersDeath(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.put("stays", "echo before; await dead; echo meanwhile; touch /shared/said"+idle, workload.Pod{})
		m.put("lost", "await end; exit 7", workload.Pod{})
		m.put("pair", "ls /shared/ran 2>&- || { touch /shared/ran; await end; exit; }"+idle, workload.Pod{
			Restart:    workload.Always,
			Containers: []workload.Container{{Name: "side", Image: busybox, Command: shell(idle)}},
		})

		for _, name := range []string{"stays", "lost", "pair"} {
			m.awaitPod(name, isReady)
		}

		m.kill(m.keeper()) // the node starts another
		m.awaitExec("stays")
		m.stop(unix.SIGKILL)
		m.kill(m.keeper())
		m.touch("dead")
		m.awaitFile("said")

		m.start()
		m.awaitLog("stays", "before\nmeanwhile\n")
		m.awaitExec("lost")
		m.touch("end")
		exit := m.awaitPod("lost", hasFailed).Exit
		m.equal("the end", fmt.Sprint(exit.Code, " ", exit.Reason), "137 ContainerStatusUnknown")
		m.equal("the restarts", m.awaitPod("stays", isReady).Restarts, 0)

		// A container that is restarted cannot join the namespaces of the dead keeper, so the other follows it into new
		// ones.
		m.awaitPod("pair", func(s workload.PodStatus) bool { return s.Ready && s.Restarts == 2 })
		m.equal("the IPC namespace",
			m.execIn("pair", "side", "readlink /proc/self/ns/ipc"), m.exec("pair", "readlink /proc/self/ns/ipc"))
	})
}

// systemd kills all that is in a service's cgroup when it restarts the service.
func TestKeeperLeavesTheNodesCgroup(t *testing.T) {
	m := newMachine(t, "crun")
	m.require(hasLimits(), "a cgroup")
	m.start()
	m.put("a", idle, workload.Pod{})
	m.awaitPod("a", isReady)

	node := string(must(os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", m.process.Process.Pid))))
	for _, pid := range []int{m.keeper(), m.awaitProcess("sleep 3600")} {
		for line := range strings.Lines(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))))) {
			bySystemd := strings.Contains(line, "name=systemd") || cgroup.Unified()
			if bySystemd && strings.Contains(node, line) {
				t.Errorf("process %d is in the node's cgroup %s", pid, line)
			}
		}
	}
}

// The pid of a container that has ended without a keeper may be another process's by the time that one looks. After a
// reboot even the time of its start may be the same.
func TestReusedPIDIsLeftAlone(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.put("a", "sleep 3601 & await end", workload.Pod{})
		m.awaitPod("a", isReady)
		first := filepath.Dir(m.glob("pods/*/*/process.json")[0])
		m.put("rebooted", "echo ran; sleep 3602 & await end", workload.Pod{})
		m.awaitPod("rebooted", isReady)
		m.awaitLog("rebooted", "ran\n")
		m.awaitProcess("sleep 3601")
		m.awaitProcess("sleep 3602")
		m.stop(unix.SIGKILL)
		m.kill(m.keeper())
		m.touch("end")
		m.await("their end", func() bool { return findProcess("sleep 3601")+findProcess("sleep 3602") == 0 })
		stranger := exec.Command("sleep", "3600")
		check(stranger.Start())
		defer stranger.Wait()
		defer stranger.Process.Kill()

		for _, file := range m.glob("pods/*/*/process.json") {
			changeJSON(file, "pid", stranger.Process.Pid)
			if filepath.Dir(file) != first {
				changeJSON(file, "start",
					strings.Fields(string(must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", stranger.Process.Pid)))))[21])
				changeJSON(filepath.Dir(file)+"/plan.json", "boot", "an earlier one")
			}
		}

		m.start()
		m.equal("the reason", m.awaitPod("a", hasFailed).Exit.Reason, "ContainerStatusUnknown")
		m.awaitPod("rebooted", hasSucceeded)
		m.awaitLog("rebooted", "ran\nran\n")
		m.deleteAll()
		m.equal("the stranger", listProcesses()[stranger.Process.Pid], "sleep 3600")
	})
}

func changeJSON(path, field string, value any) {
	var fields map[string]any
	check(json.Unmarshal(must(os.ReadFile(path)), &fields))
	fields[field] = value
	check(os.WriteFile(path, must(json.Marshal(fields)), 0o600))
}

func TestRecordOfALaterVersionIsRefused(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	m.put("a", "echo once"+idle, workload.Pod{})
	m.awaitPod("a", isReady)
	m.stop(unix.SIGTERM)
	record := m.Dir + "/node/pods/default_a/container.json"
	changeJSON(record, "version", 2)
	m.start()
	m.awaitPod("a", says("format version 2"))
	changeJSON(record, "version", 1)
	m.awaitExec("a")
	m.awaitLog("a", "once\n")
}

// The steps that keeper.AfterStep hears of, in their order.
var (
	startSteps = []string{
		"node registered", "node pulled", "node recorded", "node planned", "node called", "created", "recorded",
		"started", "node running",
	}
	stopSteps = []string{"ended", "node ended", "node concluded", "destroyed", "released", "node released"}
)

// trap is where a pod's life is interrupted, and who dies there.
type trap struct {
	step   string
	victim string // "node", "keeper" or "both"
	stops  bool   // the pod is deleted; otherwise it ends by itself
}

func TestKilledAtEachStep(t *testing.T) {
	scale.Gate(t)

	var traps []trap
	for _, victim := range []string{"node", "keeper", "both"} {
		for i, step := range slices.Concat(startSteps, stopSteps, stopSteps) {
			traps = append(traps, trap{step, victim, i >= len(startSteps)+len(stopSteps)})
		}
	}

	onEachRuntime(t, func(m *machine) {
		count, stride := cmp.Or(*podCount, 4), 1
		if count < len(traps) {
			stride = 17
		}
		if ownsNamespaces() {
			m.useNamespaces()
		}

		m.start()
		m.put("witness", "echo once"+idle, workload.Pod{})
		m.awaitPod("witness", isReady)
		m.awaitProcess("sleep 3600")

		mapsUsers := userns.Probe(m.Dir, testFirstID) == nil
		for i := range count {
			turn := i%len(traps) + i/len(traps)
			pids := pidModes[turn%len(pidModes)]
			security := workload.Security{UserNamespace: mapsUsers && pids != "host" && turn%2 == 1}
			m.passThrough(fmt.Sprint("p", i), traps[(i*stride+2)%len(traps)], pids, security)
		}

		// The next keeper ends the pod's first process.
		m.passThrough("late", trap{step: "node planned", victim: "keeper"}, "pod", workload.Security{})
		m.awaitLog("witness", "once\n")
	})
}

// pidModes say whose PID namespace a container is in. Three rounds of traps have each with each.
var pidModes = []string{"own", "pod", "host"}

// passThrough takes a pod through its life, with one death on the way.
func (m *machine) passThrough(name string, at trap, pids string, security workload.Security) {
	defer func() {
		if m.Failed() {
			m.Logf("pod %s had the trap %+v, the PIDs %q and the guards %q", name, at, pids, security.Guards())
		}
	}()

	// The node's program is started again as systemd would do it.
	revive := func(try func(context.Context) error) {
		m.Helper()
		m.awaitNil(func() error {
			if m.hasEnded() {
				m.start()
			}
			ctx, cancel := context.WithTimeout(m.Context(), 20**interval)
			defer cancel()
			return try(ctx)
		})
	}

	key, file := "default/"+name, m.Dir+"/traps/"+at.step
	script := "echo ran >>/shared/" + name + "; sleep 3601 & exit 7"
	if at.stops {
		script = "echo ran >>/shared/" + name + "; sleep 3601 & wait"
	}

	p := m.complete(script, workload.Pod{
		Security: security,
		SharePID: pids == "pod",
		HostPID:  pids == "host",
		Volumes:  []workload.Volume{{Name: "v", Memory: true}},
		Mounts:   []workload.Mount{{Volume: "v", Path: "/v"}},
	})

	m.awaitExec("witness")
	victims := map[string]string{"node": fmt.Sprint(m.process.Process.Pid), "keeper": fmt.Sprint(m.keeper())}
	victims["both"] = victims["node"] + " " + victims["keeper"]
	check(os.WriteFile(file, []byte(victims[at.victim]), 0o600))
	revive(func(ctx context.Context) error { _, err := m.Pods.Put(ctx, key, p); return err })

	revive(func(ctx context.Context) error {
		row, err := m.Pods.Get(ctx, key)
		switch s := row.Value.Status; {
		case err != nil:
			return err
		case s.Node == "": // the scheduler waits until the lease of a killed leader has ended
			_, err = m.Pods.Bind(ctx, scheduler.Placement{
				Pod:  scheduler.PodRef{Namespace: "default", Name: name},
				Node: "n1",
			})
			return errors.Join(errors.New("the pod has no node"), err)
		case at.stops && s.Ready && findProcess("sleep 3601") != 0:
		case !row.Value.Finished():
			return fmt.Errorf("the pod has the status %s", must(json.Marshal(s)))
		case s.Exit.Code != 7 && (at.victim == "node" || s.Exit.Reason != "ContainerStatusUnknown"):
			m.Fatalf("the pod has ended with %+v", *s.Exit)
		}

		return nil
	})

	revive(func(ctx context.Context) error {
		if _, err := m.Pods.Get(ctx, key); errors.Is(err, raftstore.ErrNotFound) {
			return nil
		}
		_, err := m.Pods.Delete(ctx, key)
		return errors.Join(errors.New("the pod stays"), err)
	})

	revive(func(context.Context) error {
		if left := m.glob("pods/*"); len(left) != 1 || findProcess("sleep 3601") != 0 {
			return fmt.Errorf("left: %q and %v", left, listProcesses())
		}
		return nil
	})

	if _, err := os.Stat(file); err == nil {
		m.Fatal("the step was not reached")
	}
	if text, _ := os.ReadFile(m.shared(name)); string(text) != "ran\n" {
		m.Fatalf("its runs have said %q", text)
	}

	revive(func(context.Context) error {
		return m.Exec(m.ctx(), "default/witness", cluster.ExecOptions{Command: []string{"true"}})
	})
}

// A node and a keeper that live on hold no more after many pods than after the first.
func TestNoDescriptorIsLeft(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		if ownsNamespaces() {
			m.useNamespaces()
		}

		m.start()
		cycle := func(i int) {
			name := fmt.Sprint("p", i)
			m.put(name, idle, workload.Pod{
				TTY:      i%2 == 0,
				Stdin:    true,
				SharePID: i%3 == 0,
				HostPID:  i%3 == 1,
				Volumes:  []workload.Volume{{Name: "v", Memory: true}},
				Mounts:   []workload.Mount{{Volume: "v", Path: "/v"}},
			})

			m.awaitPod(name, isReady)
			m.ok(nil, m.Exec(m.ctx(), "default/"+name, cluster.ExecOptions{
				Command: []string{"true"},
				TTY:     i%2 == 1,
				Stdin:   strings.NewReader(""),
			}))

			m.awaitProcess("sleep 3600")
			m.deleteAll()
		}

		cycle(0)
		pids := []int{m.process.Process.Pid, m.keeper()}
		stock, before := takeStock(), [][]string{listDescriptors(pids[0]), listDescriptors(pids[1])}

		for i := range max(*podCount, 2) {
			cycle(i + 1)
		}

		m.wantStock(stock)
		for i, pid := range pids {
			m.awaitNil(func() error {
				if now := listDescriptors(pid); len(now) > len(before[i]) {
					return fmt.Errorf("%s had %q, and has %q", listProcesses()[pid], before[i], now)
				}
				return nil
			})
		}
	})
}

// listDescriptors leaves out the segments of the store's log, of which many writes make more.
func listDescriptors(pid int) (targets []string) {
	for _, link := range must(filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))) {
		if target, err := os.Readlink(link); err == nil && filepath.Ext(target) != ".wal" {
			targets = append(targets, target)
		}
	}
	return targets
}
