package container_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/pressure"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func isEvictedWith(text string) func(workload.PodStatus) bool {
	return func(s workload.PodStatus) bool { return hasFailed(s) && s.Exit.Reason == "Evicted" && says(text)(s) }
}

// TestBadNeighbours has the plain ways over a limit.
func TestDeletedFilesCountAndHardLinksCountOnce(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits() && !userns.Current().Nested, "root and a cgroup")
		m.start()

		// Neither the deleted file in memory nor the one on the machine is on the pod's disk.
		m.put("within", `head -c 3000000 /dev/zero >/f; ln /f /g; ln /f /h; truncate -s 1G /holes
			exec 3>/dev/shm/f 4>/shared/f; rm /dev/shm/f /shared/f
			head -c 5000000 /dev/zero >&3; head -c 5000000 /dev/zero >&4; touch /shared/written`+idle,
			limitedTo("ephemeral-storage", 4<<20))
		m.awaitFile("written")

		const fill = "exec 3>%s/f; rm %[1]s/f; head -c 6291456 /dev/zero >&3" + idle
		m.put("layer", fmt.Sprintf(fill, ""), limitedTo("ephemeral-storage", 5<<20))
		m.put("volume", fmt.Sprintf(fill, "/d"), withDiskVolume(5<<20))
		m.put("mapped", "cp /bin/busybox /sleep; head -c 6291456 /dev/zero >/f; cat /f >>/sleep; rm /f\n"+
			"/sleep 3601 & await run; rm /sleep; head -c 12582912 /dev/zero >/g; wait", limitedTo("ephemeral-storage", 18<<20))
		m.awaitProcess("/sleep 3601")
		m.touch("run")

		// A count amid a write may find the pod over its limit and the container not yet. Both messages name the cause.
		m.awaitPod("layer", isEvictedWith("its container main"))
		m.awaitPod("volume", isEvictedWith("its volume disk used"))
		m.awaitPod("mapped", isEvictedWith("its container main"))
		m.awaitPod("within", isReady)
	})
}

func TestCauseGoesWhenTheContainersHaveADiskOfTheirOwn(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(!userns.Current().Nested, "root")
		m.mountOver(m.Runtime.Dir, "-t", "tmpfs", "-o", "size=64m,nr_inodes=3000", "tmpfs")
		m.load(archiveOf(busybox, ""))
		m.WatchesRoom = max(10*time.Second, 200**interval)
		m.start()

		// The neighbour has more of both than the causes, but on the node's disk.
		m.put("neighbour", "cd /d; head -c 70000000 /dev/zero >f; seq 3000 | xargs touch; touch /shared/written"+idle,
			withDiskVolume(0))
		m.awaitFile("written")

		m.put("bytes", "await bytes; cat /dev/zero >/f"+idle, workload.Pod{})
		m.put("inodes", "await inodes; mkdir /t; cd /t; seq 3000 | xargs touch 2>&-"+idle, workload.Pod{})
		m.awaitPod("bytes", isReady)
		m.awaitPod("inodes", isReady)

		m.touch("bytes")
		m.Log(m.awaitPod("bytes", isEvictedWith(" free on the disk of "+m.Runtime.Dir)).Exit.Message)
		m.touch("inodes")
		m.Log(m.awaitPod("inodes", isEvictedWith(" inodes free on the disk of "+m.Runtime.Dir)).Exit.Message)

		m.awaitPod("neighbour", isReady)
	})
}

func TestPublishedLogCountsAndIsFreedOnItsOwnDisk(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(!userns.Current().Nested, "root")
		m.Runtime.LogDir = m.Dir + "/log"
		logs := m.Runtime.LogDir + "/pods" // the disk may be mounted there, and not above
		m.mountOver(logs, "-t", "tmpfs", "-o", "size=16m", "tmpfs")
		m.LogFileSize = 1 << 20 // of 100 files
		m.WatchesRoom = max(10*time.Second, 200**interval)
		m.start()

		const line = "yes $(printf %01000d 0)"
		m.put("limited", line+" | head -n 3000"+idle, limitedTo("ephemeral-storage", 2<<20))
		m.await("the eviction for the limit of the container or of the pod", func() bool {
			return m.hasEvicted("limited", "MiB in its log") ||
				m.hasEvicted("limited", "MiB in the log of its container")
		})

		m.put("flood", line, workload.Pod{})
		m.await("the eviction for room", func() bool { return m.hasEvicted("flood", "the disk of "+logs) })
		m.await("room for logs", func() bool { return pressure.Measure(logs).DiskFreeBytes > 8<<20 })
	})
}

// hasEvicted spares a failed test the pod's log.
func (m *machine) hasEvicted(name, text string) bool {
	row, err := m.Pods.Get(m.ctx(), "default/"+name)
	return err == nil && isEvictedWith(text)(row.Value.Status)
}

// mountOver mounts a file system until the end of the test.
func (m *machine) mountOver(dir string, args ...string) {
	needIsolation(m.T, "mount")
	check(os.MkdirAll(dir, 0o755))
	m.command("mount", append(args, dir)...)
	m.unmount = func() { unix.Unmount(dir, unix.MNT_DETACH) }
}

func (m *machine) command(name string, args ...string) {
	m.Helper()
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		m.Fatalf("%s %q: %v\n%s", name, args, err, out)
	}
}

// withChattr lets a script call the machine's chattr on the files of its root and of the volume at /d.
func withChattr(p workload.Pod) workload.Pod {
	p.Volumes = append(p.Volumes, workload.Volume{Name: "usr", HostPath: "/usr"})
	p.Mounts = append(p.Mounts, workload.Mount{Volume: "usr", Path: "/usr", ReadOnly: true})
	p.Env = map[string]string{"PATH": "/bin"}
	return p
}

