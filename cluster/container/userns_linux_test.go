package container_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"golang.org/x/sys/unix"
)

const testFirstID = 20_000 * userns.Size

var ownUsers = workload.Security{UserNamespace: true}

// useUserNamespaces gives the node IDs for that many pods.
func (m *machine) useUserNamespaces(pods uint32) {
	m.Helper()
	m.require(!userns.Current().Nested, "root")
	if err := userns.Probe(m.Dir, testFirstID); err != nil {
		m.Skip(err) // an old kernel, for which TestUserNamespaceThatCannotBeMadeRefuses runs
	}
	m.Runtime.UserIDs = container.IDRange{First: testFirstID, Count: pods * userns.Size}
}

// firstID returns the machine's ID for the root of a pod.
func (m *machine) firstID(name string) int {
	m.Helper()
	fields := strings.Fields(m.exec(name, "cat /proc/self/uid_map /proc/self/gid_map"))
	m.equal("the maps of "+name, strings.Join(fields, " "), fmt.Sprintf("0 %s 65536 0 %[1]s 65536", fields[1]))
	return atoi(fields[1])
}

func ownerOf(path string) string {
	stat := must(os.Stat(path)).Sys().(*syscall.Stat_t)
	return fmt.Sprint(stat.Uid, ":", stat.Gid)
}

func TestUserNamespaceShowsTheOwnersThatAPodExpects(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.useUserNamespaces(4)
		m.load(archiveOf("test.invalid/volume:1", `"Volumes":{"/image/volume":{}},`))
		m.start()
		m.ok(m.Claims.Put(m.ctx(), "default/data", workload.Claim{}))
		m.ok(m.Secrets.Put(m.ctx(), "default/s", cluster.Secret{Data: map[string][]byte{"key": []byte("hidden\n")}}))
		m.ok(m.ConfigMaps.Put(m.ctx(), "default/c", cluster.ConfigMap{Data: map[string]string{"key": "open\n"}}))

		pod := workload.Pod{
			Image: "test.invalid/volume:1", PullPolicy: workload.PullNever,
			Security: ownUsers, Claims: []string{"data"},
			Volumes: []workload.Volume{
				{Name: "empty"},
				{Name: "memory", Memory: true},
				{Name: "secret", Files: []workload.FileSource{{Secret: "s", Mode: new(0o400)}}},
				{Name: "config", Files: []workload.FileSource{{ConfigMap: "c"}}},
			},
			Mounts: []workload.Mount{
				{Volume: "data", Path: "/data"},
				{Volume: "empty", Path: "/empty"},
				{Volume: "empty", Path: "/part", SubPath: "a/b"},
				{Volume: "memory", Path: "/memory"},
				{Volume: "secret", Path: "/secret"},
				{Volume: "config", Path: "/etc/one", SubPath: "key"},
			},
		}

		m.put("a", `set -e
			touch /data/f /empty/f /part/f /memory/f /dev/shm/f /dev/mqueue/f /image/volume/f /f
			echo >>/etc/passwd; echo >>/etc/hosts; echo bye >/dev/termination-log; cat /dev/stdin
			stat -Lc %u:%g / /bin/sh /data /empty /part /memory /secret/key /etc/one /etc/hosts /etc/resolv.conf \
				/dev/shm /dev/mqueue /dev/termination-log /image/volume /data/f /f | uniq
			cat /secret/key /etc/one >/dev/stdout; touch /secret/f 2>&- || echo read-only
			chown 1000:1001 /data/f; touch /shared/written; await seen`, pod)
		m.awaitLog("a", "0:0\nhidden\nopen\nread-only\n")
		m.awaitFile("written")
		m.awaitPod("a", isReady)

		first := m.firstID("a")
		m.equal("the owner of a file in the writable layer", ownerOf(m.glob("pods/*/*/upper/f")[0]),
			fmt.Sprint(first, ":", first))
		m.equal("the owner of a file in a hostPath", ownerOf(m.shared("written")), "0:0")
		m.wantNone("pods/*/*/upper/bin") // the image is not copied
		m.equal("the owner of the machine's null device", ownerOf(os.DevNull), "0:0")

		m.touch("seen")
		m.equal("the message", m.awaitPod("a", hasSucceeded).Exit.TerminationMessage, "bye\n")
		m.remove("a")

		// The claim's files keep their owners for pods with other IDs, and for those with the machine's.
		m.run("b", "stat -c %u:%g /data/f", pod, "1000:1001\n")
		m.remove("b")
		pod.Security = workload.Security{}
		m.run("c", "stat -c %u:%g /data/f", pod, "1000:1001\n")
		m.remove("c")

		pod.Security = workload.Security{UserNamespace: true, User: new(1000), FSGroup: new(2000), ReadOnlyRoot: true}
		pod.TTY = true
		m.run("d", "touch /empty/f /memory/f; stat -c %u:%g /data/f /empty/f /memory/f | uniq; cat /secret/key; tty", pod,
			"1000:2000\r\nhidden\r\n/dev/pts/0\r\n")
	})
}

