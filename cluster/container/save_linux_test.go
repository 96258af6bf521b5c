package container_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/scale"
)

// As for snapshots, the kernel is the oracle.
func TestRepeatedSavesKeepTheTreeInOneLayer(t *testing.T) {
	scale.Gate(t)

	const base, sleep = "test.invalid/tree:1", "sleep 4100"
	m, random := newMachine(t, "crun"), rand.New(rand.NewPCG(1, 0))
	m.load(archiveOf(base, "", tarOf(map[string][]byte{"t/a/a/a": {1}, "t/a/b": {2}, "t/b/c/a": {3}, "t/c/c": {4}})))
	m.WithRegistry = true
	m.start()

	security := workload.Security{UserNamespace: userns.Probe(m.Dir, testFirstID) == nil && ownsNamespaces()}
	m.put("a", sleep+" & wait", workload.Pod{Image: base, Security: security, KeepFiles: true, Grace: time.Millisecond})
	m.awaitPod("a", isReady)

	var layers []int
	for i := range 6 {
		tree := openTree(m.awaitProcess(sleep))
		m.exec("a", randomChanges(random))
		tree.changeAttributes(random)
		want := tree.describe()

		m.ok(nil, m.Pods.Save(m.ctx(), "default/a"))
		m.ok(m.Pods.Restart(m.ctx(), "default/a", time.Time{}))
		m.awaitPod("a", isReady)

		pid := m.awaitProcess(sleep)
		if got := openTree(pid).describe(); !slices.Equal(got, want) {
			m.Fatalf("after save %d the pod has\n%s\nwant\n%s", i, strings.Join(got, "\n"), strings.Join(want, "\n"))
		}

		mounts := must(os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", pid)))
		root, _, _ := strings.Cut(string(mounts), "upperdir=")
		layers = append(layers, strings.Count(root, ":")+strings.Count(root, "lowerdir+"))
	}

	m.equal("that the layers do not grow", slices.Max(layers), layers[0])
}

func TestSaveKeepsHoles(t *testing.T) {
	scale.Gate(t)

	m := newMachine(t, "crun")
	m.WithRegistry = true
	m.start()

	p := limitedTo("ephemeral-storage", 4<<20)
	p.Idle, p.KeepFiles = true, true
	m.put("a", "", p)
	m.awaitPod("a", isReady)

	const describe = "md5sum /f; stat -c %y /f"
	want := m.exec("a", "echo a >/f; echo b | dd of=/f bs=1000000 seek=9 2>/dev/null; "+describe)
	for range 2 {
		m.ok(nil, m.Pods.Save(m.ctx(), "default/a"))
		m.ok(m.Pods.Restart(m.ctx(), "default/a", time.Time{}))
		m.awaitPod("a", isReady)
	}

	m.equal("the file", m.exec("a", describe), want)
	m.equal("its blocks", m.exec("a", "echo c >>/f; [ $(stat -c %b /f) -lt 6000 ] && echo few || du /f"), "few\n")
}
