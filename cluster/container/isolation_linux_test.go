package container_test

import (
	"archive/tar"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
	"golang.org/x/sys/unix"
)

func TestHostIPCSharesTheNamespaceButNoFilesOrSysctls(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		check(os.WriteFile("/dev/shm/of-the-machine", nil, 0o644))
		defer os.Remove("/dev/shm/of-the-machine")

		const script = "readlink /proc/self/ns/ipc; ls /dev/shm"
		ofMachine := must(os.Readlink("/proc/self/ns/ipc")) + "\n"
		m.put("host", idle, workload.Pod{HostIPC: true})
		m.awaitPod("host", isReady)
		m.equal("what a pod with HostIPC sees", m.exec("host", script), ofMachine)

		m.put("plain", idle, workload.Pod{})
		m.awaitPod("plain", isReady)
		if m.exec("plain", script) == ofMachine {
			m.Error("a pod without HostIPC has the machine's namespace")
		}

		safe := workload.Security{Sysctls: map[string]string{"kernel.shm_rmid_forced": "1"}}
		m.put("tuner", "true", workload.Pod{HostIPC: true, Security: safe})
		m.awaitPod("tuner", says("would change the machine's IPC"))
	})
}

func TestContainerReachesNothingOfTheNode(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.ok(m.Secrets.Put(m.ctx(), "default/db", cluster.Secret{
			Data: map[string][]byte{"private-secret": []byte("x")},
		}))
		volumes := []workload.Volume{
			{Name: "disk"},
			{Name: "memory", Memory: true},
			{Name: "secret", Files: []workload.FileSource{{Secret: "db"}}},
		}

		mounts := []workload.Mount{
			{Volume: "disk", Path: "/disk"},
			{Volume: "memory", Path: "/memory"},
			{Volume: "secret", Path: "/secret"},
		}

		m.put("other",
			"touch /private-root /disk/private-disk /memory/private-memory /dev/shm/private-shm /shared/made"+
				idle, workload.Pod{Volumes: volumes, Mounts: mounts})
		m.awaitFile("made")
		m.awaitPod("other", isReady)
		const search = `find / -path /proc -prune -o -path /sys -prune -o \( -name 'private-*' -o -name 'keeper*' -o -name pod.json \) -print | grep -v '\.\.' | sort` + "\n"
		m.equal("what the search finds where it should", m.exec("other", search),
			"/dev/shm/private-shm\n/disk/private-disk\n/memory/private-memory\n/private-root\n/secret/private-secret\n")

		socket := m.glob("keeper-*.sock")[0]
		script := search + fmt.Sprintf(`
			for path in %s %s /disk/../../pod.json; do [ ! -e $path ] || echo $path; done
			for link in /proc/self/fd/*; do [ ! -d $link -a ! -S $link -a ! -f $link ] || readlink $link; done
			`, m.Dir+"/node", socket)
		own := workload.Pod{Volumes: volumes[:2], Mounts: mounts[:2]}
		m.run("plain", script+"ps -o args | grep -c '^sleep 3600' || true", own, "0\n")

		// It sees the node's program and the keeper as processes, but not through them.
		own.HostPID, own.HostNetwork = true, true
		for _, pid := range []int{m.process.Process.Pid, m.keeper()} {
			script += fmt.Sprintf("[ -d /proc/%d ] || echo unseen; for path in root%s root%s cwd fd/0 fd/2; do [ ! -e /proc/%[1]d/$path ] || echo $path; done\n",
				pid, m.Dir+"/node", socket)
			script += fmt.Sprintf("! cat /proc/%d/environ 2>&-\n", pid)
		}
		m.run("host", script+"tr '\\0' ' ' </proc/"+fmt.Sprint(m.keeper())+"/cmdline", own,
			"clusterparts-keeper "+m.Runtime.Dir+" ")

		// Nor do the machine's other users, and nothing is mounted where it would be removed.
		for _, dir := range []string{m.Runtime.Dir, m.Dir + "/node/pods/default_other"} {
			m.equal("the mode of "+dir, must(os.Stat(dir)).Mode().Perm(), os.FileMode(0o700))
		}

		for _, pid := range []int{m.process.Process.Pid, m.keeper()} {
			mounts := string(must(os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", pid))))
			if strings.Contains(mounts, m.Dir) {
				m.Errorf("process %d has the mounts\n%s", pid, mounts)
			}
		}

		filepath.WalkDir(m.Dir, func(path string, entry os.DirEntry, _ error) error {
			if name := entry.Name(); name == "private-secret" || name == "private-memory" || name == "private-shm" {
				m.Error("on disk:", path)
			}
			return nil
		})
	})
}

