package container_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/device"
	"github.com/clusterparts/clusterparts/cluster/container/device/cdi"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

const (
	fuseResource = "example.com/fuse"
	cdiResource  = "example.com/card"
)

// deviceSettings are the devices of a test's node.
type deviceSettings struct {
	Fuse   []device.Device
	CDIDir string
}

func (s *deviceSettings) addTo(cfg *container.Config) []cluster.Addon {
	if s == nil {
		return nil
	}

	cfg.Devices = new(device.Inventory)
	if s.Fuse != nil {
		must(cfg.Devices.Add(device.Resource{Name: fuseResource, Devices: s.Fuse}))
	}

	return []cluster.Addon{cdi.Addon(cdi.Config{
		Inventory: cfg.Devices,
		Dirs:      []string{s.CDIDir},
		Resources: map[string][]string{cdiResource: {cdiResource + "=*"}},
	})}
}

// offerFuse gives the node two devices, which are /dev/fuse under the names /dev/a and /dev/b.
func (m *machine) offerFuse() {
	m.require(unix.Access("/dev/fuse", unix.R_OK|unix.W_OK) == nil, "/dev/fuse")

	m.Devices = &deviceSettings{CDIDir: m.Dir + "/cdi"}
	for _, id := range []string{"a", "b"} {
		m.Devices.Fuse = append(m.Devices.Fuse, device.Device{ID: id, Edits: device.Edits{
			Nodes: []device.Node{{Path: "/dev/" + id, HostPath: "/dev/fuse"}},
			Env:   map[string]string{"DEVICE": id},
		}})
	}
}

// showDevices prints the container's variable, and the devices that it can open.
const showDevices = `echo $DEVICE $(for d in /dev/a /dev/b /dev/fuse; do [ -c $d ] && (: <>$d) 2>&- && echo $d; done)`

func requesting(resource string) workload.Pod {
	return workload.Pod{Requests: map[string]int64{resource: 1}, Limits: map[string]int64{resource: 1}}
}

func (m *machine) awaitAmount(resource string, want int64) {
	m.Helper()
	m.await(fmt.Sprint(want, " of ", resource), func() bool {
		node, err := m.Nodes.Get(m.ctx(), "n1")
		return err == nil && node.Value.Status.Resources[resource] == want
	})
}

func TestPodGetsItsDeviceAndNoOther(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.offerFuse()
		m.start()
		m.awaitAmount(fuseResource, 2)

		m.put("first", showDevices+idle, requesting(fuseResource))
		m.awaitLog("first", "a /dev/a\n")
		m.equal("what is not enforced", len(m.awaitPod("first", isReady).Unenforced), 0)
		m.equal("a command's devices", strings.TrimSpace(m.exec("first", showDevices)), "a /dev/a")

		// The init container has the same device as the main one, and the sidecar has none.
		several := requesting(fuseResource)
		shared := []workload.Mount{{Volume: "shared", Path: "/shared"}}
		several.Init = []workload.Container{
			{Name: "init", Image: busybox, Command: shell(showDevices + " >/shared/init"), Mounts: shared, Requests: several.Requests},
			{Name: "side", Image: busybox, Command: shell(showDevices + " >/shared/side; touch /shared/up" + idle), Mounts: shared, Sidecar: true},
		}
		m.run("several", "await up; cat /shared/init /shared/side; "+showDevices, several, "b /dev/b\n\nb /dev/b\n")

		// That pod has finished, so its device is free.
		m.run("next", showDevices, requesting(fuseResource), "b /dev/b\n")

		if !userns.Current().Nested { // there, the user's own rights decide
			m.run("without", "[ -c /dev/fuse ] && echo seen; "+showDevices, workload.Pod{
				Volumes: []workload.Volume{{Name: "fuse", HostPath: "/dev/fuse"}},
				Mounts:  []workload.Mount{{Volume: "fuse", Path: "/dev/fuse"}},
			}, "seen\n\n")
		}
	})
}

