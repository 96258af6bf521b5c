package box

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/netns"
)

// bootScript is the first process of a box. Its arguments are the host name and the hierarchies of cgroups of version
// 1. It leaves out the version 2 of a hybrid machine, which crun refuses. Kubelet sets the sysctls for the whole
// machine, so a box has copies of them.
const bootScript = `set -e
mount -t proc proc /proc
echo "$1" >/proc/sys/kernel/hostname
shift
umount -l /sys
mount -t sysfs sysfs /sys
if [ $# = 0 ]; then mount -t cgroup2 cgroup2 /sys/fs/cgroup; else mount -t tmpfs tmpfs /sys/fs/cgroup; fi
for names; do
	dir=/sys/fs/cgroup/${names#name=}
	mkdir "$dir"
	mount -t cgroup -o "$names" cgroup "$dir"
	case $names in *,*) for name in $(echo "$names" | tr , ' '); do ln -s "$dir" "/sys/fs/cgroup/$name"; done ;; esac
done
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
[ ! -d /var/log ] || mount -t tmpfs -o mode=755 tmpfs /var/log
copy() { cat "/proc/sys/$1" >"/run/${2##*/}"; mount --bind "/run/${2##*/}" "/proc/sys/$2"; }
copy kernel/random/uuid kernel/random/boot_id
for name in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops \
	kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
	if [ -f "/proc/sys/$name" ]; then copy $name $name; fi
done
mount --make-rshared /
` + stayUpScript

// bootScriptWithoutCgroups only does what the root of a user namespace may do too. It hides the cgroups, since a power
// cut would leave behind those that the programs make. A user who may not hide them cannot make any. The file of the
// boot ID is on a tmpfs that covers /proc/fs for a moment: unlike /tmp, that hides no program of PATH.
const bootScriptWithoutCgroups = `set -e
mount -t proc -o nosuid,nodev,noexec proc /proc
umount -l /sys/fs/cgroup 2>/dev/null || true
mount -t tmpfs tmpfs /proc/fs
cat /proc/sys/kernel/random/uuid >/proc/fs/boot_id
mount --bind /proc/fs/boot_id /proc/sys/kernel/random/boot_id
umount /proc/fs
` + stayUpScript

// stayUpScript reports that the box is up, and reaps orphans until its input ends.
const stayUpScript = `exec 3<&0
cat <&3 >/dev/null &
echo up
wait $!`

const namespaces = unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWIPC | unix.CLONE_NEWUTS

// Box is a running machine. Its methods are safe for concurrent use.
type Box struct {
	net     *netns.NS
	cgroup  cgroup // nil without cgroups
	first   *exec.Cmd
	pidfd   int // of first
	started sync.WaitGroup
	close   func() error
}

// Open boots a box on a network namespace, which must outlive it. The error matches os.ErrPermission for another user
// than root.
func Open(hostname string, net *netns.NS) (*Box, error) {
	if !isMachinesRoot() {
		return nil, fmt.Errorf("box: it needs the machine's root: %w", os.ErrPermission)
	}

	b := newBox(net)
	if err := b.bootWithCgroups(hostname); err != nil {
		return nil, errors.Join(fmt.Errorf("box: booting %s: %w", hostname, err), b.Close())
	}

	return b, nil
}

// OpenWithoutCgroups boots a box that has only its own processes and boot ID, so it can lose power but cannot run
// containers. The root of a user namespace may call OpenWithoutCgroups. CPU and PIDs do not work on such a box.
func OpenWithoutCgroups(net *netns.NS) (*Box, error) {
	b := newBox(net)
	if err := b.boot(exec.Command("sh", "-c", "read _\n"+bootScriptWithoutCgroups)); err != nil {
		return nil, errors.Join(fmt.Errorf("box: booting: %w", err), b.Close())
	}

	return b, nil
}

// isMachinesRoot is false for the root of a user namespace, which does not map all IDs.
func isMachinesRoot() bool {
	ids, _ := os.ReadFile("/proc/self/uid_map")
	return os.Geteuid() == 0 && strings.Contains(string(ids), "4294967295")
}

func newBox(net *netns.NS) *Box {
	b := &Box{net: net, pidfd: -1}
	b.close = sync.OnceValue(b.powerOff)
	return b
}

