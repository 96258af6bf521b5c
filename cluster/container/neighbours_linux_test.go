package container_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/pressure"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// The room that the pods of TestBadNeighbours have.
const (
	podsMemory = 256 << 20
	podsPIDs   = 200
	diskBytes  = 192 << 20
	diskInodes = 4096
)

// badNeighbour takes all that it can get of one resource.
type badNeighbour struct {
	name, script string
	pod          workload.Pod
	// isNamed reports whether the pod's status or its log tell what has stopped the pod.
	isNamed func(m *machine, s workload.PodStatus) bool
}

func inStatus(text string) func(*machine, workload.PodStatus) bool {
	return func(_ *machine, s workload.PodStatus) bool { return says(text)(s) }
}

func inLog(text string) func(*machine, workload.PodStatus) bool {
	return func(m *machine, s workload.PodStatus) bool {
		return !s.Started.IsZero() && strings.Contains(m.log("bad"), text)
	}
}

func limitedTo(resource string, limit int64) workload.Pod {
	return workload.Pod{Limits: map[string]int64{resource: limit}}
}

func withDiskVolume(sizeLimit int64) workload.Pod {
	return workload.Pod{
		Volumes: []workload.Volume{{Name: "disk", SizeLimit: sizeLimit}},
		Mounts:  []workload.Mount{{Volume: "disk", Path: "/d"}},
	}
}

func listBadNeighbours() []badNeighbour {
	const (
		growHeap = "exec dd if=/dev/zero of=/dev/null bs=1024M count=1"
		flood    = "yes $(printf %01000d 0)"
		// The shell ends when it cannot fork, and its children stay.
		forkAll = "sh -c 'while :; do sleep 3600 & done'"
		openAll = `i=10; while eval "command exec $i</dev/null"; do i=$((i+1)); done; echo "it has $i"`
	)

	restarted := withMemoryVolume(limitedTo("memory", 64<<20))
	restarted.Restart = workload.Always

	return []badNeighbour{
		{"heap within a limit", growHeap, limitedTo("memory", 64<<20), inStatus("with a limit of 67108864 bytes")},
		{"heap", growHeap, workload.Pod{}, func(m *machine, s workload.PodStatus) bool {
			return says("its machine ran out of memory")(s) || says("MiB of memory")(s) // whoever is faster
		}},
		{"tmpfs", "cat /dev/zero >/m/f" + idle, withMemoryVolume(workload.Pod{}), inLog("No space left on device")},
		{"tmpfs and restarts", "exec cat /dev/zero >>/m/f", restarted, func(m *machine, s workload.PodStatus) bool {
			return s.Restarts >= 3 && says("of which memory volumes hold")(s)
		}},

		{"layer within a limit", "head -c 30000000 /dev/zero >/f" + idle, limitedTo("ephemeral-storage", 10<<20),
			inStatus("ephemeral-storage")},
		{"layer", "cat /dev/zero >/f" + idle, workload.Pod{}, inStatus("MiB of the disk")},
		{"volume within a limit", "head -c 30000000 /dev/zero >/d/f" + idle, withDiskVolume(10 << 20),
			inStatus("sizeLimit")},
		{"volume", "cat /dev/zero >/d/f" + idle, withDiskVolume(0), inStatus("MiB of the disk")},
		{"log within a limit", flood, limitedTo("ephemeral-storage", 10<<20), inStatus("ephemeral-storage")},
		{"log", flood, workload.Pod{}, inStatus("MiB of the disk")},
		{"inodes", "mkdir /t; cd /t; seq 9999 | xargs touch 2>&-" + idle, workload.Pod{}, inStatus(" files")},

		{"processes", forkAll + "; echo stopped; read <>/shared/never", workload.Pod{Grace: time.Millisecond},
			inLog("can't fork")},
		{"descriptors", openAll + idle, workload.Pod{}, inLog("it has")},
		{"CPU", "for i in $(seq 20); do (while :; do :; done) & done" + idle, workload.Pod{}, usesMostCPU},
	}
}

// usesMostCPU reports whether the node's figures of usage single the pod out.
func usesMostCPU(m *machine, _ workload.PodStatus) bool {
	bad, _ := m.Usage(m.ctx(), "default/bad")
	good, _ := m.Usage(m.ctx(), "default/good")
	return len(bad) == 1 && len(good) == 1 && bad[0].CPU > good[0].CPU
}