func TestDevicesOfAWorker(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.offerFuse()
	m.Runtime.Devices = new(device.Inventory)
	offer := must(m.Runtime.Devices.Add(device.Resource{Name: fuseResource}))
	rt := must(container.Open(m.Runtime))
	defer func() { check(rt.Close()) }()

	c := must(cluster.Local(m.ctx(), cluster.LocalConfig{
		Nodes: 1, Workers: 1, Dir: m.Dir, Node: cluster.Config{Token: cluster.NewCluster, Failover: time.Minute},
		Configure: func(c *cluster.Config) {
			if c.Name == "w1" {
				c.Addons = []cluster.Addon{rt.Addon()}
			}
		},
	}))
	defer func() { m.Client = nil; check(c.Close()) }()
	m.Client = &remote.Client{Tables: c.Node("n1").Tables}

	m.put("pod", showDevices+" >/shared/devices", requesting(fuseResource))
	m.Devices.Fuse[0].Unhealthy = true
	check(offer.Update(m.Devices.Fuse))

	m.equal("the node", m.awaitPod("pod", hasSucceeded).Node, "w1")
	m.equal("the devices", string(must(os.ReadFile(m.shared("devices")))), "b /dev/b\n")
	status := must(m.Nodes.Get(m.ctx(), "w1")).Value.Status
	m.equal("the amounts", fmt.Sprint(status.Resources[fuseResource], status.Withheld[fuseResource]), "1 1")
	m.deleteAll()
}

func TestDeviceInAUserNamespace(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.offerFuse()
		m.useUserNamespaces(1)
		m.start()

		pod := requesting(fuseResource)
		pod.Security = ownUsers
		m.run("pod", showDevices, pod, "a /dev/a\n")
	})
}

func TestDevicesAreKeptAcrossRestarts(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.offerFuse()
		m.start()
		m.put("first", showDevices+idle, requesting(fuseResource))
		m.awaitLog("first", "a /dev/a\n")

		second := requesting(fuseResource)
		second.Restart = workload.Always
		m.put("second", showDevices+" >>/shared/runs; await end; rm /shared/end", second)
		m.awaitPod("second", isReady)
		m.remove("first")

		// The node comes back before its devices, as it does before a plugin.
		m.stop(unix.SIGKILL)
		all := m.Devices.Fuse
		m.Devices.Fuse = nil
		m.start()
		m.touch("end")
		m.awaitPod("second", says("waiting for example.com/fuse: the node has no such devices now"))

		m.stop(unix.SIGTERM)
		m.Devices.Fuse = all
		m.start()
		m.await("the same device again", func() bool {
			return string(must(os.ReadFile(m.shared("runs")))) == "b /dev/b\nb /dev/b\n"
		})
	})
}

func TestDeviceFromACDIFile(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.offerFuse()
		m.start()
		m.put("pod", showDevices+"; cat /driver/name /shared/hook; touch /driver/name 2>&- || echo read-only",
			requesting(cdiResource))

		check(os.Mkdir(m.Devices.CDIDir, 0o755))
		check(os.WriteFile(m.Devices.CDIDir+"/name", []byte("driver\n"), 0o644))
		check(os.WriteFile(m.Devices.CDIDir+"/card.yaml", fmt.Appendf(nil, `{cdiVersion: 0.5.0, kind: %s,
			devices: [{name: "0", containerEdits: {env: [DEVICE=card], deviceNodes: [{path: /dev/fuse}]}}],
			containerEdits: {
				mounts: [{hostPath: %s/name, containerPath: /driver/name, options: [ro, bind]}],
				hooks: [{hookName: createRuntime, path: /bin/sh, args: [sh, -c, "echo hook >%s"]}]}}`,
			cdiResource, m.Devices.CDIDir, m.shared("hook")), 0o644))
		m.awaitLog("pod", "card /dev/fuse\ndriver\nhook\nread-only\n")

		check(os.Remove(m.Devices.CDIDir + "/card.yaml"))
		m.awaitAmount(cdiResource, 0)
	})
}
