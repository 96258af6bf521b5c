package need

import (
	"debug/elf"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// Root ends the test unless it runs as the machine's root, with the right to make namespaces and to mount. The root of
// a container or of a user namespace is not enough.
func Root(t testing.TB) {
	t.Helper()

	ids, _ := os.ReadFile("/proc/self/uid_map") // only the machine's own namespace maps all IDs
	if os.Geteuid() != 0 || !strings.Contains(string(ids), "4294967295") {
		Missing(t, "the rights of root")
	}

	attempt := exec.Command("/bin/sh", "-c", ":")
	attempt.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS | unix.CLONE_NEWNET}
	Namespaces(t, attempt.Run())
}

// Machines ends the test unless it can boot the simulated machines of the packages box and site.
func Machines(t testing.TB) {
	t.Helper()
	Root(t)
	Programs(t, "unshare", "mount", "umount")
}

// MachinesWithContainers is Machines for a test whose nodes run pods, with images from package imagefile.
func MachinesWithContainers(t testing.TB) {
	t.Helper()
	Machines(t)
	Runtime(t)
	Programs(t, "busybox", "ldd")
}

// StaticBusybox ends the test unless the machine's busybox runs in an image that has no libraries.
func StaticBusybox(t testing.TB) {
	t.Helper()

	file, err := elf.Open(Program(t, "busybox"))
	if err != nil {
		Missing(t, "a static busybox (%v)", err)
	}
	defer file.Close()

	for _, segment := range file.Progs {
		if segment.Type == elf.PT_INTERP {
			Missing(t, "a static busybox")
		}
	}
}

// LoopDisks ends the test unless it can make an ext4 file system in a file, and attach the file to a loop device.
func LoopDisks(t testing.TB) {
	t.Helper()
	Program(t, "mkfs.ext4")

	if err := unix.Access("/dev/loop-control", unix.W_OK); err != nil {
		Missing(t, "loop devices (%v)", err)
	}
}
