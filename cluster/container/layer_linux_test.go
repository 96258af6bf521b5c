package container_test

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const layerLimit = 8 << 20

// fillFunction defines a command that writes to a file until that fails, and prints the MiB that the file then has.
const fillFunction = "fill() { dd if=/dev/zero of=$1 bs=64k count=1000 2>&-; " +
	"echo $((($(stat -c %s $1) + 500000) >> 20)); }\n"

// useLayerImages ends a test on a machine that cannot have them. It returns a pod that gets one.
func (m *machine) useLayerImages() workload.Pod {
	m.require(!userns.Current().Nested, "root")
	need.LoopDisks(m.T)
	m.WithRegistry = true

	p := limitedTo("ephemeral-storage", layerLimit)
	p.Idle, p.KeepFiles = true, true
	p.Security.UserNamespace = userns.Probe(m.Dir, testFirstID) == nil && ownsNamespaces()
	return p
}

func (m *machine) putReady(name string, p workload.Pod) commandPod {
	m.Helper()
	m.put(name, "", p)
	m.place(name)
	m.awaitPod(name, isReady)
	return commandPod{m, name}
}

// listLoopDevices returns the files of those that lie in the machine's directory.
func (m *machine) listLoopDevices() (files []string) {
	for _, path := range must(filepath.Glob("/sys/block/loop*/loop/backing_file")) {
		if text, _ := os.ReadFile(path); strings.Contains(string(text), filepath.Base(m.Dir)+"/") {
			files = append(files, string(text))
		}
	}
	return files
}

func allocatedBytes(path string) int64 {
	return must(os.Stat(path)).Sys().(*syscall.Stat_t).Blocks * 512
}

func (m *machine) stopKept(name string) {
	m.Helper()
	m.ok(m.Pods.Evict(m.ctx(), "default/"+name, "for a test"))
	m.awaitPod(name, hasFailed)
}

func (m *machine) restartKept(name string) {
	m.Helper()
	m.ok(m.Pods.Restart(m.ctx(), "default/"+name, time.Time{}))
	m.awaitPod(name, isReady)
}

func TestKeptLayerCannotExceedItsLimit(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		pod := m.useLayerImages()
		m.start()
		p := m.putReady("a", pod)
		image := m.glob("pods/*/layer.img")[0]

		for _, file := range []string{"/large", "/etc/hosts", "/dev/termination-log"} {
			script := "fallocate -l 20G $f 2>&- && echo allocated; : >$f; fill $f; : >$f; sync $f"
			m.equal("the MiB in "+file, m.exec("a", fillFunction+"f="+file+"; "+script), "8\n")
		}

		m.exec("a", "sync")
		m.await("the return of the freed blocks", func() bool { return allocatedBytes(image) < layerLimit*3/4 })
		if err := (podFiles{machine: m}).write("/upload", strings.Repeat("x", layerLimit+1)); err == nil {
			m.Error("an upload has exceeded the limit")
		}

		// With neither a block nor an inode left, it still starts, and its files can be removed.
		const useUp = "mkdir /many; cd /many; seq 3000 | xargs touch 2>&-; fill /large >/dev/null; ls | wc -l"
		if files := atoi(m.exec("a", fillFunction+useUp)); files < 2000 || files > 2100 {
			m.Errorf("it has made %d files; want one for each 4 KiB", files)
		}

		m.stop(unix.SIGKILL)
		m.start()
		m.awaitExec("a")
		p.survives("echo more >/more")
		m.stopKept("a")
		m.restartKept("a")
		m.equal("the MiB after a restart", m.exec("a", fillFunction+"fill /large"), "8\n")

		m.stopKept("a")
		m.ok(nil, p.calls().RemoveAll(m.ctx(), "/bin/yes", session.FileOptions{}))
		m.ok(nil, p.calls().RemoveAll(m.ctx(), "/many/1", session.FileOptions{}))
		m.saveAndRestart("a")
		m.equal("a write after a save", m.exec("a", "head -c 100000 /dev/zero 2>&- >>/large || echo full"), "full\n")

		m.remove("a")
		m.await("the end of the loop devices", func() bool { return len(m.listLoopDevices()) == 0 })
	})
}

func TestLayerImageOutlivesEachEnd(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	tryEachEnd(m, m.useLayerImages())
}

