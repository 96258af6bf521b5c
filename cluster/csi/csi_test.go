package csi_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/csi"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/test/bufconn"
)

var nodeNames = []string{"n1", "n2", "n3", "n4"} // the first three vote

// lab is a cluster whose nodes have the driver of one array.
type lab struct {
	*cluster.LocalCluster
	*array
	ctx context.Context
	n   *cluster.Node // n1
}

func (l *lab) check(_ any, err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// logRun appends the node's name to the file "log" of each of the pod's volumes.
func logRun(ctx context.Context, r cluster.Running) error {
	for _, dir := range r.Volumes {
		if ctx.Err() == nil {
			before, _ := os.ReadFile(filepath.Join(dir, "log"))
			err := os.WriteFile(filepath.Join(dir, "log"), fmt.Append(before, r.Status.Node, " "), 0o600)
			if err != nil {
				return err
			}
		}
	}

	<-ctx.Done()
	return nil
}

func (a *array) runCluster(inMemory bool, configure func(node string) csi.Config, test func(*lab)) {
	cfg := cluster.LocalConfig{
		Nodes:    len(a.servers),
		Workers:  len(a.workers),
		InMemory: inMemory,
		Node:     cluster.Config{Run: func(ctx context.Context, r cluster.Running) error { return a.run(ctx, r) }},
		Configure: func(c *cluster.Config) {
			c.Addons = []cluster.Addon{csi.Addon(configure(c.Name))}
			if a.storesOnDisk && slices.Contains(a.servers, c.Name) {
				c.Tune = func(p *cluster.Parts) { p.Store.FS = nil }
			}
		},
	}

	if os.Getenv("CLUSTERPARTS_LOG") != "" {
		cfg.Node.Logger = slog.New(slog.NewTextHandler(a.t.Output(), nil))
	}

	c, err := cluster.Local(a.t.Context(), cfg)
	if err != nil {
		a.t.Fatal(err)
	}

	defer func() {
		if err := c.Close(); err != nil {
			a.t.Error(err)
		}
	}()

	l := &lab{c, a, a.t.Context(), c.Node("n1")}
	l.check(l.n.StorageClasses.Put(l.ctx, "disks", workload.StorageClass{
		Default:     true,
		Provisioner: driverName,
		Expandable:  true,
	}))

	test(l)
}

// simulate runs a test in virtual time.
func simulate(t *testing.T, tune func(*array), test func(*lab)) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // the timers of raft and memberlist run out
		a, sockets := newArray(t), map[string]*bufconn.Listener{}
		if tune != nil {
			tune(a)
		}

		for _, node := range slices.Concat(a.servers, a.workers) {
			sockets[node] = bufconn.Listen(1 << 14)
			server := a.newServer(node)
			go server.Serve(sockets[node])
			defer server.Stop()
		}

		dial := func(ctx context.Context, socket string) (net.Conn, error) {
			if sockets[socket] == nil {
				return nil, os.ErrNotExist
			}
			return sockets[socket].DialContext(ctx)
		}

		a.runCluster(true, func(node string) csi.Config {
			d := csi.Driver{Socket: node, PerNode: a.perNode}
			if a.controllers != nil && !slices.Contains(a.controllers, node) {
				d.ControllerSocket = "missing"
			}
			if a.onlyOnWorkers && slices.Contains(a.servers, node) {
				d.Socket, d.Name = "missing", driverName
			}
			return csi.Config{Drivers: []csi.Driver{d}, Dial: dial}
		}, test)
	})
}

func (l *lab) await(what string, holds func() bool) {
	l.t.Helper()
	for deadline := time.Now().Add(5 * time.Minute); !holds(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			l.t.Fatalf("not in time: %s\npod: %+v\nvolume: %+v", what, l.pod("db-0"), l.volume())
		}
	}
}

func (l *lab) pod(name string) workload.PodStatus {
	row, _ := l.n.Pods.Get(l.ctx, "default/"+name)
	return row.Value.Status
}

const claimKey = "default/data-db-0"

func (l *lab) volume() workload.PersistentVolume {
	claim, _ := l.n.Claims.Get(l.ctx, claimKey)
	row, _ := l.n.PersistentVolumes.Get(l.ctx, claim.Value.Status.Volume)
	return row.Value
}

