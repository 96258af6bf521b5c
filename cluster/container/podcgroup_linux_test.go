package container_test

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/pressure"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// leavePods reserves all of the machine but so many bytes of memory and process IDs.
func (m *machine) leavePods(memory, pids int64) {
	room := pressure.Measure(m.Dir)
	m.Runtime.Reserved = map[string]int64{"memory": room.MemoryBytes - memory, "pids": room.PIDs - pids}
}

// withMemoryVolume mounts one at /m.
func withMemoryVolume(p workload.Pod) workload.Pod {
	p.Volumes = append(p.Volumes, workload.Volume{Name: "memory", Memory: true})
	p.Mounts = append(p.Mounts, workload.Mount{Volume: "memory", Path: "/m"})
	return p
}

// holdMemory is a script that keeps so many MiB in a process, and then creates the file /shared/NAME.
func holdMemory(name string, mebibytes int) string {
	return fmt.Sprintf("dd if=/dev/zero bs=%dM count=1 | { head -c 1; touch /shared/%s; sleep 3600; } & wait",
		mebibytes, name)
}

func TestMemoryVolumeCountsInThePodsCgroupAcrossRestarts(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		m.start()

		const limit = 32 << 20
		m.put("a", "df -k /m | awk 'NR == 2 { print $2 }'; exec dd if=/dev/zero of=/m/$RANDOM$RANDOM bs=1M",
			withMemoryVolume(workload.Pod{Restart: workload.Always, Limits: map[string]int64{"memory": limit}}))
		s := m.awaitPod("a", func(s workload.PodStatus) bool {
			return s.Restarts >= 3 && says("of which memory volumes hold")(s)
		})

		m.equal("the reason", s.Exit.Reason, "OOMKilled")
		m.equal("the volume's size", strings.HasPrefix(m.log("a"), fmt.Sprintln(limit>>10)), true)
		if used := cgroup.Path(m.Runtime.Cgroup).Child("pods").Memory(); used < limit/2 || used > limit+2<<20 {
			m.Errorf("the pods use %d bytes", used)
		}
	})
}

func TestCgroupHasHitOnlyItsOwnLimitSinceTheMark(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		defer m.awaitNil(destroyCgroups)

		parent := cgroup.Path(m.Runtime.Cgroup).Child("parent")
		child := parent.Child("child")
		check(parent.Limit(cgroup.Limits{Memory: 16 << 20}))
		check(child.Limit(cgroup.Limits{Memory: 32 << 20}))
		m.equal("whether a new cgroup has hit its limit", parent.HasHitLimit(cgroup.LimitMark{}), false)

		m.exhaustMemory(child)
		m.equal("whether the lower limit was hit", parent.HasHitLimit(cgroup.LimitMark{}), true)
		m.equal("whether the higher limit was hit", child.HasHitLimit(cgroup.LimitMark{}), false)

		mark := parent.MarkLimit()
		m.equal("whether a hit before the mark counts", parent.HasHitLimit(mark), false)

		m.exhaustMemory(child)
		m.equal("whether a hit after the mark counts", parent.HasHitLimit(mark), true)

		check(child.Resize(cgroup.Limits{Memory: 8 << 20}, 0))
		m.equal("whether a limit below an earlier peak was hit", child.HasHitLimit(cgroup.LimitMark{}), false)
	})
}

// exhaustMemory runs a process in the cgroup that wants 64 MiB, and that the kernel must kill for it.
func (m *machine) exhaustMemory(group cgroup.Path) {
	cmd := exec.Command("sh", "-c", "read line; exec dd if=/dev/zero of=/dev/null bs=64M count=1")
	gate := must(cmd.StdinPipe())
	check(cmd.Start())
	check(group.Charge(cmd.Process.Pid))
	check(gate.Close())

	if err := cmd.Wait(); err == nil {
		m.Fatal("the process has got its memory")
	}

	// The kernel can free a process's memory after its end, and a mark before that would still see the limit.
	m.await("the release of the memory", func() bool { return group.Memory() < 4<<20 })
}

func TestContainersShareThePodsCgroup(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		m.start()

		// Each container would fit alone.
		m.put("a", "dd if=/dev/zero of=/dev/shm/held bs=1M count=2; "+holdMemory("main", 20), workload.Pod{
			SharedLimits: map[string]int64{"memory": 64 << 20, "cpu": 1000},
			Containers: []workload.Container{{
				Name: "side", Image: busybox, Mounts: []workload.Mount{{Volume: "shared", Path: "/shared"}},
				Command: shell("await main; exec dd if=/dev/zero of=/dev/null bs=50M count=1"),
				Limits:  map[string]int64{"cpu": 2000},
			}},
		})

		s := m.awaitPod("a", says("its pod ran out of memory, with a limit of 67108864 bytes"))
		m.equal("what is not enforced", len(s.Unenforced), 0)
	})
}