func TestEachRunHasACleanRoot(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		var files syscall.Rlimit
		check(syscall.Getrlimit(unix.RLIMIT_NOFILE, &files))

		// For the node to inherit.
		check(syscall.Setrlimit(unix.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 500, Max: files.Max}))
		defer syscall.Setrlimit(unix.RLIMIT_NOFILE, &files)

		m.start()
		m.run("a",
			"ls /written 2>&-; grep -c . /etc/passwd; cat /v/kept 2>&- && exit; touch /written; rm /etc/passwd; echo kept >/v/kept; exit 1", workload.Pod{
				Restart: workload.OnFailure,
				Volumes: []workload.Volume{{Name: "v", Memory: true}},
				Mounts:  []workload.Mount{{Volume: "v", Path: "/v"}},
			}, "2\n2\nkept\n")

		m.run("b", "ulimit -Sn; ulimit -Hn; grep -c ' / .*overlay.*volatile' /proc/self/mountinfo",
			workload.Pod{}, fmt.Sprintf("%d\n%[1]d\n1\n", min(files.Max, 1<<20)))
	})
}

func TestImagesOf128LayersAndWithOddAccounts(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		var layers [][]byte
		for i := range 127 {
			// The last is the first again.
			layers = append(layers, tarOf(map[string][]byte{fmt.Sprint("layers/", i%126): nil}))
		}

		m.load(archiveOf("test.invalid/deep:1", "", layers...))
		check(os.WriteFile(m.Dir+"/passwd", []byte("outsider:x:0:0::/outside:/bin/sh\n"), 0o644))
		m.load(archiveOf("test.invalid/link:1", `"User":"outsider",`, tarOf(nil, tar.Header{
			Name:     "etc/passwd",
			Typeflag: tar.TypeSymlink,
			Linkname: m.Dir + "/passwd",
		})))

		m.load(archiveOf("test.invalid/pipe:1", "", tarOf(nil, tar.Header{Name: "etc/passwd", Typeflag: tar.TypeFifo})))
		m.load(archiveOf("test.invalid/huge:1", "", tarOf(map[string][]byte{"etc/passwd": make([]byte, 5<<20)})))
		m.start()
		m.run("deep", "ls /layers | wc -l", workload.Pod{Image: "test.invalid/deep:1"}, "126\n")
		if userns.Probe(m.Dir, testFirstID) == nil {
			m.run("mapped", "ls /layers | wc -l; stat -c %u /layers/* /v/bin/busybox | uniq", workload.Pod{
				Image: "test.invalid/deep:1", Security: ownUsers,
				Volumes: []workload.Volume{{Name: "v", Image: busybox}}, // it shares a layer with the root
				Mounts:  []workload.Mount{{Volume: "v", Path: "/v"}},
			}, "126\n0\n")
		}

		for name, want := range map[string]string{
			"link": "unable to find user outsider",
			"pipe": "no regular file",
			"huge": "at most 4 MiB",
		} {
			m.put(name, "true", workload.Pod{Image: "test.invalid/" + name + ":1"})
			m.awaitPod(name, says(want))
		}
	})
}

func TestOOMKilledComesFromTheCgroup(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		m.start()
		limited := workload.Pod{Limits: map[string]int64{"memory": 32 << 20}}
		m.put("hungry", "sleep 3601 & await dead; exec dd if=/dev/zero of=/dev/null bs=200M count=1", limited)
		m.put("killed", "exec sleep 3602", limited)
		m.put("pretends", "exit 137", limited)

		reasons := map[string]string{"hungry": "OOMKilled", "killed": "", "pretends": ""}
		if cgroup.Unified() { // there the kernel kills the whole container with one of its processes
			m.put("parent", "dd if=/dev/zero of=/dev/null bs=200M count=1"+idle, limited)
			m.awaitPod("parent", hasFailed)
			reasons["parent"] = "OOMKilled"
		}

		m.awaitPod("hungry", isReady)
		m.awaitProcess("sleep 3601")
		m.kill(m.awaitProcess("sleep 3602"))
		m.stop(unix.SIGTERM)
		m.touch("dead")
		m.await("its end", func() bool { return findProcess("sleep 3601") == 0 })
		m.start()

		for name, reason := range reasons {
			exit := m.awaitPod(name, hasFailed).Exit
			m.equal("the end of "+name, fmt.Sprint(exit.Code, " ", exit.Reason), "137 "+reason)
		}
	})
}

