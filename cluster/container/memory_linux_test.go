package container_test

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

func TestInitContainersRefillMemoryAfterTheKeepersDeath(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		mounts := []workload.Mount{{Volume: "memory", Path: "/m"}}
		m.put("a", "cat /m/made; exec sleep 3601", workload.Pod{
			Restart: workload.Always,
			Grace:   time.Millisecond,
			Volumes: []workload.Volume{{Name: "memory", Memory: true}},
			Mounts:  mounts,
			Init: []workload.Container{
				{Name: "side", Image: busybox, Command: shell(idle), Mounts: mounts, Sidecar: true},
				{Name: "init", Image: busybox, Command: shell("echo made | tee -a /m/made"), Mounts: mounts},
			},
		})

		expectRuns := func(ofMain, ofInit int) {
			m.Helper()
			m.awaitLog("a", strings.Repeat("made\n", ofMain))
			m.awaitPod("a", func(s workload.PodStatus) bool { return s.Ready && s.Restarts == ofMain-1 })
			m.awaitExec("a")
			m.equal("the init container's log",
				m.logWith("a", cluster.LogOptions{Container: "init"}), strings.Repeat("made\n", ofInit))
		}

		expectRuns(1, 1)

		m.stop(unix.SIGKILL) // the keeper has the volume still
		m.start()
		m.kill(m.awaitProcess("sleep 3601"))
		expectRuns(2, 1)

		m.kill(m.keeper()) // and now the containers have
		expectRuns(2, 1)
		m.kill(m.awaitProcess("sleep 3601"))
		expectRuns(3, 2)

		m.stop(unix.SIGKILL)
		m.kill(m.keeper())
		m.kill(m.awaitProcess("sleep 3601"))
		m.start()
		expectRuns(4, 3)
		m.equal("the sidecar's volume", m.execIn("a", "side", "cat /m/made"), "made\n")
	})
}