func TestUserNamespaceOwnsThePodsOtherNamespaces(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.useUserNamespaces(4)
		m.useNamespaces()
		check(unix.Mount(os.DevNull, "/proc/loadavg", "", unix.MS_BIND, "")) // as on a machine that is a container
		defer unix.Unmount("/proc/loadavg", unix.MNT_DETACH)
		m.start()

		admin := workload.Security{
			UserNamespace: true, AddCapabilities: []string{"NET_ADMIN", "SYS_ADMIN"}, UnmaskedProc: true,
			Sysctls: map[string]string{"net.ipv4.tcp_keepalive_time": "77", "kernel.shm_rmid_forced": "1"},
		}
		user := workload.Security{UserNamespace: true, User: new(1000), DropCapabilities: []string{"ALL"}}
		m.put("a", idle, workload.Pod{
			Security: admin, SharePID: true, Ports: []clusterparts.PodPort{{Port: 80}},
			Readiness: &workload.Probe{Command: []string{"grep", "-q", "65536", "/proc/self/uid_map"}},
			Init:      []workload.Container{{Name: "init", Image: busybox, Command: shell("true"), Security: ownUsers}},
			Containers: []workload.Container{
				{Name: "web", Image: busybox, Command: shell("httpd -p 80 -h /etc" + idle), Security: user},
			},
		})
		addr := m.awaitPod("a", isReady).Addrs[0]

		const namespaces = "for n in user net ipc uts pid; do readlink /proc/self/ns/$n; done"
		m.equal("the other container's namespaces", m.execIn("a", "web", namespaces), m.exec("a", namespaces))
		m.equal("what the pod's root does", m.exec("a", `set -e
			ip address add 192.0.2.9/32 dev eth0; hostname other; ls /sys/class/net; ping -c 1 127.0.0.1 >/dev/null
			cd /proc/sys; cat net/ipv4/tcp_keepalive_time kernel/shm_rmid_forced net/ipv4/ping_group_range
			stat -c %u /proc/net/dev; unshare -mpf --mount-proc true; cat /proc/1/comm`),
			"eth0\nlo\n77\n1\n0\t65535\n0\npause\n")
		m.equal("its mounts of proc and sysfs", m.exec("a", "grep -cE '^(proc|sysfs) ' /proc/mounts"), "2\n")
		m.equal("its masks", m.execIn("a", "web", "grep -c ' /proc/sys ' /proc/mounts"), "1\n")
		m.run("client", fmt.Sprintf(fetch+"get %s/hostname", addr), workload.Pod{Security: ownUsers}, "a\n")

		m.debug("a", workload.Container{Name: "d", Security: ownUsers})
		m.awaitPod("a", isDebugged)
		m.equal("a debug container's namespaces", m.execIn("a", "d", namespaces), m.exec("a", namespaces))

		m.run("privileged", "mount -t tmpfs tmpfs /etc; stat -c %u /dev/kmsg; mknod /dev/log c 1 11 2>&- || echo refused",
			workload.Pod{Security: workload.Security{UserNamespace: true, Privileged: true}}, "65534\nrefused\n")
	})
}

func TestUserNamespaceInANetworkThatTheNodeHasMade(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.useUserNamespaces(1)
		m.useNamespaces()
		m.OwnNetNS = true
		m.start()
		m.run("a", "cd /proc/sys/net/ipv4; cat ip_unprivileged_port_start ping_group_range; httpd -p 80",
			workload.Pod{Security: ownUsers}, "0\n0\t65535\n")
	})
}

