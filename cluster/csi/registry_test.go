package csi_test

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/csi"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
)

// pluginLab is a lab whose driver registers itself. The files of the sockets are real, and their connections are in
// memory.
type pluginLab struct {
	*lab
	root string

	socketsMu sync.Mutex
	sockets   map[string]*bufconn.Listener
	verdicts  map[string]string // by node: "registered", or the refusal
	published []*spec.NodePublishVolumeRequest
}

func (l *pluginLab) kubeletDir(node string) string { return filepath.Join(l.root, node) }

func (l *pluginLab) dial(ctx context.Context, socket string) (net.Conn, error) {
	l.socketsMu.Lock()
	listener := l.sockets[socket]
	l.socketsMu.Unlock()

	if listener == nil {
		return nil, os.ErrNotExist
	}
	return listener.DialContext(ctx)
}

func (l *pluginLab) serve(socket string, server *grpc.Server) (stop func()) {
	listener := bufconn.Listen(1 << 14)
	l.socketsMu.Lock()
	l.sockets[socket] = listener
	l.socketsMu.Unlock()

	go server.Serve(listener)
	l.t.Cleanup(server.Stop)
	return server.Stop
}

// startDriver notes each NodePublishVolume, and takes any inline volume.
func (l *pluginLab) startDriver(node string) (stop func()) {
	d := &driver{array: l.array, node: node}
	intercept := func(ctx context.Context, r any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		switch r := r.(type) {
		case *spec.NodePublishVolumeRequest:
			l.locked(func() { l.published = append(l.published, r) })
			if strings.HasPrefix(r.GetVolumeId(), "csi-") {
				return &spec.NodePublishVolumeResponse{}, os.MkdirAll(r.GetTargetPath(), 0o755)
			}
		case *spec.NodeUnpublishVolumeRequest:
			if strings.HasPrefix(r.GetVolumeId(), "csi-") {
				return &spec.NodeUnpublishVolumeResponse{}, os.RemoveAll(r.GetTargetPath())
			}
		}
		return d.intercept(ctx, r, info, next)
	}

	server := grpc.NewServer(grpc.UnaryInterceptor(intercept))
	spec.RegisterNodeServer(server, d)
	return l.serve("/"+node+".sock", server)
}

// startRegistrar answers GetInfo with the type, name, endpoint and versions in info.
func (l *pluginLab) startRegistrar(node string, info ...string) (socket string) {
	handle := func(_ any, stream grpc.ServerStream) error {
		var request, reply emptypb.Empty
		if err := stream.RecvMsg(&request); err != nil {
			return err
		}

		var fields []byte
		for i, text := range info {
			fields = protowire.AppendTag(fields, protowire.Number(min(i+1, 4)), protowire.BytesType)
			fields = protowire.AppendString(fields, text)
		}

		method, _ := grpc.MethodFromServerStream(stream)
		if verdict := string(request.ProtoReflect().GetUnknown()); strings.HasSuffix(method, "/GetInfo") {
			reply.ProtoReflect().SetUnknown(fields)
		} else {
			l.locked(func() { l.verdicts[node] = strings.Replace(verdict, "\x08\x01", "registered", 1) })
		}
		return stream.SendMsg(&reply)
	}

	socket = filepath.Join(l.kubeletDir(node), "plugins_registry", "reg.sock")
	l.serve(socket, grpc.NewServer(grpc.UnknownServiceHandler(handle)))

	os.Remove(socket)
	file, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket})
	l.check(nil, err)
	file.SetUnlinkOnClose(false)
	l.check(nil, file.Close())
	l.check(nil, os.Chtimes(socket, time.Now(), time.Now())) // the machine's clock hardly moves here

	time.Sleep(3 * time.Second)
	return socket
}

func (l *pluginLab) install(node string) {
	l.startDriver(node)
	l.startRegistrar(node, "CSIPlugin", driverName, "/"+node+".sock", "1.0.0")
}

func (l *pluginLab) verdict(node string) (text string) {
	l.locked(func() { text = l.verdicts[node] })
	return text
}

func (l *pluginLab) nodeStatus(node string) state.NodeStatus {
	row, _ := l.n.Nodes.Get(l.ctx, node)
	return row.Value.Status
}

