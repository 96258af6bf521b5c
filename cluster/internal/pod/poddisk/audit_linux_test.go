package poddisk

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestLimitOnExt4(t *testing.T)            { tryLimits(t, "ext4", "loop") }
func TestLimitOnXFS(t *testing.T)             { tryLimits(t, "xfs", "loop") }
func TestLimitOnBtrfs(t *testing.T)           { tryLimits(t, "btrfs", "loop") }
func TestLimitOnCompressedBtrfs(t *testing.T) { tryLimits(t, "btrfs", "loop,compress-force") }

// Each script runs in a volume with a limit of 6 MiB. Descriptor 3 is the file f, and stays open during the count.
var limitCases = []struct {
	name, script   string
	isOver, clones bool
}{
	{name: "appended", script: "put 5 >&3"},
	{name: "appended and synced", script: "put 5 >&3; sync f"},
	{name: "appended and closed", script: "for i in 1 2 3 4 5; do put 1 >>g; done"},
	{name: "linked", script: "put 5 >&3; ln f g; ln f h"},
	{name: "sparse", script: "truncate -s 1G f; put 5 >&3"},
	{name: "overwritten", script: "put 5 >g; sync g; put 5 1<>g"},
	{name: "allocated and written", script: "fallocate -n -l 5M f; put 5 >&3"},
	{name: "cloned", script: "put 5 >g; cp --reflink g h; cp --reflink g i", clones: true},
	{name: "small clones", script: "head -c 900k /dev/zero >g; for i in $(seq 9); do cp --reflink g $i; done", clones: true},
	{name: "copied on write", script: "put 4 >g; cp --reflink g h; scatter h", clones: true},

	{name: "too much", script: "put 7 >&3", isOver: true},
	{name: "too much in holes", script: "truncate -s 1G f; put 7 >&3", isOver: true},
	{name: "allocated", script: "fallocate -l 7M f", isOver: true},
	{name: "allocated beyond the end", script: "fallocate -n -l 7M f", isOver: true},
	{name: "allocated like XFS", script: "put 5 >&3; fallocate -n -l 8M f", isOver: true},
	{name: "zeroed beyond the end", script: "fallocate -z -n -o 1G -l 7M f", isOver: true},
	{name: "clone of too much", script: "put 7 >../large; cp --reflink ../large g", isOver: true, clones: true},
	{name: "clone that differs", script: "put 4 >g; cp --reflink g h; put 4 1<>h; sync h", isOver: true, clones: true},
}

const scriptFunctions = `put() { dd if=/dev/zero bs=1M count=$1; }
scatter() { for i in $(seq 0 32 1000); do dd if=/dev/zero of=$1 bs=4k count=1 seek=$i conv=notrunc; done; }
`

func tryLimits(t *testing.T, kind, options string) {
	scale.Gate(t)
	need.LoopDisks(t)
	need.Programs(t, "mkfs."+kind, "mount", "fallocate")

	nstest.WithOwnMounts(t, func() {
		disk := mountImage(t, kind, options)
		for _, c := range limitCases {
			if c.clones && kind == "ext4" {
				continue
			}

			dir := filepath.Join(disk, c.name)
			runScript(t, dir, c.script)

			a := &Account{all: New(Config{Dirs: poddir.Root(disk)}), key: "default/a", main: "main"}
			a.volumes = []volume{{name: "v", dir: dir, limit: 6 * mib}}
			_, excess := a.judge(a.countFiles(t.Context(), NewCounter()))
			if (excess != nil) != c.isOver {
				t.Errorf("%s: the verdict is %v", c.name, excess)
			}
		}

		tryLockedFile(t, disk+"/locked")
	})
}

func mountImage(t *testing.T, kind, options string) string {
	image, dir := t.TempDir()+"/image", t.TempDir()
	check(t, write(image, 0), os.Truncate(image, 1<<30))
	check(t, exec.Command("mkfs."+kind, "-q", image).Run())
	if out, err := exec.Command("mount", "-o", options, image, dir).CombinedOutput(); err != nil {
		t.Skipf("the kernel does not mount %s: %s", kind, out)
	}

	t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

func runScript(t *testing.T, dir, script string) *os.File {
	check(t, os.Mkdir(dir, 0o700))
	f, err := os.OpenFile(dir+"/f", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	check(t, err)
	t.Cleanup(func() { f.Close() })

	cmd := exec.Command("sh", "-ec", scriptFunctions+script)
	cmd.Dir, cmd.ExtraFiles = dir, []*os.File{f}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}

	return f
}

// tryLockedFile stands for a pod that runs within the node's process, and has a database.
func tryLockedFile(t *testing.T, dir string) {
	f, lock := runScript(t, dir, "put 5 >&3"), unix.Flock_t{Type: unix.F_WRLCK}
	check(t, unix.FcntlFlock(f.Fd(), unix.F_SETLK, &lock))
	expectCount(t, newAuditCounter().Add(t.Context(), dir), 5, 2)

	check(t, unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock))
	if lock.Type != unix.F_WRLCK {
		t.Error("the audit has ended a lock")
	}
}

func TestAuditCountsNoFileThatHasMovedOrReplacedAnother(t *testing.T) {
	t.Chdir(t.TempDir())
	check(t, write("first/moved", mib-4096), write("first/replaced", 2*mib), os.Mkdir("second", 0o700))
	if f, _ := inspectPath("first"); f.born == 0 {
		t.Skip("the file system does not say when a file was made")
	}

	c := newAuditCounter()
	c.Add(t.Context(), "first")

	// The stamps of files lag by a tick of the kernel.
	for f := (file{}); f.born <= c.audit.began; time.Sleep(time.Millisecond) {
		check(t, os.RemoveAll("second/new"), write("second/new", 2*mib))
		f, _ = inspectPath("second/new")
	}

	check(t, os.Rename("first/moved", "second/moved"), os.Remove("first/replaced"))
	expectCount(t, c.Add(t.Context(), "second"), 0, 1)
}

func TestSpanSetAgreesWithASetOfBytes(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var set spanSet
	known := map[string]bool{}
	for range 1000 {
		r, start := region{device: random.Uint64N(3)}, random.Int64N(2000)
		added, before := span{start, start + random.Int64N(20)}, len(known)
		for i := added.start; i < added.end; i++ {
			known[fmt.Sprint(r, i)] = true
		}

		if fresh := set.add(r, added); fresh != int64(len(known)-before) {
			t.Fatalf("%v adds %d bytes; want %d", added, fresh, len(known)-before)
		}
	}
}