// endIdleContainer waits for the script's sleep, since process 1 drops a signal that comes before the script's trap.
func (m *machine) endIdleContainer(pod string) {
	m.Helper()
	m.awaitExec(pod)
	m.exec(pod, "until pidof sleep; do sleep 0.02; done")
	m.Exec(m.ctx(), "default/"+pod, cluster.ExecOptions{Command: []string{"kill", "1"}}) // it may end with process 1
}

func TestPodsKeepTheirOwnIDsUntilTheyAreGone(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.useUserNamespaces(2)
		m.useNamespaces()
		m.start()

		pod := workload.Pod{Security: ownUsers, Restart: workload.Always}
		m.put("a", idle, pod)
		m.put("b", idle, pod)
		m.awaitPod("a", isReady)
		m.awaitPod("b", isReady)
		a, b := m.firstID("a"), m.firstID("b")
		m.equal("the ranges", fmt.Sprint(min(a, b), max(a, b)), fmt.Sprint(testFirstID, testFirstID+userns.Size))

		restarts := 0
		restart := func() {
			m.Helper()
			m.endIdleContainer("a")
			restarts++
			m.awaitPod("a", func(s workload.PodStatus) bool { return s.Restarts == restarts && s.Ready })
			m.equal("the IDs after a restart", m.firstID("a"), a)
			m.exec("a", "ping -c 1 127.0.0.1")
		}

		restart()
		m.kill(m.keeper())
		restart()
		m.stop(unix.SIGKILL)
		m.start()
		restart()

		m.put("c", idle, pod)
		m.place("c")
		m.awaitPod("c", says("no IDs are left"))
		m.remove("b")
		m.awaitPod("c", isReady)
		m.equal("the IDs of the next pod", m.firstID("c"), b)
	})
}

// A pod that runs containers has SYS_ADMIN, with which it may change its own mounts.
func TestReadOnlyVolumeStaysSoInAUserNamespace(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.useUserNamespaces(1)
		m.start()
		m.run("a", "mount -o remount,bind,rw /view 2>&-; touch /view/f 2>&- || echo read-only; touch /shared/g",
			workload.Pod{
				Security: workload.Security{UserNamespace: true, AddCapabilities: []string{"SYS_ADMIN"}},
				Mounts:   []workload.Mount{{Volume: "shared", Path: "/view", ReadOnly: true}},
			}, "read-only\n")
	})
}

// The kernel counts a pod's inotify instances, queued signals and the like for the owner of its user namespace too.
func TestUserNamespaceBelongsToThePodsRoot(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.useUserNamespaces(1)
	m.start()
	m.put("a", "exec sleep 3598", workload.Pod{Security: ownUsers, Grace: time.Millisecond})
	m.awaitPod("a", isReady)

	namespace := must(os.Open(fmt.Sprintf("/proc/%d/ns/user", m.awaitProcess("sleep 3598"))))
	defer namespace.Close()
	m.equal("the owner", must(unix.IoctlGetUint32(int(namespace.Fd()), unix.NS_GET_OWNER_UID)), uint32(testFirstID))
}

func TestPodGetsNoIDsOfAnotherUserNamespace(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.useUserNamespaces(1)
	m.start()

	// It stands for a container of another Runtime with the same range.
	other := exec.Command("busybox", "sleep", "3600")
	ids := []syscall.SysProcIDMap{{HostID: testFirstID, Size: userns.Size}}
	other.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWUSER, UidMappings: ids, GidMappings: ids,
		Credential: &syscall.Credential{Uid: 1000, NoSetGroups: true},
	}
	check(other.Start())
	end := sync.OnceFunc(func() { other.Process.Kill(); other.Wait() })
	defer end()

	m.put("a", "true", workload.Pod{Security: ownUsers})
	m.awaitPod("a", says("no IDs are left"))
	end()
	m.awaitPod("a", hasSucceeded)
}

// The network, and the user namespace that owns it, end with the node's program if no container runs.
func TestUserNamespaceFollowsANewNetwork(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.useUserNamespaces(1)
		m.useNamespaces()
		m.start()

		m.put("a", "echo run >>/memory/runs; [ -e /shared/end ] || exec sleep 3599"+idle, workload.Pod{
			Security: ownUsers, Restart: workload.Always, SharePID: true,
			Volumes: []workload.Volume{{Name: "memory", Memory: true}},
			Mounts:  []workload.Mount{{Volume: "memory", Path: "/memory"}},
		})
		m.awaitPod("a", isReady)

		process := m.awaitProcess("sleep 3599")
		m.equal("the process's owner on the machine", ownerOf(fmt.Sprint("/proc/", process)),
			fmt.Sprint(testFirstID, ":", testFirstID))

		m.stop(unix.SIGKILL)
		m.touch("end")
		m.kill(process)
		m.start()
		m.awaitPod("a", func(s workload.PodStatus) bool { return s.Restarts > 0 && s.Ready })
		m.awaitProcess("sleep 3600")
		m.equal("the memory volume", m.exec("a", "ping -c 1 127.0.0.1 >/dev/null && cat /memory/runs"), "run\nrun\n")
	})
}

