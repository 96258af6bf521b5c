package container_test

import (
	"archive/tar"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func (m *machine) saveAndRestart(name string) {
	m.Helper()
	m.ok(nil, m.Pods.Save(m.ctx(), "default/"+name))
	m.ok(m.Pods.Restart(m.ctx(), "default/"+name, time.Time{}))
	m.awaitPod(name, isReady)
}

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

		m.saveAndRestart("a")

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

// oddFiles is a script. An ordinary user's container lacks the large IDs.
const oddFiles = `set -e; cd /t; long=$(printf %0251d 0)
mkdir -p .wh.dir/.wh.dir; echo 1 >.wh.dir/.wh.dir/f; ln .wh.dir/.wh.dir/f linked; ln linked .wh.linked
touch .wh.stays stays/.wh..wh..opq .wh. .wh.. .wh... .wh..opq .wh.$long; ln -s stays .wh.link
touch name$long "$(printf '\377\n\\ =')" "$(printf '.wh.\377\n')" ./-; rm gone$long
mkdir -p $(for i in $(seq 12); do printf $long/; done) $(printf 'd/%.0s' $(seq 200))
mkfifo fifo; ln fifo fifo2
ln -s nowhere dangling; ln dangling dangling2; ln -s /etc absolute; ln -s ../../../.. up; ln -s loop loop
ln -s $(printf %04095d 0) far
mkdir closed shared; touch closed/f shared/f setuid; ln setuid setuid2
chmod 0 closed/f closed; chmod 3777 shared; chmod 6755 setuid
touch owned; chown 4294967294:2147483648 owned 2>&- || true
touch -d @0 epoch; touch -d @9000000000 late
echo a >sparse; echo b | dd of=sparse bs=1000000 seek=9 2>/dev/null; chmod 777 sparse
mv renamed moved; rm -r emptied tolink tofile link file/f socket/f
mkdir emptied link file/f; touch tofile link/own; ln -s stays tolink
`

func TestSaveKeepsOddFiles(t *testing.T) {
	scale.Gate(t)

	const base, sleep = "test.invalid/tree:1", "sleep 4101"
	files := map[string][]byte{"t/gone" + strings.Repeat("0", 251): nil}
	for _, dir := range []string{"stays", "renamed", "emptied", "tolink", "tofile", "file", "socket"} {
		files["t/"+dir+"/f"] = []byte(dir)
	}

	m := newMachine(t, "crun")
	m.load(archiveOf(base, "", tarOf(files, tar.Header{Typeflag: tar.TypeSymlink, Name: "t/link", Linkname: "stays"})))
	m.WithRegistry = true
	m.start()
	m.put("a", sleep+" & wait", workload.Pod{Image: base, Idle: true, KeepFiles: true})
	m.awaitPod("a", isReady)

	m.exec("a", oddFiles)
	tree := openTree(m.awaitProcess(sleep))
	check(unix.Mknod(tree.dir+"/socket/f", unix.S_IFSOCK, 0))
	check(unix.Setxattr(tree.dir+"/.wh.dir", "user.note", []byte("\x00\xff\n"), 0))
	m.exec("a", "touch -d @-1000 /early")

	// The second save reads most files from the first one's layer.
	for _, script := range []string{"true", "cd /t; rm .wh..opq tolink; mkdir tolink; touch .wh.dir/new"} {
		m.exec("a", script)
		want := tree.describe()
		m.saveAndRestart("a")

		tree = openTree(m.awaitProcess(sleep))
		m.equal("the tree", strings.Join(tree.describe(), "\n"), strings.Join(want, "\n"))
	}

	m.equal("a time before 1970", m.exec("a", "stat -c %Y /early"), "0\n")
	m.equal("another link after a write", m.exec("a", "echo 2 >>/t/.wh.linked; cat /t/linked"), "1\n2\n")
	m.exec("a", "echo c >>/t/sparse; du /t/sparse; [ $(stat -c %b /t/sparse) -lt 6000 ]")

	// A path beyond PATH_MAX fits no ordinary layer.
	m.exec("a", "mkdir /deep; for i in $(seq 20); do mkdir /up; mv /deep /up/$(printf %0250d 0); mv /up /deep; done")
	want := tree.describe()
	m.saveAndRestart("a")

	tree = openTree(m.awaitProcess(sleep))
	m.equal("the tree from a pack", strings.Join(tree.describe(), "\n"), strings.Join(want, "\n"))
}

func TestSavedPodStartsAfterDamageToItsFiles(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		const base = "test.invalid/named:1"
		accounts := tarOf(map[string][]byte{"etc/passwd": []byte("ann:x:0:0::/home/ann:/bin/sh\n")})
		m.load(archiveOf(base, `"User":"ann","WorkingDir":"/work",`, accounts))
		m.WithRegistry = true
		m.start()
		m.put("a", "", workload.Pod{Image: base, Idle: true, KeepFiles: true})
		m.awaitPod("a", isReady)

		m.exec("a", "sed -i s/ann/bob/g /etc/passwd; yes '#' | head -c 5000000 >/etc/group; rmdir /work")
		m.saveAndRestart("a")
		m.equal("its user", m.exec("a", "whoami; echo $HOME; pwd"), "bob\n/home/ann\n/work\n")

		// No container starts in a file, but a session can remove that.
		m.exec("a", "rmdir /work; touch /work")
		m.ok(nil, m.Pods.Save(m.ctx(), "default/a"))
		m.ok(m.Pods.Restart(m.ctx(), "default/a", time.Time{}))
		m.awaitPod("a", hasFailed)
		m.await("the removal", func() bool {
			return m.Session("default/a").RemoveAll(m.ctx(), "/work", session.FileOptions{}) == nil
		})

		m.ok(m.Pods.Restart(m.ctx(), "default/a", time.Time{}))
		m.awaitPod("a", isReady)
	})
}
