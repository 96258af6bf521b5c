package container_test

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/cluster/remote"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func (m *machine) snapshot(pod, name string) string {
	m.Helper()
	saved, err := m.Session("default/"+pod).Snapshot(m.ctx(), name, session.SnapshotOptions{})
	m.ok(nil, err)
	return saved
}

func (m *machine) wantNoSnapshot(pod, name string, opts session.SnapshotOptions, want error, text string) {
	m.Helper()
	_, err := m.Session("default/"+pod).Snapshot(m.ctx(), name, opts)
	if !errors.Is(err, want) || !strings.Contains(err.Error(), text) {
		m.Errorf("the snapshot has the error %v; want %v with %q", err, want, text)
	}
	m.wantNone("images/temp/*", "../registry/*/*")
}

// The base is imported on one worker only, and that worker is gone when the snapshot runs on another.
func TestSnapshotGoesOnElsewhere(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	const base = "test.invalid/base:1"
	m.load(archiveOf(base, `"WorkingDir":"/run","Volumes":{"/own":{}},`, tarOf(map[string][]byte{"run/old": nil},
		tar.Header{Name: "var/run", Typeflag: tar.TypeSymlink, Linkname: "/run"})))

	second := m.Runtime
	second.Dir += "2"
	workers := map[string]*container.Runtime{"w1": must(container.Open(m.Runtime)), "w2": must(container.Open(second))}
	defer func() { check(errors.Join(workers["w1"].Close(), workers["w2"].Close())) }()

	images := must(registry.Open(registry.Config{Dir: m.Dir + "/registry"}))
	c := must(cluster.Local(m.ctx(), cluster.LocalConfig{
		Nodes: 1, Workers: 2, Dir: m.Dir, Node: cluster.Config{Token: cluster.NewCluster, Failover: time.Minute},
		Configure: func(c *cluster.Config) {
			c.Addons = []cluster.Addon{images.Addon()}
			if rt := workers[c.Name]; rt != nil {
				pulls := must(registry.Open(registry.Config{Dir: m.Dir + "/unused-" + c.Name, Images: rt.Images()}))
				c.Addons = []cluster.Addon{rt.Addon(), pulls.Addon()}
			}
		},
	}))
	defer func() { m.Client = nil; check(c.Close()) }()

	n := c.Node("n1")
	m.Client = &remote.Client{Tables: n.Tables}
	m.ok(n.Secrets.Put(m.ctx(), "default/db", cluster.Secret{Data: map[string][]byte{"PW": []byte("hidden")}}))
	m.put("first", "echo kept >note; rm old; touch /own/f /data/v/f /dev/shm/f /shared/written"+idle, workload.Pod{
		Image:        base,
		NodeSelector: map[string]string{"kubernetes.io/hostname": "w1"},
		Volumes:      []workload.Volume{{Name: "v"}, {Name: "db", Files: []workload.FileSource{{Secret: "db"}}}},
		Mounts:       []workload.Mount{{Volume: "v", Path: "/data/v"}, {Volume: "db", Path: "/var/run/secrets/db"}},
		EnvFrom:      []workload.EnvSource{{Secret: "db"}},
	})
	m.awaitPod("first", isReady)
	m.awaitFile("written")
	check(workers["w1"].Images().Remove(m.ctx(), base))

	_, err := c.Node("w1").Session("default/first").Snapshot(m.ctx(), "unasked:1", session.SnapshotOptions{})
	m.equal("that a worker alone has no registry", errors.Is(err, errors.ErrUnsupported), true)

	beside := make(chan error)
	go func() {
		_, err := n.Session("default/first").Snapshot(m.ctx(), "beside:1", session.SnapshotOptions{MaxBytes: 1})
		beside <- err
	}()

	saved := must(n.Session("default/first").Snapshot(m.ctx(), "saved/alice:1", session.SnapshotOptions{}))
	m.equal("that a call at the same time has had its turn", errors.Is(<-beside, session.ErrLimit), true)
	m.remove("first")
	check(c.Node("w1").Leave(m.ctx()))

	m.put("second", idle, workload.Pod{Image: saved})
	m.awaitPod("second", isReady)
	var out bytes.Buffer
	look := shell("ls; cat note; echo :$PW")
	check(n.Exec(m.ctx(), "default/second", cluster.ExecOptions{Command: look, Stdout: &out}))
	m.equal("what the second pod has", out.String(), "note\nkept\n:\n")

	var names []string
	layers := must(workers["w2"].Images().Pull(m.ctx(), saved, image.PullOptions{})).Layers
	check(fs.WalkDir(os.DirFS(layers[2]), ".", func(name string, _ fs.DirEntry, err error) error {
		names = append(names, name)
		return err
	}))
	m.equal("the new layer", strings.Join(names, " "), ". etc own own/f run run/note run/old")

	m.deleteAll()
	m.equal("the listed name", must(images.List(m.ctx()))[0].Name, registry.Host+"/saved/alice:1")
	check(images.Remove(m.ctx(), saved, registry.RemoveOptions{}))
	m.wantNone("images/temp/*", "../registry/*/*")
}

