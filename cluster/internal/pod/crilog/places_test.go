//go:build unix

package crilog

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/containerid"
)

var web = Container{Namespace: "shop", Pod: "web", UID: "0b0e6e5c-1111-2222-3333-444455556666", Name: "app"}

func newOwner(t *testing.T, node string) Owner {
	owner := Owner{Node: node, PodDir: filepath.Join(t.TempDir(), "shop_web")}
	check(t, os.Mkdir(owner.PodDir, 0o700))
	return owner
}

// publishRun does what the node and the keeper do for a run that says hello.
func publishRun(t *testing.T, root string, owner Owner, c Container) Target {
	t.Helper()
	dir, err := Publish(root, owner, c)
	check(t, err)

	target := Target{Dir: dir, Run: c.Restarts, FileSize: 1 << 20, Files: 2, Owner: owner}
	check(t, target.Link(c))

	w := NewWriter(target)
	w.Write(Stdout, []byte("hello\n"))
	w.Close()
	return target
}

func listTree(t *testing.T, root string) (paths []string) {
	check(t, filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		paths = append(paths, strings.TrimPrefix(path, root))
		return err
	}))
	return paths
}

func expectTree(t *testing.T, root string, want []string) {
	t.Helper()
	if got := listTree(t, root); !slices.Equal(got, want) {
		t.Errorf("the directory has %q; want %q", got, want)
	}
}

func TestLastTwoRunsHaveLinks(t *testing.T) {
	root, owner, c := t.TempDir(), newOwner(t, "n1"), web
	before := listTree(t, root)
	for _, restarts := range []int{0, 1, 2, 2} {
		c.Restarts = restarts
		publishRun(t, root, owner, c)
	}

	for restarts, want := range []string{"", "1.log", "2.log"} {
		if want != "" {
			want = root + "/pods/shop_web_" + c.UID + "/app/" + want
		}

		link := root + "/containers/web_shop_app-" + containerid.Of(c.UID, "app", restarts) + ".log"
		if got, _ := os.Readlink(link); got != want {
			t.Errorf("the link of run %d leads to %q; want %q", restarts, got, want)
		}
	}

	check(t, Unpublish(owner.PodDir))
	check(t, Unpublish(owner.PodDir))
	RemoveRootIfEmpty(root)
	expectTree(t, root, before)
}

// The count goes back if the node has died before it could report a restart.
func TestRunKeepsOneLinkWhenTheCountOfRestartsGoesBack(t *testing.T) {
	for _, isRemoved := range []bool{false, true} {
		root, owner, c := t.TempDir(), newOwner(t, "n1"), web
		publishRun(t, root, owner, c)
		c.Restarts = 1
		running := publishRun(t, root, owner, c)
		if isRemoved {
			check(t, os.Remove(filepath.Join(root, linksDir, c.linkName())))
		}

		check(t, running.Link(web))

		links, _ := filepath.Glob(root + "/containers/*")
		links = slices.DeleteFunc(links, func(link string) bool {
			target, _ := os.Readlink(link)
			return target != running.current()
		})
		if len(links) != 1 {
			t.Errorf("the running container has the links %q", links)
		}
	}
}

func TestLongestNamesKeepTheirIDs(t *testing.T) {
	root, c := t.TempDir(), web
	c.Namespace, c.Pod, c.Name = strings.Repeat("n", 63), strings.Repeat("p", 253), strings.Repeat("c", 63)
	publishRun(t, root, newOwner(t, "n1"), c)

	links, _ := filepath.Glob(root + "/containers/p*_n*_c*-" + containerid.Of(c.UID, c.Name, 0) + ".log")
	files, _ := filepath.Glob(root + "/pods/n*_p*_" + c.UID + "/c*/0.log")
	if len(links) != 1 || len(files) != 1 {
		t.Errorf("the directory has %q", listTree(t, root))
	}
}

func TestLogsOfOthersStay(t *testing.T) {
	root := t.TempDir()
	ofKubelet := root + "/pods/shop_web_1234/app"
	check(t, os.MkdirAll(ofKubelet, 0o755))
	check(t, os.Mkdir(root+"/containers", 0o755))
	check(t, os.WriteFile(ofKubelet+"/0.log", nil, 0o600))
	check(t, os.Symlink(ofKubelet+"/0.log", root+"/containers/web_shop_app-1234.log"))

	// The other node lives in a container, so its directory has the same path, and is not to be seen from here.
	own, other := newOwner(t, "n1"), web
	other.UID = "other"
	publishRun(t, root, Owner{"n2", own.PodDir}, other)
	check(t, os.Remove(filepath.Join(own.PodDir, publishedLink)))
	before := listTree(t, root)

	published := filepath.Dir(publishRun(t, root, own, web).Dir)
	withOwn := listTree(t, root)
	check(t, Sweep(root, "n1", filepath.Dir(own.PodDir)))

	clone := newOwner(t, "n1")
	check(t, os.Symlink(published, filepath.Join(clone.PodDir, publishedLink)))
	if _, err := Publish(root, clone, web); err == nil {
		t.Error("a copy of the node's directory takes the logs of its original")
	}
	check(t, Unpublish(clone.PodDir))

	misled := newOwner(t, "n1")
	check(t, os.Symlink(filepath.Dir(ofKubelet), filepath.Join(misled.PodDir, publishedLink)))
	Unpublish(misled.PodDir)
	expectTree(t, root, withOwn)

	// An earlier version removes only the node's directory of a pod.
	check(t, os.RemoveAll(own.PodDir))
	check(t, Sweep(root, "n1", filepath.Dir(own.PodDir)))
	RemoveRootIfEmpty(root)
	expectTree(t, root, before)
}

func TestInterruptedPublishingIsUndone(t *testing.T) {
	for steps := range 3 {
		root, owner := t.TempDir(), newOwner(t, "n1")
		check(t, PrepareRoot(root))
		before := listTree(t, root)

		published := filepath.Join(root, podsDir, web.podDirName())
		check(t, os.Symlink(published, filepath.Join(owner.PodDir, publishedLink)))
		if steps > 0 {
			check(t, os.Mkdir(published, 0o755))
		}
		if steps > 1 {
			check(t, os.WriteFile(filepath.Join(published, ownerFile), nil, 0o644))
		}

		check(t, Unpublish(owner.PodDir))
		expectTree(t, root, before)
	}
}

func TestWriterMakesItsPublishedDirectoryAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root, owner := t.TempDir(), newOwner(t, "n1")
		target := publishRun(t, root, owner, web)
		w := NewWriter(target)
		defer w.Close()

		check(t, os.RemoveAll(root+"/pods"))
		time.Sleep(checkInterval)
		w.Write(Stdout, []byte("again\n"))

		found, _ := readOwner(filepath.Dir(target.Dir))
		if got := readAll(t, target.Dir); got != "again\n" || found != owner {
			t.Errorf("the log has %q, and the owner %v", got, found)
		}
	})
}