// putDatabase asks for the pod db-0 on one of some nodes.
func (l *lab) putDatabase(nodes ...string) {
	l.t.Helper()
	for _, name := range slices.Concat(l.servers, l.workers) {
		l.check(l.n.Nodes.Update(l.ctx, name, func(i *cluster.NodeInfo) error {
			i.Cordoned = !slices.Contains(nodes, name)
			return nil
		}))
	}

	l.check(l.n.Sets.Put(l.ctx, "default/db", workload.Set{
		Kind:     workload.StatefulSet,
		Replicas: 1,
		Claims:   []workload.Claim{{Name: "data", Size: 100}},
	}))
}

func (l *lab) awaitDatabase(node string) {
	l.t.Helper()
	l.await("db-0 is ready on "+node, func() bool {
		p := l.pod("db-0")
		return p.Ready && p.Stop == "" && p.Node == node && strings.HasSuffix(l.readLog(), node+" ")
	})
}

func (l *lab) moveDatabase(node string) {
	l.t.Helper()
	l.putDatabase(node)
	l.check(l.n.Pods.Delete(l.ctx, "default/db-0"))
	l.awaitDatabase(node)
}

func (l *lab) readLog() string {
	text, _ := os.ReadFile(filepath.Join(l.dir, l.volume().Handle, "log"))
	return string(text)
}

func (l *lab) resize(size int64) {
	l.t.Helper()
	l.check(l.n.Claims.Update(l.ctx, claimKey, func(c *workload.Claim) error { c.Size = size; return nil }))
}

func (l *lab) awaitSize(size int64) {
	l.t.Helper()
	l.await("the volume has grown", func() bool { s := l.volume().Status; return s.Size == size && s.Message == "" })
	handle := l.volume().Handle
	l.locked(func() { l.require(l.disks[handle].fsSize == size, "the file system has not grown") })
}

func (l *lab) deleteAll() {
	l.t.Helper()
	l.check(l.n.Sets.Delete(l.ctx, "default/db"))
	l.check(l.n.Claims.Delete(l.ctx, claimKey))

	l.await("all is gone", func() (gone bool) {
		for range l.n.PersistentVolumes.All(l.ctx) {
			return false
		}
		l.locked(func() { gone = len(l.disks) == 0 })
		for _, n := range l.Nodes() {
			left, _ := os.ReadDir(filepath.Join(n.Config().Dir, "csi"))
			gone = gone && len(left) == 0
		}
		return gone
	})

	for _, n := range l.Nodes() {
		if info, err := os.Stat(filepath.Join(n.Config().Dir, "csi")); err == nil && runtime.GOOS != "windows" {
			l.require(info.Mode().Perm() == 0o700, "other users can reach the mounts")
		}
	}
}

func (l *lab) countCalls(method string) (count int) {
	l.locked(func() { count = strings.Count(strings.Join(l.calls, " "), method) })
	return count
}

func (l *lab) liveAWholeLife() {
	l.t.Helper()
	l.putDatabase("n2")
	l.awaitDatabase("n2")
	l.resize(200)
	l.awaitSize(200)
	l.moveDatabase("n3")
	if log := l.readLog(); log != "n2 n3 " {
		l.t.Errorf("the volume has %q", log)
	}

	l.deleteAll()
	if l.countCalls("forced") > 0 {
		l.t.Error("the volume was detached while it was mounted")
	}
}

func TestPodMovesWithItsData(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) { a.secret = "open" }, func(l *lab) {
		parameters := map[string]string{"type": "fast", "csi.storage.k8s.io/fstype": "xfs"}
		for _, use := range []string{
			"provisioner", "controller-publish", "controller-expand", "node-stage", "node-publish", "node-expand",
		} {
			parameters["csi.storage.k8s.io/"+use+"-secret-name"] = "array"
			parameters["csi.storage.k8s.io/"+use+"-secret-namespace"] = "${pvc.namespace}"
		}

		l.check(l.n.StorageClasses.Update(l.ctx, "disks", func(c *workload.StorageClass) error {
			c.Parameters = parameters
			return nil
		}))

		l.putDatabase("n2")
		l.await("the pod names the Secret", func() bool {
			return strings.Contains(l.pod("db-0").Message, "Secret default/array")
		})

		l.check(l.n.Secrets.Put(l.ctx, "default/array", cluster.Secret{Data: map[string][]byte{"key": []byte("open")}}))
		l.liveAWholeLife()

		const use, leave = "ControllerPublishVolume NodeStageVolume NodePublishVolume ",
			"NodeUnpublishVolume NodeUnstageVolume ControllerUnpublishVolume "
		l.locked(func() {
			want := "CreateVolume " + use + "ControllerExpandVolume NodeExpandVolume " + leave + use + leave +
				"DeleteVolume"
			l.require(strings.Join(l.calls, " ") == want, "the calls are %v", l.calls)
		})
	})
}

