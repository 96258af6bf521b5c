package container_test

import (
	"errors"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

// mountShared returns a new directory that is a shared mount, and the function that unmounts it.
func (m *machine) mountShared(name string) (dir string, unmount func()) {
	dir = m.Dir + "/" + name
	check(errors.Join(os.Mkdir(dir, 0o755), unix.Mount("tmpfs", dir, "tmpfs", 0, ""),
		unix.Mount("", dir, "", unix.MS_SHARED, "")))
	return dir, func() { unix.Unmount(dir, unix.MNT_DETACH) }
}

func TestPodOfADriverStarts(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.require(!userns.Current().Nested, "root, whose containers alone share mounts with the machine")
		mounts, unmount := m.mountShared("mounts")
		defer unmount()

		socket := must(net.Listen("unix", m.Dir+"/driver.sock"))
		defer socket.Close()

		m.start()
		_, _, err := m.Apply(m.ctx(), []byte(strings.NewReplacer("IMAGE", busybox, "DIR", m.Dir).Replace(`
{apiVersion: v1, kind: Pod, metadata: {name: driver}, spec: {
  terminationGracePeriodSeconds: 0, hostNetwork: true, dnsPolicy: ClusterFirstWithHostNet,
  securityContext: {seccompProfile: {type: RuntimeDefault}, seLinuxOptions: {type: spc_t, level: s0}},
  containers: [
    {name: plugin, image: "IMAGE", command: [sleep, "3600"],
     securityContext: {privileged: true, capabilities: {drop: [ALL]}, seLinuxOptions: {level: s0}},
     volumeMounts: [{name: mounts, mountPath: /mounts, mountPropagation: Bidirectional}]},
    {name: filtered, image: "IMAGE", command: [sleep, "3600"],
     securityContext: {privileged: true, seccompProfile: {type: RuntimeDefault}}},
    {name: registrar, image: "IMAGE", command: [sleep, "3600"], volumeMounts: [{name: socket, mountPath: /csi.sock}]}],
  volumes: [{name: mounts, hostPath: {path: DIR/mounts}}, {name: socket, hostPath: {path: DIR/driver.sock, type: Socket}}]}}`)))
		m.ok(nil, err)
		m.equal("what is not enforced", len(m.awaitPod("driver", isReady).Unenforced), 0)

		const filter = "grep Seccomp: /proc/self/status"
		m.equal("the plugin's filter", m.exec("driver", "test -c /dev/kmsg && "+filter), "Seccomp:\t0\n")
		m.equal("the filter that is asked for", m.execIn("driver", "filtered", filter), "Seccomp:\t2\n")
		m.execIn("driver", "registrar", "test -S /csi.sock")

		m.exec("driver", "cd /mounts; mkdir v; mount -t tmpfs tmpfs v; echo data >v/file")
		m.run("user", "cat /v/file", workload.Pod{
			Volumes: []workload.Volume{{Name: "v", HostPath: mounts + "/v"}},
			Mounts:  []workload.Mount{{Volume: "v", Path: "/v"}},
		}, "data\n")

		m.exec("driver", "umount /mounts/v")
		check(os.Remove(mounts + "/v"))
	})
}

func TestBidirectionalDevGetsNoMountsOfTheContainer(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.require(!userns.Current().Nested, "root, whose containers alone share mounts with the machine")
		dev, unmount := m.mountShared("dev") // it stands for the machine's /dev
		defer unmount()
		check(unix.Mknod(dev+"/null", unix.S_IFCHR|0o666, int(unix.Mkdev(1, 3))))

		m.start()
		m.run("a", "true", workload.Pod{
			Security: workload.Security{Privileged: true},
			Volumes:  []workload.Volume{{Name: "dev", HostPath: dev}},
			Mounts:   []workload.Mount{{Volume: "dev", Path: "/dev", Propagation: "Bidirectional"}},
		}, "")
		m.equal("the machine's mounts below it",
			strings.Count(string(must(os.ReadFile("/proc/self/mountinfo"))), " "+dev+"/"), 0)
	})
}

func TestUnsafeSysctlsThatTheNodeAllows(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.useNamespaces()
	m.Runtime.UnsafeSysctls = []string{"net.core.somaxconn", "kernel.msg*"}
	m.start()

	with := func(sysctls map[string]string) workload.Pod {
		return workload.Pod{Security: workload.Security{Sysctls: sysctls}}
	}

	m.run("a", "cat /proc/sys/net/core/somaxconn /proc/sys/kernel/msgmax",
		with(map[string]string{"net/core/somaxconn": "1234", "kernel.msgmax": "4321"}), "1234\n4321\n")
	m.put("b", "true", with(map[string]string{"kernel.shmmax": "1"}))
	m.awaitPod("b", says("nor among the unsafe ones that the node allows"))
}
