package volume

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"golang.org/x/sys/unix"
)

const mib = 1 << 20

func check(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func withLoopDevices(t *testing.T, test func()) {
	need.LoopDisks(t)
	nstest.WithOwnMounts(t, test)
}

// node is what a node process has of the volume "v". Each call of a method could be the first after a restart.
type node string

func (n node) driver() *persistent {
	return newPersistent(PersistentConfig{
		Dir:  filepath.Join(string(n), "volumes"),
		Pods: poddir.Root(filepath.Join(string(n), "pods")),
	}, "")
}

func (n node) volume() local { return n.driver().local("v") }

func (n node) start(pod string, size int64) error {
	s, v := n.driver(), workload.PersistentVolume{Driver: workload.LoopDriver, Handle: "v", Size: size}
	return errors.Join(os.MkdirAll(s.Pods.Of("default/"+pod), 0o755),
		s.open(context.Background(), n.volume(), v, "default/"+pod))
}

func (n node) stop(pod string) error {
	return n.driver().undo(context.Background(), workload.Pod{Namespace: "default", Name: pod, Claims: []string{"c"}})
}

func (n node) countDevices() (count int) {
	files, _ := filepath.Glob("/sys/block/loop*/loop/backing_file")
	for _, file := range files {
		if path, _ := os.ReadFile(file); strings.Contains(string(path), string(n)) {
			count++
		}
	}
	return count
}

func (n node) awaitNoDevice(t *testing.T) {
	for deadline := time.Now().Add(time.Minute); n.countDevices() > 0; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("a loop device is left")
		}
	}
}

func TestMountWaitsForADeviceThatIsBeingFreed(t *testing.T) {
	withLoopDevices(t, func() {
		l := node(t.TempDir()).volume()
		check(t, l.makeImage(t.Context(), 16*mib))

		synctest.Test(t, func(t *testing.T) {
			locked, err := l.lockImage()
			check(t, err)
			time.AfterFunc(time.Second, func() { locked.Close() })

			check(t, l.mount(), l.unmount())
		})
	})
}

func TestImageHasOneDeviceAndOutlivesItsMount(t *testing.T) {
	withLoopDevices(t, func() {
		n := node(t.TempDir())
		l := n.volume()
		rows := filepath.Join(l.data(), "rows")
		check(t, n.start("a", 16*mib), n.start("b", 16*mib), os.WriteFile(rows, []byte("kept"), 0o600), n.stop("a"))
		held, err := os.Open(rows) // as the mount namespace of a container does
		check(t, err, n.stop("b"))
		if _, err := os.Stat(l.data()); err == nil {
			t.Error("the volume stays mounted without a pod")
		}

		check(t, n.start("c", 32*mib))
		if count := n.countDevices(); count != 1 || l.notedSize() != 16*mib {
			t.Errorf("an image in use has %d devices, and %d bytes", count, l.notedSize())
		}

		check(t, held.Close(), unix.Unmount(l.mountPoint(), 0)) // a reboot, which leaves the note of pod c
		n.awaitNoDevice(t)
		check(t, n.start("c", 32*mib))
		var image unix.Stat_t
		text, err := os.ReadFile(rows)
		check(t, err, unix.Stat(l.image(), &image))
		if string(text) != "kept" || image.Blocks*512 < image.Size {
			t.Errorf("it has %q, and %d of %d bytes allocated", text, image.Blocks*512, image.Size)
		}

		check(t, n.stop("c"), l.remove(n.driver().Pods))
		n.awaitNoDevice(t)
	})
}

const cycleEnv = "CLUSTERPARTS_VOLUME_CYCLE"

// TestMain, in the process that is killed, takes a volume through its life again and again, and says what it has
// stored.
func TestMain(m *testing.M) {
	n := node(os.Getenv(cycleEnv))
	if n == "" {
		os.Exit(m.Run())
	}

	fmt.Println()
	for err := error(nil); err == nil; {
		size := max(n.volume().notedSize(), 16*mib) + mib
		if err = n.start("a", size); err == nil {
			err = os.WriteFile(filepath.Join(n.volume().data(), fmt.Sprint(size)), nil, 0o600)
		}

		if err == nil {
			fmt.Println(size)
		}

		if err = errors.Join(err, n.stop("a")); err != nil {
			fmt.Println(err)
		}
	}
}

