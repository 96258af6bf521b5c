package container_test

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// showLimits prints a container's quota of CPU and its limit of memory, on either version of cgroups.
const showLimits = `cd /sys/fs/cgroup; if [ -e cpu.max ]; then echo $(cut -d' ' -f1 cpu.max) $(cat memory.max); ` +
	`else echo $(cat cpu/cpu.cfs_quota_us memory/memory.limit_in_bytes); fi`

// showVolumeSize prints the KiB of the volume of withMemoryVolume.
const showVolumeSize = "df -k /m | awk 'NR == 2 { print $2 }'"

func (m *machine) resize(name string, to ...workload.ContainerSize) {
	m.ok(m.Pods.Resize(m.ctx(), "default/"+name, workload.Size{Containers: to}))
}

func isResized(s workload.PodStatus) bool { return !s.Resize.Pending() && !s.Resize.InProgress() }

func limitsOf(container string, millicores, mebibytes int64) workload.ContainerSize {
	limits := map[string]int64{"cpu": millicores, "memory": mebibytes << 20}
	return workload.ContainerSize{Name: container, Limits: limits}
}

func TestResizeChangesTheCgroupsAndVolumesOfRunningContainers(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		m.start()

		expect := func(container, want string) {
			m.Helper()
			m.equal("the limits of "+container, strings.TrimSpace(m.execIn("a", container, showLimits)), want)
		}

		m.put("a", idle, withMemoryVolume(workload.Pod{
			Restart: workload.Always,
			Limits:  limitsOf("", 500, 16).Limits,
			Containers: []workload.Container{{
				Name: "side", Image: busybox, Command: shell(idle), Limits: limitsOf("", 500, 16).Limits,
			}},
		}))
		m.awaitPod("a", func(s workload.PodStatus) bool { return s.Ready })

		restarting := limitsOf("side", 400, 20)
		restarting.RestartOnResize = []string{"memory"}
		m.resize("a", restarting)
		m.awaitPod("a", func(s workload.PodStatus) bool { return isResized(s) && s.Restarts == 1 && s.Ready })
		expect("side", "40000 20971520")

		// This is more than the whole pod had.
		m.resize("a", limitsOf("", 1500, 64))
		m.awaitPod("a", isResized)
		expect("main", "150000 67108864")
		m.exec("a", "dd if=/dev/zero of=/m/held bs=1M count=40")

		m.resize("a", limitsOf("", 300, 24))
		m.awaitPod("a", func(s workload.PodStatus) bool {
			return strings.Contains(s.Resize.Report.Failure, "uses more memory than the new limit")
		})

		m.stop(unix.SIGKILL)
		m.start()
		m.awaitExec("a")
		expect("main", "150000 67108864")

		m.exec("a", "rm /m/held")
		m.equal("the restarts", m.awaitPod("a", isResized).Restarts, 1)
		expect("main", "30000 25165824")
		m.equal("the volume's size", strings.TrimSpace(m.exec("a", showVolumeSize)), "45056")
	})
}

func TestARestartForAResizeAlsoResizesTheMemoryVolumes(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		m.start()

		m.put("a", showVolumeSize+idle, withMemoryVolume(workload.Pod{
			Restart:         workload.Always,
			Limits:          limitsOf("", 500, 32).Limits,
			RestartOnResize: []string{"memory"},
		}))
		m.awaitLog("a", "32768\n")

		m.resize("a", limitsOf("", 500, 16))
		m.equal("the reason", m.awaitPod("a", isResized).Exit.Reason, "Resized")
		m.awaitExec("a")
		m.await("the new size", func() bool { return m.exec("a", showVolumeSize) == "16384\n" })
	})
}
