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
copy() { cat "/proc/sys/$1" >"/run/${2##*/}"; mount --bind "/run/${2##*/}" "/proc/sys/$2"; }
copy kernel/random/uuid kernel/random/boot_id
for name in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
	if [ -f "/proc/sys/$name" ]; then copy $name $name; fi
done
mount --make-rshared /
exec 3<&0
cat <&3 >/dev/null &
echo up
wait $!` // which also reaps orphans

const namespaces = unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWIPC | unix.CLONE_NEWUTS

// Box is a running machine. Its methods are safe for concurrent use.
type Box struct {
	net     *netns.NS
	cgroup  cgroup
	first   *exec.Cmd
	pidfd   int // of first
	started sync.WaitGroup
	close   func() error
}

// Open boots a box on a network namespace, which must outlive it. The error matches os.ErrPermission for another user
// than root.
func Open(hostname string, net *netns.NS) (_ *Box, err error) {
	if ids, _ := os.ReadFile("/proc/self/uid_map"); os.Geteuid() != 0 || !strings.Contains(string(ids), "4294967295") {
		return nil, fmt.Errorf("box: it needs the machine's root: %w", os.ErrPermission)
	}

	b := &Box{net: net, pidfd: -1}
	b.close = sync.OnceValue(b.powerOff)
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("box: booting %s: %w", hostname, err), b.Close())
		}
	}()

	if err := b.cgroup.make(); err != nil {
		return nil, err
	}

	// The namespace of cgroups begins where the process is, so it is made after the move.
	first := exec.Command("sh", append([]string{
		"-c", `read _ && exec unshare --cgroup sh -c "$0" boot "$@"`, bootScript, hostname,
	}, b.cgroup.hierarchies()...)...)
	first.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:   namespaces &^ unix.CLONE_NEWNS,
		Unshareflags: unix.CLONE_NEWNS,
		PidFD:        &b.pidfd,
	}

	power, err1 := first.StdinPipe()
	console, err2 := first.StdoutPipe()

	first.Stderr = first.Stdout
	if err := errors.Join(err1, err2, net.Do(first.Start)); err != nil {
		return nil, err
	}

	b.first = first
	if err := b.cgroup.adopt(first.Process.Pid, ""); err != nil {
		return nil, err
	}

	_, _ = io.WriteString(power, "\n") // if it has ended, it says why
	if said, _ := bufio.NewReader(console).ReadString('\n'); said != "up\n" {
		return nil, errors.New(strings.TrimSpace(said))
	}

	return b, b.cgroup.settle()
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

	cmd.Path, cmd.Args = "/bin/sh", append([]string{"sh", "-c", `read _ <&3 && exec "$@" 3<&-`, "sh", cmd.Path},
		cmd.Args[1:]...)
	cmd.ExtraFiles = []*os.File{gate}
	err = b.net.Do(func() error { // on a thread that is thrown away
		if err := unix.Unshare(unix.CLONE_FS); err != nil {
			return err
		}
		if err := unix.Setns(b.pidfd, namespaces|unix.CLONE_NEWCGROUP); err != nil {
			return err
		}
		return cmd.Start()
	})

	if err != nil {
		return nil, fmt.Errorf("box: starting %s: %w", cmd.Args[4], err)
	}

	p := &Process{cmd.Process, sync.OnceValue(cmd.Wait)}
	b.started.Go(func() { _ = p.Wait() }) // the box cannot end before it is reaped
	if err = b.cgroup.adopt(p.Pid, programs); err == nil {
		_, err = io.WriteString(opener, "\n")
	}

	return p, err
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
		_, _ = b.first.Process.Kill(), b.first.Wait() // it reports the signal
		b.started.Wait()
		unix.Close(b.pidfd)
	}
	return b.cgroup.remove()
}