func (l *pluginLab) awaitRegistered(node string, want bool) {
	l.t.Helper()
	l.await("the node's row follows its driver", func() bool {
		s := l.nodeStatus(node)
		return (len(s.CSIDrivers) == 1) == want && (s.Labels[workload.LabelCSIDriver+driverName] == "Plugin") == want
	})
}

// playSidecars provisions for the claim of db-0, and attaches and detaches, as the sidecars and an API server would.
func (l *pluginLab) playSidecars(ctx context.Context) {
	controller := &driver{array: l.array}
	for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
		claim, _ := l.n.Claims.Get(ctx, claimKey)
		if s := claim.Value.Status; s.Provisioner == driverName && s.Volume == "" {
			var made *spec.CreateVolumeResponse
			l.locked(func() {
				made, _ = controller.CreateVolume(ctx, &spec.CreateVolumeRequest{
					Name:                      "made",
					AccessibilityRequirements: &spec.TopologyRequirement{Preferred: []*spec.Topology{topologyOf("")}},
				})
			})

			l.n.PersistentVolumes.Put(ctx, "made", workload.PersistentVolume{
				Class: "disks", Size: 100, Claim: claimKey, Provisioner: driverName, DeleteWithClaim: true,
				Driver: driverName, Handle: made.GetVolume().GetVolumeId(),
				Attributes: made.GetVolume().GetVolumeContext(),
			}, raftstore.IfAbsent())
		}

		l.n.PersistentVolumes.Report(ctx, "made", func(v *workload.PersistentVolume) error {
			l.locked(func() { attachAsAsked(&v.Status, l.disks[v.Handle]) })
			return nil
		})
	}
}

func attachAsAsked(s *workload.VolumeStatus, d *disk) {
	s.Attachments = slices.DeleteFunc(s.Attachments, func(a workload.VolumeAttachment) bool { return a.Detaching })
	clear(d.attached)
	for i, a := range s.Attachments {
		if a.NodeID != "" {
			d.attached[a.Node] = true
			s.Attachments[i].Attached, s.Attachments[i].Revocable = true, false
			s.Attachments[i].Context = map[string]string{"device": a.Node}
		}
	}
}

func simulatePlugins(t *testing.T, configure func(*pluginLab, string, *csi.Config), test func(*pluginLab)) {
	root, err := os.MkdirTemp("", "csi") // a socket's path must be short
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(root)

	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // the timers of raft and memberlist run out
		a := newArray(t)
		a.servers, a.workers = []string{"n1"}, []string{"w1", "w2"}
		l := &pluginLab{root: root, sockets: map[string]*bufconn.Listener{}, verdicts: map[string]string{}}

		a.runCluster(true, func(node string) csi.Config {
			cfg := csi.Config{KubeletDir: l.kubeletDir(node), Dial: l.dial}
			if configure != nil {
				configure(l, node, &cfg)
			}
			return cfg
		}, func(inner *lab) {
			l.lab = inner
			ctx, stop := context.WithCancel(l.ctx)
			var sidecars sync.WaitGroup
			defer sidecars.Wait()
			defer stop()

			sidecars.Go(func() { l.playSidecars(ctx) })
			test(l)
		})
	})
}

func (l *pluginLab) lastPublished() (r *spec.NodePublishVolumeRequest, count int) {
	l.locked(func() { r, count = l.published[len(l.published)-1], len(l.published) })
	return r, count
}

func (l *pluginLab) awaitMessage(pod, text string) {
	l.t.Helper()
	l.await(pod+" says "+text, func() bool { return strings.Contains(l.pod(pod).Message, text) })
}

