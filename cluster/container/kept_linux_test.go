package container_test

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const idleInit = "/dev/.init"

// keptPod is an idle pod with KeepFiles, which has written workFiles.
type keptPod struct {
	commandPod
	key string
}

// workFiles are in the writable layer, in a volume of the pod, and where an image may have a VOLUME.
var workFiles = []string{"/work", "/d/work", "/data/work"}

func (m *machine) putKeptPod(name string, p workload.Pod) keptPod {
	m.Helper()
	disk := withDiskVolume(0)
	p.Volumes, p.Mounts = disk.Volumes, disk.Mounts
	p.Idle, p.KeepFiles, p.SingleProcessOOMKill = true, true, true
	m.put(name, "", p)
	m.place(name)
	m.awaitPod(name, isReady)

	m.exec(name, "set -e; umask 077; mkdir -p /data; rm /bin/yes; ln -s "+m.Dir+" /out\n"+
		"for file in "+strings.Join(workFiles, " ")+"; do echo hours | dd of=$file conv=fsync; done")
	return keptPod{commandPod{m, name}, "default/" + name}
}

func (p keptPod) readTo(path string, to io.Writer) error {
	return p.calls().ReadFile(p.ctx(), path, to, session.ReadOptions{})
}

// awaitFiles returns when a node that was started again has found the pod.
func (p keptPod) awaitFiles() {
	p.Helper()
	p.awaitNil(func() error { return p.readTo("/etc/passwd", io.Discard) })
}

func (p keptPod) wantWork() {
	p.Helper()
	for _, path := range workFiles {
		var text strings.Builder
		p.ok(nil, p.readTo(path, &text))
		p.equal(path, text.String(), "hours\n")
	}

	p.wantMatch(p.readTo("/bin/yes", io.Discard), fs.ErrNotExist)
	p.wantMatch(p.readTo("/out/node.log", io.Discard), fs.ErrNotExist)
}

func (p keptPod) wantEnd(reason, text string) {
	p.Helper()
	exit := p.awaitPod(p.name, hasFailed).Exit
	if exit.Reason != reason || !strings.Contains(exit.Message, text) {
		p.Errorf("the pod has ended with %+v; want %q and %q", *exit, reason, text)
	}
	p.wantWork()
}

func (p keptPod) evict() {
	p.Helper()
	p.ok(p.Pods.Evict(p.ctx(), p.key, "for a test"))
	p.wantEnd("Evicted", "for a test")
}

func (p keptPod) restart() {
	p.Helper()
	p.ok(p.Pods.Restart(p.ctx(), p.key, time.Time{}))
	p.awaitPod(p.name, isReady)
	p.wantWork()
	p.equal("the owners", p.exec(p.name, "touch /work && stat -c %u /work /d/work"), "0\n0\n")
}

// reboot ends all processes, calls meanwhile, and starts the node as in another boot.
func (m *machine) reboot(meanwhile func()) {
	m.stop(unix.SIGKILL)
	m.ok(nil, container.KillAll(m.ctx(), m.Runtime))
	meanwhile()

	for _, plan := range m.glob("pods/*/*/plan.json") {
		changeJSON(plan, "boot", "an earlier one")
	}
	m.start()
}

func TestKeptFilesOutliveEachEnd(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) { tryEachEnd(m, workload.Pod{}) })
}

func TestKeptFilesInAUserNamespace(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.useUserNamespaces(8)
		m.useNamespaces()
		tryEachEnd(m, workload.Pod{Security: ownUsers})
	})
}