func TestSnapshotRefusesWhatCannotBeSaved(t *testing.T) {
	scale.Gate(t)

	m, o := newMachine(t, "crun"), newOrigin(t)
	close(o.open)
	m.WithRegistry = true
	m.start()
	m.put("a", idle, workload.Pod{})
	m.put("private", idle, workload.Pod{Image: o.host + "/app:1", PullSecrets: m.logIn(o)})
	m.awaitPod("a", isReady)
	m.awaitPod("private", isReady)

	small := session.SnapshotOptions{MaxBytes: 200 << 10}
	for _, c := range []struct {
		script, text string
		want         error
	}{
		{"truncate -s 1000G sparse", "MaxBytes", session.ErrLimit},
		{"touch `seq 200`", "MaxBytes", session.ErrLimit},
		{"mkdir -p " + strings.Repeat(strings.Repeat("x", 250)+"/", 14), "the path has", session.ErrLimit},
		{"touch .wh.f .clusterparts.wh.21c661bc418c4812bb31b51ad2c52216", "/t/.wh.f", fs.ErrInvalid},
	} {
		m.exec("a", "rm -rf /t; mkdir /t; cd /t; "+c.script)
		m.wantNoSnapshot("a", "saved:1", small, c.want, c.text)
	}

	_, err := m.Session("default/a").Snapshot(m.ctx(), "Not A Name", small)
	m.equal("that the name is refused", errors.As(err, new(*clusterparts.FieldError)), true)
	m.wantNoSnapshot("private", "saved:1", small, fs.ErrPermission, "SharePrivateImage")

	saved, err := m.Session("default/private").Snapshot(m.ctx(), "b", session.SnapshotOptions{SharePrivateImage: true})
	m.ok(nil, err)
	m.run("shared", "", workload.Pod{Image: saved}, "from the image\n")
}

// No store must refuse a snapshot, for its number of layers or for what it unpacks to.
func TestSnapshotOf128LayersAndOfZerosRuns(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	var layers [][]byte
	for i := range 127 {
		layers = append(layers, tarOf(map[string][]byte{fmt.Sprint("t/", i): nil}))
	}

	m.load(archiveOf("test.invalid/tall:1", "", layers...))
	m.WithRegistry = true
	m.start()
	m.put("a", idle, workload.Pod{Image: "test.invalid/tall:1"})
	m.awaitPod("a", isReady)
	m.exec("a", "rm /t/0 /t/126; truncate -s 30M /zeros")

	saved := m.snapshot("a", "saved:1")
	m.run("b", "ls /t | wc -l; stat -c %s /zeros", workload.Pod{Image: saved}, "125\n31457280\n")

	var packed int64
	for _, blob := range m.glob("../registry/blobs/*") {
		packed += must(os.Stat(blob)).Size()
	}
	m.equal("that it is within MaxExpansion", packed-int64(len(busyboxLayer())) > 30<<20/50, true)
}

// counting is a script after which z is never ahead of a, unless the two are read at different times.
const counting = "head -c 4000000 /dev/urandom >/m; touch /shared/counting; while :; do echo >>/a; echo >>/z; done"

func TestSnapshotIsOfOneMoment(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		m.WithRegistry = true
		m.start()
		m.put("a", "touch /a /z; "+counting, workload.Pod{})
		m.awaitPod("a", isReady)
		m.awaitFile("counting")

		running := m.snapshot("a", "saved:1")
		m.ok(nil, m.Pods.Pause(m.ctx(), "default/a"))

		counter := m.glob("pods/*/*/upper/a")[0]
		atPause := must(os.Stat(counter)).Size()
		paused := m.snapshot("a", "saved:2")

		m.run("b", "[ `wc -c </a` -ge `wc -c </z` ]", workload.Pod{Image: running}, "")
		m.run("c", "wc -c </a", workload.Pod{Image: paused}, fmt.Sprintln(atPause))
		m.equal("the count of the paused pod", must(os.Stat(counter)).Size(), atPause)
	})
}