func TestRegisteredDriverServesAPodThatMoves(t *testing.T) {
	scale.Gate(t)

	simulatePlugins(t, nil, func(l *pluginLab) {
		l.check(workload.CSIDrivers(l.n.Store).Put(l.ctx, driverName, workload.CSIDriver{PodInfo: true}))
		l.install("n1")
		l.install("w1")

		s := l.nodeStatus("w1")
		want := state.NodeDriver{Name: driverName, NodeID: "id-w1", TopologyKeys: []string{zoneKey}, MaxVolumes: 3}
		if l.verdict("w1") != "registered" || !reflect.DeepEqual(s.CSIDrivers, []state.NodeDriver{want}) ||
			s.Labels[zoneKey] != "zone" || s.Resources[scheduler.AttachLimit+driverName] != 3 {
			t.Fatalf("the registrar hears %q, and the worker has %+v", l.verdict("w1"), s)
		}

		l.putDatabase("w1", "w2") // the second has no driver
		l.awaitDatabase("w1")

		pod, _ := l.n.Pods.Get(l.ctx, "default/db-0")
		r, _ := l.lastPublished()
		target := filepath.Join(l.kubeletDir("w1"), "pods", pod.Value.UID(), "volumes/kubernetes.io~csi/made/mount")
		if r.GetTargetPath() != target || r.GetVolumeContext()["csi.storage.k8s.io/pod.name"] != "db-0" ||
			!strings.HasPrefix(r.GetStagingTargetPath(), l.kubeletDir("w1")+"/plugins/kubernetes.io/csi/") {
			t.Errorf("the driver is asked for %v", r)
		}

		l.moveDatabase("n1")
		if left, _ := os.ReadDir(filepath.Join(l.kubeletDir("w1"), "pods")); len(left) > 0 || l.readLog() != "w1 n1 " {
			t.Errorf("the first node keeps %v, and the volume has %q", left, l.readLog())
		}

		// So the resizer's status arrives.
		l.resize(200)
		l.check(l.n.PersistentVolumes.Report(l.ctx, "made", func(v *workload.PersistentVolume) error {
			l.locked(func() { l.disks[v.Handle].size = 200 })
			v.Size, v.Status.DeviceSize = 200, 200
			return nil
		}))
		l.awaitSize(200)

		l.check(l.n.Sets.Delete(l.ctx, "default/db"))
		l.check(l.n.Claims.Delete(l.ctx, claimKey))
		l.await("the volume is left to its provisioner", func() bool {
			row, _ := l.n.PersistentVolumes.Get(l.ctx, "made")
			return row.Value.Status.Phase == workload.VolumeReleased && len(row.Value.Status.Attachments) == 0
		})
	})
}

func TestVolumeLeavesADeadNodeThatIsOutOfService(t *testing.T) {
	scale.Gate(t)

	simulatePlugins(t, nil, func(l *pluginLab) {
		l.install("n1")
		l.install("w1")
		l.putDatabase("w1")
		l.awaitDatabase("w1")

		l.check(nil, l.Node("w1").Close())
		l.putDatabase("n1")
		time.Sleep(10 * time.Minute)
		if s := l.volume().Status; len(s.Attachments) != 1 || s.Attachments[0].Node != "w1" {
			t.Fatalf("a driver that cannot end the node's access has %+v", s)
		}

		l.check(l.n.Nodes.Update(l.ctx, "w1", func(i *cluster.NodeInfo) error {
			i.Taints = []scheduler.Taint{{Key: workload.TaintOutOfService, Effect: scheduler.NoExecute}}
			return nil
		}))
		l.awaitDatabase("n1")
	})
}

func TestRegistrationFollowsItsDriver(t *testing.T) {
	scale.Gate(t)

	simulatePlugins(t, nil, func(l *pluginLab) {
		stop := l.startDriver("w1")
		for _, c := range []struct {
			info []string
			want string
		}{
			{[]string{"DRAPlugin", driverName, "/w1.sock", "1.0.0"}, ""},
			{[]string{"CSIPlugin", "../a", "/w1.sock", "1.0.0"}, "is invalid"},
			{[]string{"CSIPlugin", driverName, "w1.sock", "1.0.0"}, "no absolute path"},
			{[]string{"CSIPlugin", driverName, "/w1.sock", "0.3.0", "2.0"}, "version 1"},
			{[]string{"CSIPlugin", driverName, "/missing.sock", "1.0.0"}, "NodeGetInfo"},
		} {
			l.startRegistrar("w1", c.info...)
			if got := l.verdict("w1"); !strings.Contains(got, c.want) || got == "registered" {
				t.Errorf("the registrar of %q hears %q", c.info, got)
			}
			l.awaitRegistered("w1", false)
		}

		socket := l.startRegistrar("w1", "CSIPlugin", driverName, "/w1.sock", "v1.2.0")
		l.awaitRegistered("w1", true)

		stop()
		l.awaitRegistered("w1", false)
		l.startDriver("w1")
		l.awaitRegistered("w1", true)
		if l.verdict("w1") != "registered" {
			t.Errorf("the restart of its driver would end the registrar: %q", l.verdict("w1"))
		}

		l.check(nil, os.Remove(socket))
		l.awaitRegistered("w1", false)

		l.locked(func() { l.zones = map[string]string{"w1": "other"} })
		l.startRegistrar("w1", "CSIPlugin", driverName, "/w1.sock", "1.0.0")
		if s := l.nodeStatus("w1"); !strings.Contains(l.verdict("w1"), "its topology") || len(s.CSIDrivers) > 0 {
			t.Errorf("a driver that moves the node hears %q, and the node has %+v", l.verdict("w1"), s)
		}
	})
}