func TestLimitsHoldOrAreNamed(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.put("a", idle, workload.Pod{
			Limits: map[string]int64{"cpu": 500, "memory": 64 << 20, "pids": 50, "ephemeral-storage": 1 << 30},
		})

		unenforced := strings.Join(m.awaitPod("a", isReady).Unenforced, " ")
		if !hasLimits() {
			m.equal("what is not enforced", unenforced, "limits.cpu limits.memory limits.pids")
			return
		}

		m.equal("what is not enforced", unenforced, "")
		files := "cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us memory/memory.limit_in_bytes pids/pids.max"
		if cgroup.Unified() {
			files = "cpu.max memory.max pids.max"
		}

		// Programs such as the JVM size themselves by these files.
		m.equal("the limits", m.exec("a", "cd /sys/fs/cgroup; echo $(cat "+files+"); for f in "+files+
			"; do ! (echo 99 >$f) 2>&- || echo wrote $f; done"), "50000 100000 67108864 50\n")
	})
}

func TestUsageComesFromTheCgroup(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.put("a", "dd if=/dev/zero of=/dev/shm/held bs=1M count=16; touch /shared/holds; while :; do :; done",
			workload.Pod{Limits: map[string]int64{"cpu": 200}})
		m.awaitFile("holds")
		m.awaitPod("a", isReady)

		m.awaitNil(func() error {
			all, err := m.Usage(m.ctx(), "default/a")
			if !hasLimits() && len(all) == 0 { // an autoscaler must not take it for idle
				return err
			}
			if len(all) != 1 || all[0].Memory < 16<<20 || all[0].Memory > 32<<20 || all[0].CPU < 10 ||
				all[0].CPU > 250 {
				return fmt.Errorf("the usage is %+v (%w)", all, err)
			}
			return nil
		})
	})
}

func TestGuardsThatCannotHoldRefuse(t *testing.T) {
	m := newMachine(t, "crun")
	m.Waive = []string{"seLinuxOptions"}
	m.start()

	cases := map[string]workload.Pod{
		"appArmorProfile":                  {Security: workload.Security{Other: []string{"appArmorProfile"}}},
		"no directory of seccomp profiles": {Security: workload.Security{Seccomp: "Localhost/strict.json"}},
		`runtime class "gvisor"`:           {RuntimeClass: "gvisor"},
		"not among the safe":               {Security: workload.Security{Sysctls: map[string]string{"kernel.msgmax": "8192"}}},
		"is no capability":                 {Security: workload.Security{DropCapabilities: []string{"NET_ROW"}}},
	}
	if !hasUsers() {
		cases["/etc/subuid"] = workload.Pod{Security: workload.Security{User: new(1000)}}
	}

	if userns.Current().Nested {
		cases["no group 1000000 here"] = workload.Pod{Security: workload.Security{FSGroup: new(1_000_000)}}
		cases["no group 1000001 here"] = workload.Pod{Security: workload.Security{Groups: []int{1_000_001}}}
		cases["a node that is root"] = workload.Pod{
			Security: workload.Security{Privileged: true},
			Volumes:  []workload.Volume{{Name: "v", HostPath: m.shared("")}},
			Mounts:   []workload.Mount{{Volume: "v", Path: "/v", Propagation: "Bidirectional"}},
		}
	}

	for want, p := range cases {
		m.put("a", "touch /shared/ran", p)
		m.awaitPod("a", says(want))
		m.remove("a")
	}

	if _, err := os.Stat(m.shared("ran")); err == nil {
		t.Error("one of them has run")
	}

	m.put("waived", idle, workload.Pod{Security: workload.Security{Other: m.Waive}})
	m.equal("what is not enforced", strings.Join(m.awaitPod("waived", isReady).Unenforced, " "), "seLinuxOptions")
}

func TestContainerWaitsForItsPolicyInLoopback(t *testing.T) {
	m := newMachine(t, "crun")
	m.start()
	m.put("early", idle, workload.Pod{})
	m.awaitPod("early", isReady)

	m.ok(m.Policies.Put(m.ctx(), "default/closed", netpolicy.NetworkPolicy{PodSelector: new(clusterparts.Selector)}))
	m.put("late", idle, workload.Pod{})
	m.awaitPod("late", says("neither enforces nor waives networkPolicy"))

	early := m.awaitPod("early", func(s workload.PodStatus) bool { return len(s.Unenforced) > 0 })
	m.equal("the running pod", fmt.Sprint(early.Ready, early.Unenforced), "true [networkPolicy]")
}