func tryEachEnd(m *machine, pod workload.Pod) {
	m.load(archiveOf("own:1", `"Volumes":{"/data":{}},`, tarOf(map[string][]byte{"version": []byte("first")})))
	m.WithRegistry = true
	m.start()
	pod.Image = "own:1"
	p := m.putKeptPod("a", pod)

	m.kill(findProcess(idleInit))
	p.wantEnd("", "SIGKILL")
	p.wantMatch(podFiles{machine: m}.write("/more", ""), cluster.ErrNotRunning)
	m.run("copy", "cat /work /data/work", workload.Pod{Image: m.snapshot("a", "saved:1")}, "hours\nhours\n")
	p.restart()

	m.stop(unix.SIGKILL)
	m.kill(m.keeper())
	m.start()
	m.awaitExec("a")
	m.kill(findProcess(idleInit))
	p.wantEnd("ContainerStatusUnknown", "had died")
	p.restart()

	m.reboot(func() { m.load(archiveOf("own:1", "")) })
	p.wantEnd("Rebooted", "restart of its machine")
	m.reboot(func() {})
	p.awaitFiles()
	p.restart()
	m.equal("its image after the tag has moved", m.exec("a", "cat /version"), "first")

	// As when an operator moves the node to another disk.
	m.stop(unix.SIGTERM)
	m.ok(nil, container.StopAll(m.ctx(), m.Runtime, time.Minute))
	old := m.Dir
	m.Dir, m.Runtime.Dir = old+"-moved", old+"-moved/containers"
	check(errors.Join(os.Rename(old, m.Dir), os.MkdirAll(old+"/shared", 0o755)))
	m.start()
	p.wantEnd("Terminated", "node was stopped")
	p.restart()
	p.evict()
}

func TestKeptFilesOverTheirLimit(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.hideLoopDevices()
		m.start()
		limited := limitedTo("ephemeral-storage", 4<<20)
		limited.Restart, limited.Command = workload.Always, []string{"echo", "ran"}
		p := m.putKeptPod("a", limited)
		m.awaitLog("a", "ran\n")

		p.runFor(commandOf("head -c 6000000 /dev/zero >/large"))
		p.wantEnd("Evicted", "ephemeral-storage; remove files")
		m.ok(m.Pods.Restart(m.ctx(), p.key, time.Time{}))
		p.wantEnd("Evicted", "remove files")

		m.ok(nil, p.calls().RemoveAll(m.ctx(), "/large", session.FileOptions{}))
		p.restart()
		m.awaitLog("a", "ran\nran\n")

		// Its restart policy has the same files.
		m.kill(findProcess(idleInit + " echo ran"))
		m.awaitPod("a", func(s workload.PodStatus) bool { return s.Ready && s.Restarts == 3 })
		p.wantWork()
	})
}

func TestKeptFilesOnAFullDisk(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(!userns.Current().Nested, "root")
		m.mountOver(m.Runtime.Dir, "-t", "tmpfs", "-o", "size=64m", "tmpfs")
		m.load(archiveOf(busybox, ""))
		m.WatchesRoom = max(10*time.Second, 200**interval)
		m.start()

		neighbour, p := m.putKeptPod("neighbour", workload.Pod{}), m.putKeptPod("a", workload.Pod{})
		m.exec("neighbour", "head -c 8000000 /dev/zero >/f")
		p.runFor(commandOf("cat /dev/zero >/large"))
		p.wantEnd("Evicted", "short of room")

		time.Sleep(3 * time.Second) // for the node to look again; to evict the neighbour would free nothing
		m.ok(nil, p.calls().RemoveAll(m.ctx(), "/large", session.FileOptions{}))
		neighbour.survives("true")
		p.restart()
	})
}

func tryFullQuotaOfKeptPod(m *machine) {
	p := m.putKeptPod("kept", limitedTo("ephemeral-storage", 4<<20))
	p.survives("cat /dev/zero >/large; for i in $(seq 200); do echo >/$i; done")
	p.evict()
	p.restart()
	p.wantRun(commandOf("head -c 500000 /dev/zero 2>&- >>/large || echo full"), "full\n")

	p.evict()
	m.ok(nil, p.calls().RemoveAll(m.ctx(), "/large", session.FileOptions{}))
	m.remove("kept")
}