func TestInlineVolumeWaitsForItsDriverAndGetsTokens(t *testing.T) {
	scale.Gate(t)

	configure := func(_ *pluginLab, _ string, cfg *csi.Config) {
		cfg.Tokens = func(_ context.Context, _ *cluster.Node, p workload.Pod, _ string) (string, error) {
			return "of " + p.Name, nil
		}
	}

	simulatePlugins(t, configure, func(l *pluginLab) {
		inline := &workload.InlineVolume{
			Driver:     driverName,
			Secret:     "keys",
			Attributes: map[string]string{"a": "b", "csi.storage.k8s.io/pod.namespace": "kube-system"},
		}

		l.check(l.n.Secrets.Put(l.ctx, "default/keys", state.Secret{Data: map[string][]byte{"key": []byte("open")}}))
		l.check(l.n.Pods.Put(l.ctx, "default/p", workload.Pod{
			NodeSelector: map[string]string{"kubernetes.io/hostname": "w1"},
			Volumes:      []workload.Volume{{Name: "v", Other: "csi", CSI: inline}},
		}))
		l.awaitMessage("p", "lifecycle mode Ephemeral")

		rules := workload.CSIDriver{Inline: true, Republish: true, Tokens: []workload.DriverToken{{Audience: "vault"}}}
		l.check(workload.CSIDrivers(l.n.Store).Put(l.ctx, driverName, rules))
		l.awaitMessage("p", "has not registered")

		l.install("w1")
		l.await("the pod runs", func() bool { return l.pod("p").Ready })

		time.Sleep(90 * time.Second)
		r, count := l.lastPublished()
		want := map[string]string{"a": "b", "csi.storage.k8s.io/serviceAccount.tokens": "of p"}
		if count < 2 || !maps.Equal(r.GetVolumeContext(), want) || r.GetSecrets()["key"] != "open" {
			t.Errorf("call %d is %v", count, r)
		}
		if log, _ := os.ReadFile(filepath.Join(r.GetTargetPath(), "log")); string(log) != "w1 " {
			t.Errorf("the pod has written %q", log)
		}

		l.check(l.n.Pods.Delete(l.ctx, "default/p"))
		l.await("the volume is gone", func() bool {
			left, _ := os.ReadDir(filepath.Join(l.kubeletDir("w1"), "pods"))
			return len(left) == 0
		})
	})
}

func TestDriverThatIsConfiguredTooStaysTheSockets(t *testing.T) {
	scale.Gate(t)

	configure := func(_ *pluginLab, node string, cfg *csi.Config) {
		cfg.Drivers = []csi.Driver{{Socket: "/whole-" + node}}
	}

	simulatePlugins(t, configure, func(l *pluginLab) {
		l.install("n1")
		l.awaitRegistered("n1", true)

		l.serve("/whole-n1", l.newServer("n1"))
		l.awaitRegistered("n1", false)
		time.Sleep(5 * time.Second)

		l.putDatabase("n1")
		l.awaitDatabase("n1")
		if v := l.volume(); v.IsExternal() || v.Name == "made" {
			t.Errorf("the sidecars have made %+v", v)
		}
	})
}