func (b *Box) bootWithCgroups(hostname string) error {
	if err := b.cgroup.make(); err != nil {
		return fmt.Errorf("making its cgroups: %w", err)
	}

	// The namespace of cgroups begins where the process is, so it is made after the move.
	args := []string{"-c", `read _ && exec unshare --cgroup sh -c "$0" boot "$@"`, bootScript, hostname}
	if err := b.boot(exec.Command("sh", append(args, b.cgroup.hierarchies()...)...)); err != nil {
		return err
	}

	if err := b.cgroup.settle(); err != nil {
		return fmt.Errorf("emptying its top cgroup: %w", err)
	}

	return nil
}

// boot starts the box's first process, which waits for a line of input and then runs a boot script.
func (b *Box) boot(first *exec.Cmd) error {
	first.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:   namespaces &^ unix.CLONE_NEWNS,
		Unshareflags: unix.CLONE_NEWNS,
		PidFD:        &b.pidfd,
	}

	power, err := first.StdinPipe()
	if err != nil {
		return err
	}
	console, err := first.StdoutPipe()
	if err != nil {
		return err
	}
	first.Stderr = first.Stdout

	if err := b.net.Do(first.Start); err != nil {
		return fmt.Errorf("starting its first process: %w", err)
	}
	b.first = first

	if err := b.cgroup.adopt(first.Process.Pid, ""); err != nil {
		return fmt.Errorf("moving its first process into its cgroups: %w", err)
	}

	_, _ = io.WriteString(power, "\n") // if it has ended, it says why
	said, _ := bufio.NewReader(console).ReadString('\n')
	if said != "up\n" {
		return errors.New(strings.TrimSpace(said))
	}

	return nil
}

// Process is a program that [Box.Start] has started.
type Process struct {
	*os.Process
	// Wait returns how it has ended. It may be called any number of times.
	Wait func() error
}

// Start starts cmd in the box, in place of cmd.Start. It must have no ExtraFiles, and cmd.Dir defaults to the root.
func (b *Box) Start(cmd *exec.Cmd) (*Process, error) {
	gate, opener, err := os.Pipe() // holds the program back until it is in the cgroup
	if err != nil {
		return nil, err
	}
	defer gate.Close()
	defer opener.Close()

	program := cmd.Path
	cmd.Path = "/bin/sh"
	cmd.Args = append([]string{"sh", "-c", `read _ <&3 && exec "$@" 3<&-`, "sh", program}, cmd.Args[1:]...)
	cmd.ExtraFiles = []*os.File{gate}
	if err := b.net.Do(func() error { return b.enterAndStart(cmd) }); err != nil {
		return nil, fmt.Errorf("box: starting %s: %w", program, err)
	}

	p := &Process{cmd.Process, sync.OnceValue(cmd.Wait)}
	b.started.Go(func() { _ = p.Wait() }) // the box cannot end before it is reaped

	if err := b.cgroup.adopt(p.Pid, programs); err != nil {
		return nil, fmt.Errorf("box: moving %s into its cgroups: %w", program, err)
	}
	if _, err := io.WriteString(opener, "\n"); err != nil {
		return nil, fmt.Errorf("box: releasing %s: %w", program, err)
	}

	return p, nil
}

// enterAndStart must run on a thread that is thrown away.
func (b *Box) enterAndStart(cmd *exec.Cmd) error {
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return fmt.Errorf("giving the thread a root of its own: %w", err)
	}

	entered := namespaces
	if b.cgroup != nil {
		entered |= unix.CLONE_NEWCGROUP
	}
	if err := unix.Setns(b.pidfd, entered); err != nil {
		return fmt.Errorf("entering the box's namespaces: %w", err)
	}

	return cmd.Start()
}

// Run runs a program in the box, and returns all that it has printed. That is also in the error.
func (b *Box) Run(program string, args ...string) (string, error) {
	var out strings.Builder
	cmd := exec.Command(program, args...)
	cmd.Stdout, cmd.Stderr = &out, &out

	p, err := b.Start(cmd)
	if err != nil {
		return "", err
	}

	if err = p.Wait(); err != nil {
		err = fmt.Errorf("%s: %w: %s", program, err, &out)
	}

	return out.String(), err
}

// Close kills all processes of the box at once, and removes its cgroups. The error is that of the removal.
func (b *Box) Close() error { return b.close() }

func (b *Box) powerOff() error {
	if b.first != nil {
		_ = b.first.Process.Kill()
		_ = b.first.Wait() // it reports the signal
		b.started.Wait()
		unix.Close(b.pidfd)
	}
	return b.cgroup.remove()
}