func TestCallsThatFailOrSeemToAreRepeated(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, scale.ForRace(40, 10)) {
		random := rand.New(rand.NewPCG(seed, 0))
		failures := 0
		simulate(t, func(a *array) {
			a.fault = func(string) (codes.Code, bool) {
				failures++
				if failures%6 < 2 || random.IntN(3) == 0 { // a start needs two successes in a row
					return codes.OK, true
				}
				return codes.DeadlineExceeded, random.IntN(2) == 0
			}
		}, func(l *lab) {
			l.putDatabase("n2")
			l.awaitDatabase("n2")
			l.resize(200)
			l.awaitSize(200)
			l.moveDatabase("n3")
			l.deleteAll()
			if l.countCalls("forced") > 0 {
				t.Error("the volume was detached while it was mounted")
			}
		})
	}
}

func TestVolumeWhoseCreationSeemedToFailIsDeleted(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) {
		a.fault = func(string) (codes.Code, bool) { return codes.Unavailable, true }
	}, func(l *lab) {
		l.putDatabase("n2")
		l.await("the pod has the driver's error", func() bool {
			return strings.Contains(l.pod("db-0").Message, "planted fault")
		})

		l.check(l.n.Sets.Delete(l.ctx, "default/db"))
		l.check(l.n.Claims.Delete(l.ctx, claimKey))
		time.Sleep(time.Minute)
		if l.countCalls("CreateVolume") > 60 {
			t.Errorf("the failing driver was called %d times in a minute", l.countCalls("CreateVolume"))
		}

		l.locked(func() { l.fault = nil })
		l.deleteAll()
	})
}

func TestVolumeIsTakenFromALostNode(t *testing.T) {
	scale.Gate(t)

	simulate(t, nil, func(l *lab) {
		l.putDatabase("n2")
		l.awaitDatabase("n2")
		l.putDatabase("n3")
		l.setForceDetach("Immediate")
		l.Partition("n2")
		l.awaitDatabase("n3")
		if log := l.readLog(); log != "n2 n3 " || l.countCalls("forced") != 1 {
			t.Errorf("the volume has %q", log)
		}

		l.Heal()
		l.moveDatabase("n2")
		l.deleteAll()
	})
}

func TestVolumeThatCannotBeTakenWaitsForItsNode(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) { a.cannotAttach = true }, func(l *lab) {
		l.putDatabase("n4")
		l.awaitDatabase("n4")
		l.putDatabase("n3")
		l.setForceDetach("Immediate")
		l.Partition("n4")
		time.Sleep(time.Minute)
		if l.pod("db-0").Node != "" {
			t.Errorf("the pod has %+v while its volume is mounted on n4", l.pod("db-0"))
		}

		l.Heal()
		l.awaitDatabase("n3")
	})
}

func TestPodsShareAVolumeOnlyAsItsModeAllows(t *testing.T) {
	scale.Gate(t)

	for _, mode := range []workload.AccessModes{workload.ReadWriteOnce, workload.ReadWriteMany} {
		simulate(t, nil, func(l *lab) {
			time.Sleep(time.Second) // all drivers have answered
			l.check(l.n.Claims.Put(l.ctx, claimKey, workload.Claim{Size: 1, Modes: mode}))

			// Until its first pod has had it made, it is not known where a volume can be reached.
			set := workload.Set{
				Kind:      workload.StatefulSet,
				Unordered: mode == workload.ReadWriteOnce,
				Replicas:  8,
				Pod:       workload.Pod{Claims: []string{"data-db-0"}},
			}

			l.check(l.n.Sets.Put(l.ctx, "default/db", set))
			nodes := map[string]bool{}
			for i := range 8 {
				l.await("all are ready", func() bool { return l.pod(fmt.Sprint("db-", i)).Ready })
				nodes[l.pod(fmt.Sprint("db-", i)).Node] = true
			}

			if (len(nodes) > 1) != (mode == workload.ReadWriteMany) {
				t.Errorf("with %v the pods are on %v", mode, nodes)
			}

			l.deleteAll()
		})
	}
}