func TestCgroupOfAllPodsLeavesTheReserve(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		m.leavePods(160<<20, 200)
		m.start()

		machineMemory := pressure.Measure(m.Dir).MemoryBytes
		m.awaitNil(func() error {
			row, err := m.Nodes.Get(m.ctx(), "n1")
			offered, withheld := row.Value.Status.Resources, row.Value.Status.Withheld["memory"]
			if offered["memory"] != 160<<20 || offered["pids"] != 200 || withheld != machineMemory-160<<20 {
				return fmt.Errorf("the node offers %v and withholds %d (%w)", offered, withheld, err)
			}
			return nil
		})

		// The larger pod stays, since it has requested what it uses.
		amounts := map[string]int64{"cpu": 1000, "memory": 120 << 20}
		m.put("guaranteed", holdMemory("holds", 100), workload.Pod{Requests: amounts, Limits: amounts})
		m.awaitFile("holds")
		m.put("greedy", "exec dd if=/dev/zero of=/dev/null bs=80M count=1", workload.Pod{
			Requests: map[string]int64{"memory": 1 << 20, "pids": 20},
			Limits:   map[string]int64{"memory": 100 << 20},
		})

		exit := m.awaitPod("greedy", hasFailed).Exit
		m.equal("the end", exit.Message, "OOMKilled: its machine ran out of memory, while it was within its own limit")
		m.equal("the score", atoi(m.exec("guaranteed", "cat /proc/1/oom_score_adj")),
			max(procfs.OwnOOMScore()+2, -997))
		m.equal("whether its memory is held", cgroup.Path(m.Runtime.Cgroup).Child("pods").Memory() > 100<<20, true)

		// A new reserve holds for the pods that run.
		m.stop(unix.SIGTERM)
		m.leavePods(320<<20, 200)
		m.start()
		m.awaitExec("guaranteed")
		m.put("second", "exec dd if=/dev/zero of=/dev/null bs=80M count=1", workload.Pod{})
		m.place("second")
		m.awaitPod("second", hasSucceeded)

		// On version 2, the kernel would kill for a limit below what the pods use.
		m.stop(unix.SIGTERM)
		m.leavePods(64<<20, 200)
		m.start()
		m.awaitExec("guaranteed")
		m.equal("whether its memory is still held",
			cgroup.Path(m.Runtime.Cgroup).Child("pods").Memory() > 100<<20, true)
	})
}

// systemd gives such limits to each user, and to each unit that does not lift them.
func TestReserveIsTakenFromTheLimitsAboveThePods(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.require(hasLimits(), "a cgroup")

	outer := cgroup.Path(m.Runtime.Cgroup).Child("outer")
	check(outer.Limit(cgroup.Limits{Memory: 500 << 20, PIDs: 300, Weight: -1}))
	m.Runtime.Cgroup = string(outer.Child("node"))
	m.Summaries = m.Dir + "/summaries"
	m.start()

	m.awaitNil(func() error {
		row, err := m.Nodes.Get(m.ctx(), "n1")
		offered, withheld := row.Value.Status.Resources, row.Value.Status.Withheld["memory"]
		if offered["memory"] != 450<<20 || offered["pids"] != 270 || withheld != 50<<20 {
			return fmt.Errorf("the node offers %v and withholds %d (%w)", offered, withheld, err)
		}
		return nil
	})

	m.awaitNil(func() error {
		s, err := m.readSummary()
		if err != nil || s.Machine.MemoryBytes != 500<<20 || s.Machine.Memory.WorkingSet > 500<<20 {
			return fmt.Errorf("the machine has %d, and uses %+v (%w)", s.Machine.MemoryBytes, s.Machine.Memory, err)
		}
		return nil
	})

	// Without a reserve the limit still holds.
	m.stop(unix.SIGTERM)
	m.Runtime.Reserved = map[string]int64{"memory": 0}
	m.start()
	m.awaitNil(func() error {
		row, err := m.Nodes.Get(m.ctx(), "n1")
		if s := row.Value.Status; s.Resources["memory"] != 500<<20 || s.Withheld["memory"] != 0 {
			return fmt.Errorf("the node offers %v and withholds %v (%w)", s.Resources, s.Withheld, err)
		}
		return nil
	})

	m.stop(unix.SIGTERM)
	m.process = nil
	m.awaitNil(destroyCgroups)
}

func TestCommandsHaveTheOOMScoreOfTheirContainer(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.start()
		m.put("a", idle, workload.Pod{Env: map[string]string{"LARGER_THAN_A_PIPE": strings.Repeat("x", 70_000)}})
		m.awaitPod("a", isReady)
		m.equal("the scores", m.exec("a", "cat /proc/1/oom_score_adj /proc/self/oom_score_adj"), "1000\n1000\n")
		m.equal("a command's descriptors", m.exec("a", "ls /proc/self/fd"), "0\n1\n2\n3\n") // 3 is that of ls
	})
}

// A program of an earlier release leaves the cgroup of each pod that it removes.
func TestKillAllRemovesTheCgroupsOfPodsThatAreGone(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.require(hasLimits(), "a cgroup")
	m.start()
	m.put("a", idle, workload.Pod{})
	m.awaitPod("a", isReady)
	m.stop(unix.SIGTERM)

	parent := cgroup.Path(m.Runtime.Cgroup)
	check(parent.Child("pods/0123456789abcdef").Limit(cgroup.Limits{}))
	check(container.KillAll(m.ctx(), m.Runtime))
	m.equal("the cgroups that are left", fmt.Sprint(parent.Children()), "[]")
	m.start()
}

func TestBadReserveIsRefused(t *testing.T) {
	for want, cfg := range map[string]container.Config{
		"Reserved[cpu]: is unknown":            {Reserved: map[string]int64{"cpu": 1}},
		"Reserved[pids]: is -1":                {Reserved: map[string]int64{"pids": -1}},
		"must be less than the machine's":      {Reserved: map[string]int64{"memory": 1 << 60}},
		"PodPIDs: is 1; must be at least 16, ": {PodPIDs: 1},
	} {
		cfg.Dir = t.TempDir()
		if _, err := container.Open(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v; want %s", err, want)
		}
	}
}
