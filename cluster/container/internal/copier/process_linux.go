package copier

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
)

// killedFirst is the greatest oom_score_adj.
const killedFirst = 1000

// process is the node's side of a copier.
type process struct {
	cmd      *exec.Cmd
	socket   *net.UnixConn
	isKilled atomic.Bool
	reaped   chan struct{}

	// The pool's mu guards the rest.
	loan     loan
	calls    int
	isMoving bool
	leaves   string // the pod from which it is moving
	lastUsed time.Time
}

// startProcess returns when the copier is ready.
func startProcess(home cgroup.Path) (*process, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socketpair", err)
	}

	theirs := os.NewFile(uintptr(pair[1]), "node")
	defer theirs.Close()

	socket, err := adoptSocket(pair[0])
	if err != nil {
		return nil, err
	}

	c := &process{socket: socket, reaped: make(chan struct{}), cmd: &exec.Cmd{
		Path:        "/proc/self/exe",
		Args:        []string{processName, "files"}, // a TestMain may run its tests if there is no argument
		Dir:         "/",
		Env:         append(os.Environ(), "GOMAXPROCS=1", "GOGC=100"),
		ExtraFiles:  []*os.File{theirs},
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}}
	if err := c.cmd.Start(); err != nil {
		socket.Close()
		return nil, err
	}
	theirs.Close()

	if err := c.moveTo(home, killedFirst); err != nil {
		return nil, err
	}

	_ = socket.SetReadDeadline(time.Now().Add(patience))
	if _, err := socket.Read(make([]byte, 1)); err != nil {
		c.kill()
		return nil, err
	}

	return c, nil
}

// adoptSocket closes fd.
func adoptSocket(fd int) (*net.UnixConn, error) {
	f := os.NewFile(uintptr(fd), "socket")
	defer f.Close()

	conn, err := net.FileConn(f)
	socket, _ := conn.(*net.UnixConn)
	return socket, err
}

// moveTo kills the copier if it fails, since the copier may then be in the cgroups of two pods.
func (c *process) moveTo(group cgroup.Path, oomScore int) error {
	pid := c.cmd.Process.Pid
	if err := group.Charge(pid); err != nil {
		c.kill()
		return fmt.Errorf("joining the cgroup %s: %s", group, err.Error()) // its errno says nothing of the user's file
	}

	setOOMScore(pid, oomScore)
	return nil
}

func setOOMScore(pid, score int) {
	_ = os.WriteFile(procfs.Path(pid, "oom_score_adj"), []byte(strconv.Itoa(score)), 0) // a low one needs root
}

func (c *process) sendFiles(fds []int) error {
	_ = c.socket.SetWriteDeadline(time.Now().Add(patience))
	if _, _, err := c.socket.WriteMsgUnix([]byte{0}, unix.UnixRights(fds...), nil); err != nil {
		c.kill()
		return errEnded
	}
	return nil
}

// kill does not wait, since a file system can keep the process for long. Nothing else reaps a copier, so until then
// its pid is no other's.
func (c *process) kill() {
	if c.isKilled.Swap(true) {
		return
	}

	c.socket.Close()
	_ = c.cmd.Process.Kill() // it may have ended
	go func() {
		_ = c.cmd.Wait()
		close(c.reaped)
	}()
}