func TestBadNeighbours(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits() && !userns.Current().Nested, "root and a cgroup")
		m.confine()
		m.start()
		tryBadNeighbours(m, cgroup.Path(m.Runtime.Cgroup))
	})
}

// confine gives the node little room, and a small disk of its own. The node has not been started.
func (m *machine) confine() {
	needIsolation(m.T, "fallocate", "mkfs.ext4", "mount")
	m.leavePods(podsMemory, podsPIDs)
	m.WatchesRoom = max(10*time.Second, 200**interval)
	m.LogFileSize = 10 << 20 // of 100 files

	disk := m.Dir + "/disk"
	for _, command := range [][]string{
		// The file may lie in memory, which would otherwise count for the pod that first writes there.
		{"fallocate", "-l", fmt.Sprint(diskBytes), disk + ".img"},
		{"mkfs.ext4", "-qm0", "-b4096", "-E", "nodiscard", "-N", fmt.Sprint(diskInodes), disk + ".img"},
		{"mkdir", disk},
		{"mount", "-o", "loop", disk + ".img", disk},
		{"mv", m.Runtime.Dir, disk + "/containers"},
		{"mkdir", disk + "/node"},
		{"ln", "-s", disk + "/node", disk + "/containers", m.Dir},
	} {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			m.Fatalf("%q: %v\n%s", command, err, out)
		}
	}

	m.unmount = func() { unix.Unmount(disk, unix.MNT_DETACH) }
}

// tryBadNeighbours runs each beside a Guaranteed pod that serves requests. parent is the node's Config.Cgroup.
func tryBadNeighbours(m *machine, parent cgroup.Path) {
	check(unix.Mkfifo(m.shared("never"), 0o666))

	amounts := map[string]int64{"cpu": 500, "memory": 64 << 20}
	m.put("good", serve("127.0.0.1:8080", "good"), workload.Pod{Requests: amounts, Limits: amounts})
	m.awaitNil(askGood)

	pods := parent.Child("pods")
	before := pressure.Measure(m.Runtime.Dir)
	t := m.T
	for _, bad := range listBadNeighbours() {
		t.Run(bad.name, func(sub *testing.T) {
			m.T = sub
			defer func() { m.T = t }()
			defer keepAskingGood(sub)()

			// The condition of the last shortage may still be there.
			bad.pod.Tolerations = []scheduler.Toleration{{Operator: scheduler.OpExists}}
			m.put("bad", bad.script, bad.pod)
			defer m.remove("bad")

			s := m.awaitPod("bad", func(s workload.PodStatus) bool { return bad.isNamed(m, s) })
			sub.Logf("its status: %q, %+v", s.Message, s.Exit)

			// The neighbour can still start a process, and take memory that it has requested.
			m.exec("good", "dd if=/dev/zero of=/dev/null bs=32M count=1")
		})

		m.awaitNil(func() error {
			room := pressure.Measure(m.Runtime.Dir)
			if len(pods.Children()) != 1 || pods.Memory() > 32<<20 || pods.Processes() > 10 ||
				room.DiskFreeBytes < before.DiskFreeBytes-diskBytes/4 || room.InodesFree < before.InodesFree-50 {
				return fmt.Errorf("after %s, the pods %q have %d bytes and %d processes, and the room is %+v",
					bad.name, pods.Children(), pods.Memory(), pods.Processes(), room)
			}
			return nil
		})
	}

	s := m.awaitPod("good", isReady)
	m.equal("the neighbour's restarts and evictions", s.Restarts+s.Evictions, 0)
	m.run("next", "echo placed", workload.Pod{}, "placed\n") // so all conditions have ended
}

func askGood() error {
	client := http.Client{Timeout: *patience, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get("http://127.0.0.1:8080/")
	if err != nil {
		return err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if err == nil && string(body) != "good\n" {
		err = fmt.Errorf("the answer is %s, %q", response.Status, body)
	}

	return err
}

// keepAskingGood fails the test for each request that fails until stop is called.
func keepAskingGood(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var asking sync.WaitGroup
	asking.Go(func() {
		var count int
		var slowest time.Duration
		for more := true; more; more = retry.Sleep(ctx, 2**interval) {
			began := time.Now()
			if err := askGood(); err != nil {
				t.Error("the neighbour has failed a request:", err)
			}
			count, slowest = count+1, max(slowest, time.Since(began))
		}
		t.Logf("%d requests, the slowest in %v", count, slowest.Round(time.Millisecond))
	})

	return func() { cancel(); asking.Wait() }
}
