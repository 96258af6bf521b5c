package container_test

import (
	"encoding/binary"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// The kernel is the oracle: what overlayfs shows in a container, it must show in one that runs the snapshot. Each
// generation changes the last at random, and there are enough of them for the layers to be merged.
func TestSnapshotHasTheContainersTree(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, 10) {
		onEachRuntime(t, func(m *machine) { m.compareGenerations(rand.New(rand.NewPCG(seed, 0)), 18) })
	}
}

func (m *machine) compareGenerations(random *rand.Rand, count int) {
	name := "test.invalid/tree:1"
	m.load(archiveOf(name, "", tarOf(map[string][]byte{"t/a/a/a": {1}, "t/a/b": {2}, "t/b/c/a": {3}, "t/c/c": {4}})))
	m.WithRegistry = true
	m.start()

	mapsUsers := userns.Probe(m.Dir, testFirstID) == nil && ownsNamespaces()
	var want []string
	for i := range count + 1 {
		pod, sleep := fmt.Sprint("g", i), fmt.Sprint("sleep ", 4000+i)
		security := workload.Security{UserNamespace: mapsUsers && random.IntN(2) == 0}
		keepsFiles := random.IntN(2) == 0 // which lets it rename the directories of the snapshots
		m.put(pod, sleep+" & wait", workload.Pod{Image: name, Security: security, KeepFiles: keepsFiles})
		m.awaitPod(pod, isReady)

		tree := openTree(m.awaitProcess(sleep))
		if got := tree.describe(); i > 0 && !slices.Equal(got, want) {
			m.Fatalf("generation %d has\n%s\nwant\n%s", i, strings.Join(got, "\n"), strings.Join(want, "\n"))
		}

		m.exec(pod, randomChanges(random))
		tree.changeAttributes(random)
		want = tree.describe()
		name = m.snapshot(pod, "saved/tree:1")
		m.ok(m.Pods.Delete(m.ctx(), "default/"+pod))
	}
}

// randomChanges returns a script whose commands may fail. It uses few names, so that they meet.
func randomChanges(random *rand.Rand) string {
	commands := []string{
		"mkdir -p $x", "mkdir -p $x/a $x/b", "echo $n >$x", "echo $n >>$x", "rm -rf $x", "rm -rf $x; mkdir $x",
		"rm -rf $x; echo $n >$x", "mv $x $y", "ln $x $y", "ln -s /t/$y $x", "ln -s /none/$n $x", "chmod 6751 $x",
		"chmod 1700 $x", "chown -h $n:7 $x", "truncate -s 70000 $x", "mkfifo $x.fifo", "touch -d @$n $x",
		"echo $n >$x/f; ln $x/f $y.link", "echo >$x/\"\xff \n" + strings.Repeat("é", 126) + `"`,
	}
	path := func() (name string) {
		for range []int{1, 2, 2, 2, 3, 3, 3}[random.IntN(7)] {
			name = filepath.Join(name, []string{"a", "b", ".wh.a"}[random.IntN(3)])
		}
		return name
	}

	script := "cd /t; "
	for range 25 {
		command := commands[random.IntN(len(commands))]
		script += fmt.Sprintf("x=%s y=%s n=%d; %s; ", path(), path(), random.IntN(2000), command)
	}

	return script + "true"
}

// containerTree is /t of a container, as the machine sees it.
type containerTree struct {
	dir     string
	upper   string // the same directory in the writable layer
	firstID uint32
}

func openTree(pid int) containerTree {
	root := fmt.Sprintf("/proc/%d/root/", pid)
	mounts := must(os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", pid)))
	upper := regexp.MustCompile(`upperdir=([^,]+)`).FindSubmatch(mounts)[1]

	return containerTree{root + "t", string(upper) + "/t", must(os.Stat(root)).Sys().(*syscall.Stat_t).Uid}
}

// inodeOf asks the writable layer first. An ordinary user's overlay may show two links of a file that it has copied up
// with different inodes.
func (c containerTree) inodeOf(name string) [2]uint64 {
	var stat unix.Stat_t
	if unix.Lstat(c.upper+name, &stat) != nil {
		check(unix.Lstat(c.dir+name, &stat))
	}
	return [2]uint64{uint64(stat.Dev), stat.Ino}
}

// changeAttributes does what busybox has no commands for. It follows no link.
func (c containerTree) changeAttributes(random *rand.Rand) {
	words := func(values ...uint32) []byte { return must(binary.Append(nil, binary.LittleEndian, values)) }
	const none, all = 1<<32 - 1, 7 << 16
	acl := words(2, 1|all, none, 2|all, c.firstID, 4, none, 0x10|all, none, 0x20, none)

	check(filepath.Walk(c.dir, func(path string, info fs.FileInfo, err error) error {
		switch choice := random.IntN(25); {
		case err != nil || !info.IsDir() && !info.Mode().IsRegular():
		case choice == 0:
			err = unix.Lsetxattr(path, "user.note", []byte("\x00\xff\n")[:random.IntN(4)], 0)
		case choice == 1:
			err = unix.Lsetxattr(path, "system.posix_acl_access", acl, 0)
		case choice == 2 && info.IsDir():
			err = unix.Lsetxattr(path, "system.posix_acl_default", acl, 0)
		case choice == 2:
			err = unix.Lsetxattr(path, "security.capability", words(3<<24, 1<<unix.CAP_NET_RAW, 0, 0, 0, c.firstID), 0)
		case choice == 3 && !info.IsDir():
			check(os.Remove(path))
			err = unix.Mknod(path, unix.S_IFSOCK, 0)
		}

		return err
	}))
}

// describe returns a line for each name but those of sockets.
func (c containerTree) describe() (lines []string) {
	firstNames := map[[2]uint64]string{}
	check(filepath.Walk(c.dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil || info.Mode().Type() == fs.ModeSocket {
			return err
		}

		name, stat := path[len(c.dir):], info.Sys().(*syscall.Stat_t)
		content, _ := os.Readlink(path)
		if key := c.inodeOf(name); info.Mode().IsRegular() {
			if firstNames[key] == "" {
				firstNames[key] = name
			}
			content = digestOf(must(os.ReadFile(path)))[:15] + firstNames[key] + c.describeXattrs(path)
		} else if info.IsDir() {
			content = c.describeXattrs(path)
		}

		lines = append(lines, fmt.Sprintf("%q %v %d:%d %d %q",
			name, info.Mode(), stat.Uid-c.firstID, stat.Gid-c.firstID, info.ModTime().UnixNano(), content))
		return nil
	}))

	return lines
}

func (c containerTree) describeXattrs(path string) (text string) {
	// Each has an ID at that offset.
	for _, xattr := range []struct {
		name string
		idAt int
	}{
		{"user.note", 0}, {"system.posix_acl_access", 16}, {"system.posix_acl_default", 16},
		{"security.capability", 20},
	} {
		value := make([]byte, 64)
		size, err := unix.Lgetxattr(path, xattr.name, value)
		if err != nil {
			continue
		}

		if id := value[xattr.idAt:]; xattr.idAt > 0 {
			binary.LittleEndian.PutUint32(id, binary.LittleEndian.Uint32(id)-c.firstID)
			value = value[4:] // the revision depends on that ID
			size = len(value)
		}
		text += fmt.Sprintf(" %s=%x", xattr.name, value[:size])
	}

	return text
}