func TestLayerImageOnAFullDisk(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	pod := m.useLayerImages()
	m.mountOver(m.Runtime.Dir, "-t", "tmpfs", "-o", "size=64m", "tmpfs")
	m.load(archiveOf(busybox, ""))
	m.start()
	p := m.putKeptPod("a", pod)
	m.exec("a", "head -c 2000000 /dev/urandom >/large; sync")

	// The pod is within its limit, and the disk below takes none of its further writes.
	p.launch("late", commandOf("until [ -e /shared/full ]; do sleep 0.05; done; "+
		"head -c 3000000 /dev/urandom | dd of=/late conv=fsync || touch /shared/failed"))
	filler := m.Runtime.Dir + "/filler"
	p.wantMatch(os.WriteFile(filler, make([]byte, 64<<20), 0o600), unix.ENOSPC)
	m.touch("full")
	m.awaitFile("failed")

	p.evict()
	m.ok(nil, p.calls().RemoveAll(m.ctx(), "/large", session.FileOptions{}))
	check(os.Remove(filler))
	p.restart()
	p.wantMatch(p.readTo("/large", &strings.Builder{}), fs.ErrNotExist)
}

func TestPodWhoseLayerTurnsReadOnlyEndsAndIsRepaired(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	pod := m.useLayerImages()
	pod.Restart = workload.Never
	need.Programs(t, "e2fsck")
	m.mountOver(m.Runtime.Dir, "-t", "tmpfs", "-o", "size=64m", "tmpfs")
	m.load(archiveOf(busybox, ""))
	m.start()
	p := m.putKeptPod("a", pod)
	m.exec("a", "sync")

	// Each directory needs a block that the disk below does not have.
	p.launch("late", commandOf("until [ -e /shared/full ]; do sleep 0.05; done; "+
		"for i in $(seq 1000); do mkdir /dir$i || break; sync /dir$i; done"))
	filler := m.Runtime.Dir + "/filler"
	p.wantMatch(os.WriteFile(filler, make([]byte, 64<<20), 0o600), unix.ENOSPC)
	m.touch("full")

	m.awaitPod("a", hasFailed)
	check(os.Remove(filler))
	p.awaitFiles() // the journal could not be replayed on the full disk
	p.wantEnd("DiskFailed", "read-only")
	p.restart()
	m.exec("a", "mkdir /more; sync /more")
}

func TestOutputOfCommandsTakesNoKeptPodBeyondItsLimit(t *testing.T) {
	scale.Gate(t)

	const limit, each = 48 << 20, 3 << 20
	m := newMachine(t, "crun")
	pod := m.useLayerImages()
	pod.Limits["ephemeral-storage"] = limit
	m.start()
	p := m.putReady("a", pod)
	m.equal("the MiB of its files", m.exec("a", fillFunction+"fill /large"), "48\n")

	p.launch("quiet", commandOf("echo little"))
	for i := range 8 {
		loud := commandOf(fmt.Sprintf("head -c %d /dev/zero; echo end", each))
		loud.MaxOutput = each
		p.launch(fmt.Sprint(i), loud)
		p.awaitEnd(fmt.Sprint(i))
	}

	var stored int64
	for _, file := range m.glob("pods/*/*/command-*") {
		stored += allocatedBytes(file)
	}
	if stored > limit/10 {
		m.Errorf("the node stores %d bytes for its commands", stored)
	}

	p.wantAttach("quiet", session.AttachOptions{}, "little\n", 0)
	for i := range 8 {
		const tail = 300 << 10
		p.wantAttach(fmt.Sprint(i), session.AttachOptions{Offset: each - tail}, strings.Repeat("\x00", tail)+"end\n", 0)
	}
}