func TestPodStaysInTheZoneOfItsVolume(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) {
		a.zones = map[string]string{"n1": "a", "n2": "a", "n3": "b", "n4": "b"}
	}, func(l *lab) {
		l.putDatabase("n3")
		l.awaitDatabase("n3")
		l.putDatabase("n1", "n2")
		l.check(l.n.Pods.Delete(l.ctx, "default/db-0"))
		time.Sleep(30 * time.Second)
		if l.pod("db-0").Node != "" {
			t.Errorf("the pod has %+v", l.pod("db-0"))
		}

		l.putDatabase("n1", "n2", "n4")
		l.awaitDatabase("n4")

		// The driver allows a node three volumes.
		l.putDatabase("n4")
		l.check(l.n.Sets.Put(l.ctx, "default/s", workload.Set{
			Kind:     workload.StatefulSet,
			Replicas: 3,
			Claims:   []workload.Claim{{Name: "d", Size: 1}},
		}))

		time.Sleep(30 * time.Second)
		if !l.pod("s-1").Ready || l.pod("s-2").Node != "" {
			t.Errorf("the third has %+v, and the fourth %+v", l.pod("s-1"), l.pod("s-2"))
		}
	})
}

func TestImmediateClassOfADriverPerNode(t *testing.T) {
	scale.Gate(t)

	simulate(t, func(a *array) {
		a.perNode, a.growsOffline, a.zones = true, true, map[string]string{"n1": "1", "n2": "2", "n3": "3", "n4": "4"}
	}, func(l *lab) {
		_, _, err := l.n.Apply(l.ctx, []byte(`{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: now}, provisioner: `+driverName+`,
			allowVolumeExpansion: true, allowedTopologies: [{matchLabelExpressions: [{key: `+zoneKey+`, values: [zone3]}]}]}`))
		l.check(0, err)
		l.check(l.n.Claims.Put(l.ctx, claimKey, workload.Claim{Class: "now", Size: 100}))
		l.await("the volume is made without a pod", func() bool { return l.volume().Handle != "" })
		l.putDatabase(nodeNames...)
		l.awaitDatabase("n3")
		l.resize(200)

		l.await("it waits to be detached", func() bool {
			return strings.Contains(l.volume().Status.Message, "no pod has it attached")
		})

		l.check(l.n.Sets.Delete(l.ctx, "default/db"))
		l.await("the device has grown", func() bool { return l.volume().Status.DeviceSize == 200 })
		l.putDatabase(nodeNames...)
		l.awaitSize(200)
		l.deleteAll()
	})
}

func TestRestartedNodeKeepsItsMountsAndClearsThem(t *testing.T) {
	scale.Gate(t)

	simulate(t, nil, func(l *lab) {
		l.putDatabase("n4")
		l.awaitDatabase("n4")
		l.check(0, l.Node("n4").Close())
		_, err := l.Start("n4")
		l.check(0, err)
		l.await("the pod runs again", func() bool { return l.readLog() == "n4 n4 " })
		l.deleteAll()
	})
}

func TestInvalidConfig(t *testing.T) {
	if (csi.Config{KubeletDir: "/var/.."}).Validate() == nil {
		t.Error("the root may be the kubelet's directory")
	}

	for path, cfg := range map[string]csi.Config{
		"Drivers":           {},
		"Drivers[0].Socket": {Drivers: []csi.Driver{{}}},
		"Drivers[1].Socket": {Drivers: []csi.Driver{{Socket: "a"}, {Socket: "a"}}},
		"Drivers[0].Name":   {Drivers: []csi.Driver{{Socket: "a", Name: "a/b"}}},
		"Timeout":           {Drivers: []csi.Driver{{Socket: "a"}}, Timeout: 30},
	} {
		_, err := cluster.Open(cluster.Config{Name: "a", Dir: t.TempDir(), Addons: []cluster.Addon{csi.Addon(cfg)}})
		if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != path {
			t.Errorf("%s: %v", path, err)
		}
	}
}