const linkLibraries = "ln -s usr/lib /lib; ln -s usr/lib64 /lib64\n"

// Few kernels outside distributions have the formats of quotas, so .ci/nightly runs this test in QEMU.
func TestWriteBeyondAQuotaFails(t *testing.T) {
	if os.Getenv("CLUSTERPARTS_GUEST") == "" {
		scale.Nightly(t)
	}

	for kind, mkfs := range map[string][]string{
		"ext4": {"mkfs.ext4", "-q", "-m", "0", "-b", "4096", "-O", "quota,project,^has_journal"},
		"xfs":  {"mkfs.xfs", "-q"},
	} {
		t.Run(kind, func(t *testing.T) {
			needIsolation(t, mkfs[0], "chattr")
			onEachRuntime(t, func(m *machine) {
				m.require(!userns.Current().Nested, "root")
				m.useQuotas(kind, mkfs)
				m.start()
				tryFullQuotaOfKeptPod(m)
				tryQuotas(m)
			})
		})
	}
}

func (m *machine) useQuotas(kind string, mkfs []string) {
	disk := m.Dir + "/disk"
	m.command("truncate", "-s", "320M", disk+".img")
	m.command(mkfs[0], append(mkfs[1:], disk+".img")...)

	check(os.Mkdir(disk, 0o755))
	mount := exec.Command("mount", "-t", kind, "-o", "loop,prjquota", disk+".img", disk)
	if out, err := mount.CombinedOutput(); err != nil {
		if os.Getenv("CLUSTERPARTS_GUEST") != "" {
			m.Fatalf("%v: %s", err, out)
		}
		m.Skipf("the kernel has no project quotas for %s: %s", kind, out)
	}

	m.moveTo(disk)
	m.WatchesRoom = max(10*time.Second, 200**interval)
}

// moveTo puts the directories of a node that has not started yet on a mounted disk.
func (m *machine) moveTo(disk string) {
	m.unmount = func() { unix.Unmount(disk, unix.MNT_DETACH) }
	m.command("mv", m.Runtime.Dir, disk+"/containers")
	m.command("mkdir", disk+"/node")
	m.command("ln", "-s", disk+"/node", disk+"/containers", m.Dir)
}

func tryQuotas(m *machine) {
	// It prints the MiB that it could write.
	const fill = "fill() { dd if=/dev/zero of=$1 bs=1M count=20 2>&-; echo $((($(stat -c %s $1) + 500000) >> 20)); }\n"

	p := withChattr(withDiskVolume(2 << 20))
	p.Limits = map[string]int64{"ephemeral-storage": 6 << 20}
	m.put("a", fill+linkLibraries+`
		for dir in /tmp/x /d/x; do
			mkdir -p $dir
			/usr/bin/lsattr -d $dir >/dev/null && echo reads
			/usr/bin/chattr -p 7 $dir 2>&- && echo has left
			/usr/bin/chattr -P $dir 2>&- && echo passes nothing on
		done
		fill /d/x/f; rm /d/x/f; fill /tmp/x/f; echo done`+idle, p)
	m.await("the end of the writes", func() bool { return strings.HasSuffix(m.log("a"), "done\n") })
	m.equal("the log", m.log("a"), "reads\nreads\n2\n6\ndone\n")

	// The quota outlasts the node's program, and a container with a full layer still takes commands.
	m.stop(unix.SIGKILL)
	m.start()
	m.awaitExec("a")
	written := m.exec("a", fill+"rm /tmp/x/f; fill /d/x/f; rm /d/x/f; fill /f")
	m.equal("what it can write afterwards", written, "2\n6\n")

	// A session's files stay within the quotas too. With a full layer, a write to the volume would get the pod evicted.
	m.exec("a", "rm /f")
	files := podFiles{machine: m}
	files.refuses("a file in the volume", files.write("/d/large", strings.Repeat("x", 3<<20)), session.ErrLimit)
	files.refuses("a file in the layer", files.write("/large", strings.Repeat("x", 7<<20)), session.ErrLimit)
	m.equal("the room that those have left", m.exec("a", fill+"fill /f"), "6\n")

	// The count comes from the quota: it lacks a file that the machine has put into the volume, in another project.
	outside := must(filepath.Glob(m.Dir + "/node/pods/default_a/pod.volumes/*/disk"))[0] + "/outside"
	m.command("mkdir", outside)
	m.command("chattr", "-p", "7", outside)
	m.command("fallocate", "-l", "10M", outside+"/f")

	// A pod that may leave its project is counted by its files.
	p = withChattr(withDiskVolume(2 << 20))
	p.Security.Seccomp = "Unconfined"
	m.put("unconfined", fill+linkLibraries+"mkdir /d/x; /usr/bin/chattr -p 7 /d/x; fill /d/x/f"+idle, p)
	m.place("unconfined")
	m.awaitPod("unconfined", isEvictedWith("its volume disk used"))

	// A pod without a limit cannot take all of the disk, however fast it is.
	free := pressure.Measure(m.Runtime.Dir).DiskFreeBytes
	greedy := fmt.Sprintf("fallocate -l %d /f 2>&- || echo fails; rm /f\n", free-2<<20)

	// If the node measures the disk while that file comes or goes, the quota is too low until its next look.
	greedy += fmt.Sprintf("until fallocate -l %d /f 2>&-; do sleep 1; done", free-22<<20)
	m.put("greedy", greedy+idle, workload.Pod{})
	m.place("greedy")
	m.Log(m.awaitPod("greedy", isEvictedWith("MiB of the disk")).Exit.Message)
	m.equal("its log", m.log("greedy"), "fails\n")

	m.awaitPod("a", isReady) // which that shortage has had counted
}