func TestDamagedLayerImageCostsOnlyItsPod(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	pod := m.useLayerImages()
	need.Programs(t, "e2fsck")
	m.start()

	m.putReady("lost", pod)
	lost := m.glob("pods/*/layer.img")[0]
	repaired := m.putKeptPod("repaired", pod)

	m.reboot(func() {
		m.await("the end of the loop devices", func() bool { return len(m.listLoopDevices()) == 0 })
		for _, image := range m.glob("pods/*/layer.img") {
			check(os.Remove(filepath.Dir(image) + "/keptlayer/upper")) // as a cleanup of dangling links does

			const superblock, freeInodesOfGroup = 1024, 4096 + 0xe
			file := must(os.OpenFile(image, os.O_WRONLY, 0))
			if image == lost {
				must(file.WriteAt(make([]byte, 1024), superblock))
			} else {
				must(file.WriteAt([]byte("??"), freeInodesOfGroup))
			}
			check(file.Close())
		}
	})

	repaired.wantEnd("Rebooted", "restart of its machine")
	repaired.restart()

	m.awaitPod("lost", hasFailed)
	m.Pods.Save(m.ctx(), "default/lost") // it may say that the files are lost
	m.await("the pod to free its node", func() bool {
		row := must(m.Pods.Get(m.ctx(), "default/lost"))
		return !row.Value.HoldsFiles()
	})
	m.equal("the images that are set aside", len(m.glob("set-aside/default_lost.*")), 1)
}

func TestKeptPodStartsWithoutLoopDevices(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	pod := m.useLayerImages()
	m.hideLoopDevices()
	m.start()
	m.putReady("a", pod)
	m.wantNone("pods/*/layer.img")

	log := string(must(os.ReadFile(m.Dir + "/node.log")))
	m.equal("the warnings", strings.Count(log, "can exceed their limit on disk"), 1)
}

// hideLoopDevices holds in the tests' own mount namespace, until the test ends.
func (m *machine) hideLoopDevices() {
	const control = "/dev/loop-control"
	if unix.Mount("/dev/null", control, "", unix.MS_BIND, "") == nil { // or it is missing
		m.Cleanup(func() { unix.Unmount(control, unix.MNT_DETACH) })
	}
}

// renameFunction defines a command that fails if mv falls back to copying the directory with its file f.
const renameFunction = "set -e; rename() { old=$(stat -c %i $1/f); mv $1 $2; [ $(stat -c %i $2/f) = $old ]; }\n"

func TestSavedPodWakesAsTheSameMachine(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	pod := m.useLayerImages()
	m.start()
	m.putReady("a", pod)
	m.exec("a", "mkdir -p /0/sub; echo 1 >/0/f; ln /0/f /link; rm /bin/yes; head -c 3145728 /dev/urandom >/kept")

	for i := range 3 {
		m.saveAndRestart("a")
		script := fmt.Sprintf("rename /%d /%d; echo >>/link; cmp /link /%[2]d/f; [ ! -e /bin/yes ]; ", i, i+1)
		m.exec("a", renameFunction+script)
	}

	m.equal("the MiB that are left", m.exec("a", fillFunction+"fill /more"), "5\n")
	m.saveAndRestart("a")
	m.equal("the MiB after another save", m.exec("a", fillFunction+"rm /3/f; fill /again"), "0\n")
	m.exec("a", "rm /more /again; sync; echo 1 >/3/f; mkdir /3/sub/in; echo 2 >/3/sub/in/f; touch /3/sub/gone /3/sub/f")

	// The directories of a snapshot are in a lower layer.
	pod.Image = m.snapshot("a", "saved/a:1")
	m.putReady("fork", pod)
	m.exec("fork", renameFunction+"rename /3 /4; rename /4/sub /bin/sub; cd /bin/sub; rm gone; rename in on")

	const list, want = "cd /; find 3 4 bin/sub bin/yes 2>&- | sort; cat bin/sub/on/f",
		"4\n4/f\nbin/sub\nbin/sub/f\nbin/sub/on\nbin/sub/on/f\n2\n"
	pod.Image = m.snapshot("fork", "saved/fork:1")
	m.putReady("second", pod)
	m.equal("the files in a snapshot of the fork", m.exec("second", list), want)

	m.saveAndRestart("fork")
	m.equal("the files of the fork after a save", m.exec("fork", list), want)
	m.exec("fork", renameFunction+"rename /4 /5")
}