func TestImageSurvivesAKillAtAnyStep(t *testing.T) {
	withLoopDevices(t, func() {
		n, stored := node(t.TempDir()), []string(nil)
		for round := range 24 {
			cmd := exec.Command("/proc/self/exe")
			cmd.Env = append(os.Environ(), cycleEnv+"="+string(n))
			out, err := cmd.StdoutPipe()
			check(t, err, cmd.Start())

			lines := bufio.NewScanner(out)
			for range 1 + round/12 { // the later rounds get further, however slow the machine is
				lines.Scan()
				if lines.Text() != "" {
					stored = append(stored, lines.Text())
				}
			}

			time.Sleep(time.Duration(round%12*(round%12)) * time.Millisecond)
			cmd.Process.Kill()
			for lines.Scan() {
				stored = append(stored, lines.Text())
			}

			cmd.Wait()
		}

		check(t, n.start("a", 16*mib))
		for _, name := range stored {
			_, notSize := strconv.Atoi(name)
			_, err := os.Stat(filepath.Join(n.volume().data(), name))
			check(t, notSize, err)
		}

		check(t, n.stop("a"))
		n.awaitNoDevice(t)
		check(t, runTool(t.Context(), "e2fsck", "-fn", n.volume().image()))
		t.Logf("%d files stored, %d MiB reached", len(stored), n.volume().notedSize()/mib)
	})
}

func (l local) capacity(t *testing.T) int64 {
	var disk unix.Statfs_t
	check(t, unix.Statfs(l.data(), &disk))
	return int64(disk.Blocks) * blockSize
}

// .ci/nightly runs it in QEMU too, where root has all capabilities.
func TestImageGrowsWhileItIsMounted(t *testing.T) {
	if !mayResize() {
		t.Skip("the kernel grows a mounted file system only with CAP_SYS_RESOURCE")
	}

	withLoopDevices(t, func() {
		n := node(t.TempDir())
		l := n.volume()
		check(t, n.start("a", 16*mib))
		rows, err := os.Create(filepath.Join(l.data(), "rows"))
		check(t, err)
		if _, err := rows.Write(make([]byte, 20*mib)); !errors.Is(err, unix.ENOSPC) {
			t.Errorf("20 MiB in 16: %v", err)
		}

		for _, size := range []int64{48*mib + 1, 160 * mib} { // within the first block group, and beyond it
			check(t, n.driver().grow(t.Context(), l, workload.PersistentVolume{
				Driver: workload.LoopDriver,
				Size:   size,
			}))
			_, err := rows.Write(make([]byte, 20*mib))
			check(t, err, rows.Sync())
			if l.capacity(t) < size*3/4 || l.notedSize() != size {
				t.Errorf("of %d bytes it has %d", size, l.capacity(t))
			}
		}

		check(t, rows.Close(), n.stop("a"))
		n.awaitNoDevice(t)
		check(t, runTool(t.Context(), "e2fsck", "-fn", l.image()))
	})
}

func TestImageThatGrewHalfWayHasTheSizeThatIsNoted(t *testing.T) {
	withLoopDevices(t, func() {
		n := node(t.TempDir())
		l := n.volume()
		check(t, n.start("a", 16*mib), n.stop("a"))
		n.awaitNoDevice(t)

		// The kernel has refused 64, and some was taken back.
		check(t, os.Truncate(l.image(), 64*mib), n.start("a", 48*mib))
		if l.capacity(t) < 36*mib {
			t.Errorf("of %d bytes it has %d", l.notedSize(), l.capacity(t))
		}

		check(t, n.stop("a"))
	})
}

func TestImageOnAFullDisk(t *testing.T) {
	need.Program(t, "fallocate")

	withLoopDevices(t, func() {
		n := node(t.TempDir())
		l, filler := n.volume(), filepath.Join(string(n), "filler")
		check(t, unix.Mount("tmpfs", string(n), "tmpfs", 0, "size=40m"))
		defer unix.Unmount(string(n), unix.MNT_DETACH)

		fill := func() {
			if err := os.WriteFile(filler, make([]byte, 40*mib), 0o600); !errors.Is(err, unix.ENOSPC) {
				t.Fatalf("the disk is not full: %v", err)
			}
		}

		check(t, n.start("a", 16*mib), n.stop("a"))
		n.awaitNoDevice(t)
		fill()

		// It cannot grow, and has all the room that it had.
		check(t, n.start("a", 32*mib))
		rows, err := os.Create(filepath.Join(l.data(), "rows"))
		check(t, err)
		_, err = rows.WriteString(strings.Repeat("row\n", 2*mib))
		check(t, err, rows.Sync(), rows.Close(), n.stop("a"))
		if l.notedSize() != 16*mib {
			t.Errorf("it is said to have %d bytes", l.notedSize())
		}
		n.awaitNoDevice(t)

		// A copy with holes, as out of an archive, would lose writes.
		check(t, exec.Command("fallocate", "--dig-holes", l.image()).Run())
		fill()
		if !errors.Is(n.start("a", 16*mib), unix.ENOSPC) {
			t.Error("an image without its room is mounted")
		}

		check(t, os.Remove(filler), n.start("a", 16*mib))
		if text, _ := os.ReadFile(filepath.Join(l.data(), "rows")); string(text) != strings.Repeat("row\n", 2*mib) {
			t.Errorf("it has %d bytes of its rows", len(text))
		}

		check(t, n.stop("a"))
	})
}
