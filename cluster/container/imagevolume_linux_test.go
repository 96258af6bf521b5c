package container_test

import (
	"archive/tar"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"golang.org/x/sys/unix"
)

func mounting(v workload.Volume, mounts ...workload.Mount) workload.Pod {
	v.Name = "v"
	for i := range mounts {
		mounts[i].Volume = "v"
	}
	return workload.Pod{Volumes: []workload.Volume{v}, Mounts: mounts}
}

func TestImageVolumeHasTheImagesFiles(t *testing.T) {
	scale.Gate(t)

	onEachRuntime(t, func(m *machine) {
		m.load(archiveOf("model:1", "",
			tarOf(map[string][]byte{"data/weights": []byte("heavy\n"), "data/old": nil}),
			tarOf(map[string][]byte{"data/.wh.old": nil},
				tar.Header{Name: "out", Typeflag: tar.TypeSymlink, Linkname: "../.."})))
		m.start()

		model := workload.Volume{Image: "model:1"}
		m.run("a", "cat /all/data/weights /file; ls /dir; touch /all/new /dir/new 2>&1 | grep -c Read-only",
			mounting(model,
				workload.Mount{Path: "/all"},
				workload.Mount{Path: "/dir", SubPath: "data"},
				workload.Mount{Path: "/file", SubPath: "data/weights"}),
			"heavy\nheavy\nweights\n2\n")

		m.run("one-layer", "/v/bin/busybox echo runs",
			mounting(workload.Volume{Image: busybox}, workload.Mount{Path: "/v"}), "runs\n")

		m.put("missing", "true", mounting(model, workload.Mount{Path: "/v", SubPath: "none"}))
		m.awaitPod("missing", says(`subPath "none"`))
		m.put("leaves", "true", mounting(model, workload.Mount{Path: "/v", SubPath: "out"}))
		m.awaitPod("leaves", says("leads out of the volume"))

		absent := workload.Volume{Image: "absent:1", PullPolicy: workload.PullNever}
		m.put("never", "true", mounting(absent, workload.Mount{Path: "/v"}))
		m.equal("the reason", m.awaitPod("never", says("volume v: ")).Reason, "ErrImageNeverPull")
	})
}

func TestImageVolumeIsPrivateAndStaysWhileItsPodDoes(t *testing.T) {
	scale.Gate(t)

	m, o := newMachine(t, "crun"), newOrigin(t)
	close(o.open)
	m.start()

	always := workload.Volume{Image: o.host + "/app:1", PullPolicy: workload.PullAlways}
	p := mounting(always, workload.Mount{Path: "/v"})
	p.PullSecrets, p.Restart = m.logIn(o), workload.OnFailure
	m.put("a", "ls /v/bin/busybox; [ -e /shared/again ] && exit; await again; exit 1", p)
	m.awaitLog("a", "/v/bin/busybox\n")

	stranger := mounting(workload.Volume{Image: o.host + "/app:1"}, workload.Mount{Path: "/v"})
	m.put("stranger", "true", stranger)
	m.awaitPod("stranger", says(image.ErrDenied.Error()))
	m.remove("stranger")

	// The next run needs neither the image's name nor its registry.
	m.stop(unix.SIGTERM)
	store := must(image.Open(image.Config{Dir: m.Runtime.Dir + "/images"}))
	check(store.Remove(m.ctx(), o.host+"/app:1"))
	check(store.Close())

	before := o.manifests.Load()
	m.start()
	m.touch("again")
	m.equal("the restarts", m.awaitPod("a", hasSucceeded).Restarts, 1)
	m.equal("the requests for manifests", o.manifests.Load(), before)
	if log := m.log("a"); strings.Contains(log, "No such file") {
		m.Errorf("the log has %q", log)
	}
}

func TestReplicasOnANodeMakeOnePull(t *testing.T) {
	scale.Gate(t)

	m, o := newMachine(t, "crun"), newOrigin(t)
	m.start()
	p := workload.Pod{Image: o.host + "/app:1", PullSecrets: m.logIn(o)}
	for i := range 4 {
		m.put(fmt.Sprint("p", i), "", p)
	}
	for i := range 4 {
		m.awaitPod(fmt.Sprint("p", i), says("downloaded"))
	}

	close(o.open)
	for i := range 4 {
		m.awaitPod(fmt.Sprint("p", i), hasSucceeded)
	}
	m.equal("the requests for manifests", o.manifests.Load(), int32(1))

	// A pod that is refused keeps the registry's answer in its status.
	p.PullSecrets = nil
	m.put("stranger", "", p)
	s := m.awaitPod("stranger", func(s workload.PodStatus) bool { return s.Reason == "ImagePullBackOff" })
	if !strings.Contains(s.Message, "wants credentials") {
		m.Errorf("its message is %q", s.Message)
	}
}

func TestImageVolumeBelongsToTheRootOfAUserNamespace(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.useUserNamespaces(1)
	m.load(archiveOf("model:1", "", tarOf(map[string][]byte{"weights": nil})))
	m.start()

	p := mounting(workload.Volume{Image: "model:1"}, workload.Mount{Path: "/v"})
	p.Security = ownUsers
	m.run("a", "stat -c %u /v/weights /v/bin/busybox", p, "0\n0\n")
}