func TestWaivedPodStaysWithoutAUserNamespace(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.useUserNamespaces(1)
	m.Waive = []string{workload.GuardHostUsers}
	m.start()
	m.put("a", idle, workload.Pod{Restart: workload.Always})
	m.awaitPod("a", isReady)

	// The pod is now like one that was started while the machine could not give it a user namespace.
	rows := table.NewOn[workload.Pod](m.Store, m.Pods.Prefix())
	m.ok(rows.Update(m.ctx(), "default/a", func(p *workload.Pod) error {
		p.Security = ownUsers
		return nil
	}))

	m.stop(unix.SIGTERM)
	m.start()
	m.endIdleContainer("a")
	s := m.awaitPod("a", func(s workload.PodStatus) bool { return s.Restarts == 1 && s.Ready })
	m.equal("what is not enforced", strings.Join(s.Unenforced, " "), "hostUsers")
	m.equal("its IDs", strings.Fields(m.exec("a", "cat /proc/self/uid_map"))[1], "0")
}

func TestUserNamespaceThatCannotBeMadeRefuses(t *testing.T) {
	m := newMachine(t, "crun")
	cases := map[string]workload.Pod{}
	if err := userns.Probe(m.Dir, testFirstID); err != nil { // an ordinary user, or an old kernel
		cases["it asks for hostUsers, but "+err.Error()] = workload.Pod{Security: ownUsers}
	} else {
		cases = m.makePodsUnfitForUsers()
	}

	m.start()
	for want, p := range cases {
		m.put("a", "touch /shared/ran", p)
		m.awaitPod("a", says(want))
		m.remove("a")
	}

	if _, err := os.Stat(m.shared("ran")); err == nil {
		m.Error("one of them has run")
	}
}

// makePodsUnfitForUsers returns pods by what their status is to say.
func (m *machine) makePodsUnfitForUsers() map[string]workload.Pod {
	dir := filepath.Join(must(os.MkdirTemp("", "")), "ramfs")
	check(errors.Join(os.Mkdir(dir, 0o755), unix.Mount("ramfs", dir, "ramfs", 0, ""),
		unix.Mount("", dir, "", unix.MS_SHARED, "")))
	m.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })

	// It stands for a runtime that knows no user namespaces: its process is in the machine's.
	careless := m.Dir + "/careless"
	script := fmt.Sprintf(`#!/bin/sh
		while [ $# -gt 1 ] && [ "$1" != --pid-file ]; do shift; done
		if [ "$1" = --pid-file ]; then %s sleep 3600 & echo $! >"$2"; fi`, must(exec.LookPath("busybox")))
	check(os.WriteFile(careless, []byte(script), 0o755))
	m.Runtime.RuntimeClasses = map[string]string{"careless": careless}

	volumes := []workload.Volume{{Name: "v", HostPath: dir}}
	return map[string]workload.Pod{
		"fsGroup: is 65536, but":         {Security: workload.Security{UserNamespace: true, FSGroup: new(65536)}},
		"runAsUser: is 100000, but":      {Security: workload.Security{UserNamespace: true, User: new(100000)}},
		"careless has not put":           {Security: ownUsers, RuntimeClass: "careless"},
		"excludes hostNetwork, hostPID ": {Security: workload.Security{Other: []string{"hostUsers"}}, HostPID: true},
		"volume v: its file system has no ID-mapped mounts": {
			Security: ownUsers, Volumes: volumes, Mounts: []workload.Mount{{Volume: "v", Path: "/v"}},
		},
		"no mount leaves a user namespace": {
			Security: workload.Security{UserNamespace: true, Privileged: true}, Volumes: volumes,
			Mounts: []workload.Mount{{Volume: "v", Path: "/v", Propagation: "Bidirectional"}},
		},
	}
}