// A copy of a mounted disk has what a power cut would have left.
func TestKeptFilesAfterAPowerCut(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.require(!userns.Current().Nested, "root")
	need.LoopDisks(t)
	need.Programs(t, "mkfs.ext4")

	disk := m.Dir + "/disk"
	m.command("mkfs.ext4", "-q", disk+".img", "320m")
	m.mountOver(disk, "-o", "loop,commit=600,noauto_da_alloc", disk+".img")
	m.moveTo(disk)
	top := must(os.Open(disk))
	check(errors.Join(unix.Syncfs(int(top.Fd())), top.Close()))

	m.start()
	p := m.putKeptPod("a", workload.Pod{})

	m.stop(unix.SIGKILL)
	m.command("cp", disk+".img", disk+"-cut.img")
	m.reboot(func() {
		m.unmount()
		m.mountOver(disk, "-o", "loop", disk+"-cut.img")
	})

	p.wantEnd("Rebooted", "restart of its machine")
	p.restart()
}

func TestKeptPodRunsItsOtherContainersAnew(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	p := m.putKeptPod("a", workload.Pod{Init: []workload.Container{
		{Name: "init", Image: busybox, Command: shell("echo ran >>/f; cat /f")},
		{Name: "side", Image: busybox, Command: shell(idle), Sidecar: true},
	}})

	m.awaitProcess("sleep 3600")
	p.evict()
	p.restart()
	m.equal("the runs of the init container", m.logWith("a", cluster.LogOptions{Container: "init"}), "ran\nran\n")
	m.awaitProcess("sleep 3600")
}

func TestKeptPodSaysThatItsLayerIsLost(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	m.putKeptPod("a", workload.Pod{Restart: workload.Always})
	ended := m.putKeptPod("ended", workload.Pod{})
	ended.evict()

	m.reboot(func() { check(os.RemoveAll(m.Runtime.Dir + "/pods")) })
	exit := m.awaitPod("a", hasFailed).Exit
	m.equal("the cause and the reason", exit.Cause+" "+exit.Reason, "FilesLost FilesLost")
	m.await("the same of the ended pod", func() bool {
		return errors.Is(ended.readTo("/work", io.Discard), schema.ErrFilesLost)
	})
}

func TestKeptLayerIsSetAsideIfAnotherStoreLacksItsPod(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.start()
	m.putKeptPod("a", workload.Pod{})

	owner := must(os.Readlink(m.glob("pods/*/owner")[0]))
	check(os.WriteFile(filepath.Join(filepath.Dir(owner), "pod.cluster"), []byte("before the restore"), 0o600))
	m.remove("a")
	m.equal("the files that are set aside", len(m.glob("set-aside/default_a.*/work")), 1)
}

func TestKeptPodKilledAtEachStep(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.putCommandPod("witness", workload.Pod{}) // so that there always is a keeper
		p := m.putKeptPod("a", workload.Pod{})

		for _, at := range slices.Concat(sampleTraps(startSteps...), sampleTraps(stopSteps...)) {
			stops := slices.Contains(stopSteps, at.step)
			if !stops {
				p.evict()
			}

			m.awaitExec("witness")
			m.springTrap(at, func(ctx context.Context) (err error) { // its answer may die with the node
				if stops {
					_, err = m.Pods.Evict(ctx, p.key, "for a test")
				} else {
					_, err = m.Pods.Restart(ctx, p.key, time.Time{})
				}
				return err
			})

			if stops {
				m.awaitPod("a", hasFailed)
				p.restart()
			}
			m.awaitExec("a")
			p.wantWork()
		}
	})
}

func TestGVisorKeepsAnIdlePodsFiles(t *testing.T) {
	m := startWithGVisor(t)
	p := m.putKeptPod("a", workload.Pod{RuntimeClass: "gvisor", HostNetwork: true})
	m.equal("what is not enforced", strings.Join(m.awaitPod("a", isReady).Unenforced, " "), "singleProcessOOMKill")

	p.survives("kill -9 -1", "kill -TERM 1; kill -TSTP 1")
	p.evict()
	m.run("copy", "cat /work", workload.Pod{Image: m.snapshot("a", "saved:1")}, "hours\n")
	p.restart()
}