func TestSaveTakesFilesThatFitNoLayer(t *testing.T) {
	scale.Gate(t)

	const sleep = "sleep 4102"
	m := newMachine(t, "crun")
	pod := m.useLayerImages()
	pod.Command = shell(sleep + " & wait")
	m.start()
	m.putReady("a", pod)

	m.exec("a", `set -e; mkdir -p /t/dir /deep; echo end >/deep/f; rm /bin/yes; cd /t; mkfifo fifo; ln -s dir link
		echo a >setuid; chown 5:6 setuid; chmod 6755 setuid; ln setuid dir/other; touch -d @-1000 dir
		echo b | dd of=/huge bs=1M seek=1000000 2>&-; truncate -s 2048G /huge
		for i in $(seq 100); do mkdir /up; mv /deep /up/$(printf %0250d 0); mv /up /deep; done`)
	tree := openTree(m.awaitProcess(sleep))
	check(unix.Setxattr(tree.dir+"/dir", "user.a=b", []byte("c"), 0))
	check(unix.Setxattr(tree.dir+"/dir", "user.note", []byte("d"), 0))
	want := strings.Join(tree.describe(), "\n")

	const read = `set -e; stat -c %s /huge; dd if=/huge bs=2 skip=524288000000 count=1 2>&-; [ ! -e /bin/yes ]
		for i in $(seq 100); do mv /deep/0* /down; rmdir /deep; mv /down /deep; done; cat /deep/f`
	m.saveAndRestart("a")
	m.saveAndRestart("a")

	tree = openTree(m.awaitProcess(sleep))
	m.equal("the tree", strings.Join(tree.describe(), "\n"), want)
	m.equal("the size of an attribute", must(unix.Getxattr(tree.dir+"/dir", "user.a=b", nil)), 1)
	m.equal("the other files", m.exec("a", read), "2199023255552\nb\nend\n")
}

// A pod of v0.5.0 has its layer in directories, and its save as a lower layer. The test gives its pods that form;
// TestKeptPodOfFormat1Opens has the records of that release.
func TestPodsOfAnEarlierReleaseKeepTheirFiles(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	pod := m.useLayerImages()
	pod.Security.UserNamespace = false // the test writes to its layer
	m.Waive = []string{workload.LimitEphemeralStorage}
	m.start()

	for _, name := range []string{"asleep", "awake"} {
		m.putReady(name, pod)
		m.exec(name, "mkdir /dir; echo 1 >/dir/f; touch /old; rm /bin/yes; head -c 12582912 /dev/zero >/large")
		m.saveAndRestart(name)
	}
	m.wantNone("pods/*/layer.img")

	m.reboot(func() {
		m.Waive = nil
		for _, layout := range m.glob("pods/*/layer.json") {
			upper := filepath.Dir(layout) + "/keptlayer/upper"
			check(os.Remove(layout))
			check(os.RemoveAll(upper))
			check(os.Mkdir(upper, 0o755))
			check(os.WriteFile(upper+"/new", []byte("2\n"), 0o644))
			check(unix.Mknod(upper+"/old", unix.S_IFCHR, 0))
		}
	})

	const use = renameFunction + "rename /dir /moved; rename /moved /dir; [ ! -e /old ]; [ ! -e /bin/yes ]\n" +
		"echo 3 >/third; cat /dir/f /new /third; stat -c %s /large"
	m.awaitPod("awake", hasFailed)
	m.restartKept("awake")
	m.equal("the files of the kept pod", m.exec("awake", use), "1\n2\n3\n12582912\n")

	m.awaitPod("asleep", hasFailed)
	for range 2 {
		m.saveAndRestart("asleep")
		m.exec("asleep", "rm -f /room; sync")
		m.equal("the files of the saved pod", m.exec("asleep", use), "1\n2\n3\n12582912\n")
		m.exec("asleep", "head -c 500000 /dev/zero >/room")
	}

	// A start counts its files first.
	m.stopKept("asleep")
	m.restartKept("asleep")
}

func TestWakeKilledWhileItFillsTheLayer(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	pod := m.useLayerImages()
	m.start()
	m.putCommandPod("witness", workload.Pod{}) // so that there always is a keeper
	m.putReady("a", pod)
	m.exec("a", "echo hours >/work")
	m.ok(nil, m.Pods.Save(m.ctx(), "default/a"))

	check(os.WriteFile(m.Dir+"/traps/node filled", fmt.Append(nil, m.process.Process.Pid), 0o600))
	m.Pods.Restart(commandPod{machine: m}.ctx(), "default/a", time.Time{}) // its answer may die with the node
	m.await("the end of the node's program", m.hasEnded)

	m.start()
	m.awaitExec("a")
	m.equal("its file", m.exec("a", "cat /work"), "hours\n")
}