func TestNodeMakesAtMostFourSnapshotsAtATime(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.WithRegistry = true
	m.start()

	pods := []string{"a", "b", "c", "d", "e"}
	for _, pod := range pods {
		m.put(pod, idle, workload.Pod{})
		m.awaitPod(pod, isReady)
	}

	var held []func() error
	for _, pod := range pods[:4] {
		held = append(held, m.holdSnapshot(pod))
	}

	ctx, cancel := context.WithTimeout(m.ctx(), time.Second)
	defer cancel()

	_, err := m.Session("default/e").Snapshot(ctx, "saved:e", session.SnapshotOptions{})
	if !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the fifth snapshot has not waited: %v", err)
	}

	for _, finish := range held {
		m.ok(nil, finish())
		m.snapshot("e", "saved:e")
	}
}

// holdSnapshot begins a snapshot, which stays on the node's disk until finish is called.
func (m *machine) holdSnapshot(pod string) (finish func() error) {
	trap := filepath.Join(m.Dir, "traps", "node snapshot packed")
	check(syscall.Mkfifo(trap, 0o600)) // the node reads a trap to its end

	result := make(chan error, 1)
	go func() {
		_, err := m.Session("default/"+pod).Snapshot(m.ctx(), "saved:"+pod, session.SnapshotOptions{})
		result <- err
	}()

	var writer *os.File
	m.await("the snapshot of "+pod, func() bool {
		writer, _ = os.OpenFile(trap, os.O_WRONLY|syscall.O_NONBLOCK, 0) // it fails until the node reads
		return writer != nil
	})
	m.Cleanup(func() { writer.Close() })
	check(os.Remove(trap))

	return func() error {
		writer.Close()
		return <-result
	}
}

func TestSnapshotKilledAtEachStep(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.require(hasLimits(), "a cgroup")
		m.WithRegistry = true
		m.start()
		m.put("a", "echo kept >/note; while :; do touch /shared/alive; sleep 0.02; done", workload.Pod{})
		m.awaitPod("a", isReady)
		m.awaitFile("alive")

		steps := []string{"frozen", "offered", "read", "packed", "sent"}
		for _, step := range steps[:min(max(scale.N(len(steps)), 2), len(steps))] {
			for _, victim := range []string{"node", "keeper", "both"} {
				m.killDuringSnapshot(step, victim)
			}
		}

		m.put("b", "cat /note", workload.Pod{Image: m.snapshot("a", "saved:1")})
		m.place("b")
		m.awaitPod("b", hasSucceeded)
		m.awaitLog("b", "kept\n")
	})
}

func (m *machine) killDuringSnapshot(step, victim string) {
	victims := map[string]string{"node": fmt.Sprint(m.process.Process.Pid), "keeper": fmt.Sprint(m.keeper())}
	victims["both"] = victims["node"] + " " + victims["keeper"]
	file := filepath.Join(m.Dir, "traps", "node snapshot "+step)
	check(os.WriteFile(file, []byte(victims[victim]), 0o600))

	_, err := m.Session("default/a").Snapshot(m.ctx(), step+":"+victim, session.SnapshotOptions{})
	m.Logf("%s killed when %s: %v", victim, step, err)
	if _, err := os.Stat(file); err == nil {
		m.Fatal("the step was not reached")
	}

	wantThawed := func() {
		check(os.Remove(m.shared("alive")))
		m.awaitFile("alive")
	}
	if victim == "node" { // the keeper does not wait for the next program
		wantThawed()
	}
	if victim != "keeper" {
		m.await("the end of the node's program", m.hasEnded)
		m.start()
	}

	wantThawed()
	m.awaitExec("a")
	m.wantNone("images/temp/*", "../registry/uploads/*")

	_, missing := m.Store.Get(m.ctx(), "/registry.cluster.local/1/tags/"+step+"@/"+victim)
	m.equal("that the tag is set", missing == nil, err == nil)
}