func TestStatusNamesThePackageToInstall(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		program, bin := m.Runtime.Program, m.Dir+"/bin"
		check(os.Mkdir(bin, 0o755))
		m.Runtime.Program, m.env = "", []string{"PATH=" + bin}
		m.start()
		m.put("a", "echo ran", workload.Pod{})
		m.awaitPod("a", says("install the package crun or runc"))
		if program == "runc" { // a crun that refuses the machine
			check(os.WriteFile(bin+"/crun", []byte("#!/bin/sh\nexit 1\n"), 0o755))
		}

		check(os.Symlink(must(exec.LookPath(program)), bin+"/"+program))
		m.awaitPod("a", hasSucceeded)
		m.awaitLog("a", "ran\n")
	})
}

func TestFailedStartLeavesNothing(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.run("first", "true", workload.Pod{}, "")
		before := takeStock()
		m.put("missing", "", workload.Pod{Command: []string{"nothing"}})
		m.put("directory", "true", workload.Pod{WorkDir: "/etc/passwd"})

		for _, name := range []string{"missing", "directory"} {
			exit := m.awaitPod(name, hasFailed).Exit
			m.equal("the end of "+name, fmt.Sprint(exit.Code, " ", exit.Reason), "128 StartError")
		}

		m.wantStock(before)
		m.wantNone("pods/*", "runtimes/*/[^.]*-*")
	})
}

// A process that its tracer holds does not die, like one that waits for a disk.
func TestStatusNamesAProcessThatStays(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.start()
		m.put("a", "exec sleep 3601", workload.Pod{Grace: 1})
		pid := m.awaitProcess("sleep 3601")
		m.awaitPod("a", isReady)
		m.await("the name of the process", func() bool { // BusyBox sets it only after its start
			return string(must(os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)))) == "sleep\n"
		})

		held, release := make(chan error, 1), make(chan struct{})
		go overlay.OnThread(func() error { // the end of this thread lets go of it
			held <- unix.PtraceSeize(pid)
			<-release
			return nil
		})

		func() {
			defer close(release)
			m.ok(nil, <-held)
			m.ok(m.Pods.Delete(m.ctx(), "default/a"))
			m.awaitPod("a", says(fmt.Sprintf("process %d (sleep, in state", pid)))
		}()

		m.awaitGone("a")
	})
}

func TestStartErrorNamesATinyLimitAndNoRun(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.require(!userns.Current().Nested, "root")
		m.start()
		m.put("a", "true", workload.Pod{Limits: map[string]int64{"memory": 1}})

		message := m.awaitPod("a", hasFailed).Exit.Message
		m.Log(message)
		namesRun := regexp.MustCompile(`[0-9a-f]{16}-[a-z2-7]{8}`).MatchString(message)
		if namesRun || !strings.Contains(message, "a limit of 1 bytes") {
			m.Errorf("its message is %q", message)
		}
	})
}

func TestProbesDoNotFailAContainerThatHasExited(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "runc")
	slow := m.Dir + "/slow"
	script := fmt.Sprintf(`#!/bin/sh
		for word; do [ "$word" != delete ] || %s sleep 3; done
		exec %s "$@"`, must(exec.LookPath("busybox")), must(exec.LookPath("runc")))
	check(os.WriteFile(slow, []byte(script), 0o755))
	m.Runtime.RuntimeClasses = map[string]string{"slow": slow}

	m.start()
	probe := &workload.Probe{Command: []string{"touch", "/probed"}, Period: time.Second / 4, Timeout: *patience}
	m.put("a", "until [ -e /probed ]; do sleep 0.1; done", workload.Pod{RuntimeClass: "slow", Liveness: probe})
	m.awaitPod("a", hasSucceeded)
}

// crun hangs like this if a container is killed at a certain moment of its start.
func TestDeletionEndsAStartThatHangs(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	hanging := m.Dir + "/hanging"
	script := fmt.Sprintf(`#!/bin/sh
		for word; do [ "$word" != start ] || exec %s sleep 3603; done
		exec %s "$@"`, must(exec.LookPath("busybox")), must(exec.LookPath("crun")))
	check(os.WriteFile(hanging, []byte(script), 0o755))
	m.Runtime.RuntimeClasses = map[string]string{"hanging": hanging}

	m.start()
	m.put("a", idle, workload.Pod{RuntimeClass: "hanging", Grace: time.Millisecond})
	m.awaitProcess(must(exec.LookPath("busybox")) + " sleep 3603")

	began := time.Now()
	m.deleteAll()
	if took := time.Since(began); took > 100*time.Second { // any call of the runtime ends after 120 s
		t.Errorf("the pod went after %v", took)
	}
}