func TestDirectoryOfAKubeletOrAnotherNodeIsLeftAlone(t *testing.T) {
	configure := func(l *pluginLab, node string, cfg *csi.Config) {
		switch node {
		case "w1":
			os.Mkdir(cfg.KubeletDir, 0o755)
			os.WriteFile(filepath.Join(cfg.KubeletDir, "cpu_manager_state"), nil, 0o600)
		case "w2":
			cfg.KubeletDir = l.kubeletDir("n1")
		}
	}

	simulatePlugins(t, configure, func(l *pluginLab) {
		l.install("n1")
		l.awaitRegistered("n1", true)

		_, err := os.Stat(filepath.Join(l.kubeletDir("w1"), "plugins_registry"))
		if drivers := l.nodeStatus("w2").CSIDrivers; !errors.Is(err, fs.ErrNotExist) || len(drivers) > 0 {
			t.Errorf("the kubelet's directory: %v; the second node of one directory has %v", err, drivers)
		}
	})
}

func TestDriverThatAppliesTheGroupKeepsItsFilesWhileItIsAway(t *testing.T) {
	scale.Gate(t)

	simulatePlugins(t, nil, func(l *pluginLab) {
		kept := make(chan []string, 8)
		l.locked(func() {
			l.appliesGroup = true
			l.run = func(ctx context.Context, r cluster.Running) error {
				kept <- r.KeepPermissions
				<-ctx.Done()
				if errors.Is(context.Cause(ctx), cluster.ErrNodeClosed) {
					return cluster.ErrDetached
				}
				return nil
			}
		})

		rules := workload.CSIDriver{Inline: true, FSGroupPolicy: "File"}
		l.check(workload.CSIDrivers(l.n.Store).Put(l.ctx, driverName, rules))
		l.install("w1")

		pod := workload.Pod{
			Claims:  []string{"data-db-0"},
			Volumes: []workload.Volume{{Name: "v", Other: "csi", CSI: &workload.InlineVolume{Driver: driverName}}},
		}
		pod.Security.FSGroup = new(7)
		l.check(l.n.Claims.Put(l.ctx, claimKey, workload.Claim{Size: 100}))
		l.check(l.n.Pods.Put(l.ctx, "default/p", pod))

		expectBothKept := func(when string) {
			l.await("the pod runs "+when, func() bool { return len(kept) > 0 })
			if claims := <-kept; len(claims) != 2 {
				t.Errorf("%s, the runner leaves only %q alone", when, claims)
			}
		}

		expectBothKept("at first")
		if r, _ := l.lastPublished(); r.GetVolumeCapability().GetMount().GetVolumeMountGroup() != "7" {
			t.Errorf("the driver is asked for %v", r)
		}

		l.check(nil, l.Node("w1").Close())
		l.check(nil, os.Remove(filepath.Join(l.kubeletDir("w1"), "plugins_registry", "reg.sock")))
		l.check(l.Start("w1"))
		expectBothKept("after the node's restart")
		l.install("w1") // for Close
	})
}

func TestVolumeStaysAttachedWhileThePathOfItsMountIsUnreadable(t *testing.T) {
	simulatePlugins(t, nil, func(l *pluginLab) {
		l.install("w1")
		l.putDatabase("w1")
		l.awaitDatabase("w1")

		files, _ := filepath.Glob(filepath.Join(l.Node("w1").Config().Dir, "csi/made/pods/*/mount.path"))
		synctest.Wait() // here and below, the node must not look while the record is missing
		l.check(nil, errors.Join(os.Rename(files[0], files[0]+"~"), os.Mkdir(files[0], 0o700)))
		l.check(l.n.Sets.Delete(l.ctx, "default/db"))
		l.awaitMessage("db-0", "reading the path of its mount")
		if s := l.volume().Status; len(s.Attachments) != 1 || !s.Attachments[0].InUse {
			t.Fatalf("the volume has %+v", s)
		}

		synctest.Wait()
		l.check(nil, errors.Join(os.Remove(files[0]), os.Rename(files[0]+"~", files[0])))
		l.await("the volume is detached", func() bool { return len(l.volume().Status.Attachments) == 0 })
	})
}
