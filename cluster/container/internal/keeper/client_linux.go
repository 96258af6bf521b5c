package keeper

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/internal/chans"
	"golang.org/x/sys/unix"
)

// ErrGone means that the keeper has died during a call.
var ErrGone = errors.New("the keeper has ended")

// answerPatience is how long a keeper may take for what costs it nothing.
const answerPatience = 30 * time.Second

// Client calls the keeper of a directory, and starts one when none runs. There must be one for a directory at a time.
// It is safe for concurrent use.
type Client struct {
	dir    Dir
	handle *os.File // of dir
	cgroup cgroup.Path
	log    *slog.Logger

	mu       sync.Mutex // held while a keeper is started, so that there is one
	session  *net.UnixConn
	keeperID string        // of the session's keeper
	features []string      // of the same
	ended    chan struct{} // the session has
	started  uint64
}

// NewClient returns a client that puts keepers into that cgroup. handle is dir, and stays open until Close.
func NewClient(dir Dir, handle *os.File, group cgroup.Path, log *slog.Logger) *Client {
	return &Client{dir: dir, handle: handle, cgroup: group, log: log}
}

// Started returns how many keepers the client has started.
func (c *Client) Started() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.started
}

func (c *Client) socket() *net.UnixAddr {
	return &net.UnixAddr{Net: "unixpacket", Name: shortPath(c.handle, filepath.Base(c.dir.socket()))}
}

// dial returns a connection to a keeper that has a session.
func (c *Client) dial() (conn *net.UnixConn, keeperID string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for range 3 { // a keeper may end just as it is called
		if c.session == nil || chans.IsClosed(c.ended) {
			if err = c.openSession(); err != nil {
				continue
			}
		}

		conn, err = net.DialUnix("unixpacket", nil, c.socket())
		if !isNobodyThere(err) {
			return conn, c.keeperID, err
		}

		select {
		case <-c.ended:
		case <-time.After(time.Second):
		}
	}

	return nil, "", fmt.Errorf("calling the keeper (see %s): %w", c.logPath(), err)
}

func isNobodyThere(err error) bool {
	return errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, fs.ErrNotExist)
}

func (c *Client) logPath() string { return filepath.Join(string(c.dir), "keeper.log") }

func (c *Client) openSession() error {
	child := 0
	conn, err := net.DialUnix("unixpacket", nil, c.socket())
	if isNobodyThere(err) {
		child, err = c.startKeeper()
		if err == nil {
			conn, err = net.DialUnix("unixpacket", nil, c.socket())
		}
	}

	var hello message
	if err == nil {
		_ = conn.SetDeadline(time.Now().Add(answerPatience))
		if err = send(conn, message{Op: opHello}); err == nil {
			hello, err = receive(conn)
		}

		_ = conn.SetDeadline(time.Time{})
		if err != nil {
			conn.Close()
		}
	}

	if err != nil {
		if child > 0 {
			_ = unix.Kill(child, unix.SIGKILL)
			awaitChild(child)
		}
		return err
	}

	ended := make(chan struct{})
	c.session, c.ended = conn, ended
	c.features = hello.Event.Features
	c.keeperID = fmt.Sprintf("%s/%d/%s", bootid.Read(), hello.Event.PID, procfs.ReadStat(hello.Event.PID).Start)

	go func() {
		defer close(ended)
		defer conn.Close()
		if _, err := receive(conn); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			awaitChild(hello.Event.PID)
			awaitExit(hello.Event.PID)
		}
	}()

	return nil
}

// awaitChild returns at once unless this process has started that keeper, which it also has after a Close and an Open.
func awaitChild(pid int) {
	for pid > 0 {
		if _, err := unix.Wait4(pid, nil, 0, nil); !errors.Is(err, unix.EINTR) {
			return
		}
	}
}

// awaitExit is for a keeper that an earlier program has started. It closes its sockets before it leaves its cgroup.
func awaitExit(pid int) {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return
	}
	defer unix.Close(fd)
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		_, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 5000) // by now the ID may be another's
	}
}

// startKeeper listens for it, so that it can be called at once.
func (c *Client) startKeeper() (pid int, err error) {
	_ = os.Remove(c.socket().Name) // if it stays, the next line fails
	l, err := net.ListenUnix("unixpacket", c.socket())
	if err != nil {
		return 0, fmt.Errorf("making its socket: %w", err)
	}

	l.SetUnlinkOnClose(false)
	defer l.Close()

	socket, err := l.File()
	if err != nil {
		return 0, fmt.Errorf("making its socket: %w", err)
	}
	defer socket.Close()

	cmd := &exec.Cmd{
		Path: "/proc/self/exe", Args: []string{processName, string(c.dir)}, Dir: "/", ExtraFiles: []*os.File{socket},
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	if log, err := os.OpenFile(c.logPath(), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600); err == nil {
		// It can do without.
		defer log.Close()
		cmd.Stderr = log
	}

	if err := cmd.Start(); err != nil {
		return 0, fmt.Errorf("starting it: %w", err)
	}

	pid, c.started = cmd.Process.Pid, c.started+1
	if err := c.cgroup.Adopt(pid); err != nil {
		c.log.Warn("the keeper stays in this program's cgroup, so systemd may end it with the program", "error", err)
	}

	return pid, cmd.Process.Release()
}

// Close ends a keeper that holds nothing, and waits for that. No call may follow.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.session != nil {
		_ = c.session.SetDeadline(time.Now().Add(answerPatience))
		_ = send(c.session, message{Op: opLeave}) // it may be dead
		<-c.ended
	}
	c.cgroup.RemoveIfEmpty()
}

// Call is a connection that follows a process. Its methods that send have no result: if the keeper has died, Events
// says so.
type Call struct {
	// Events is closed after the last, and without one if the keeper has died.
	Events <-chan Event
	// Input is where to write to the process of Attach, or of Exec with a terminal. It may be nil. Close closes it.
	Input      *os.File
	IsTerminal bool

	conn *net.UnixConn
}

func (c *Client) call(ctx context.Context, m message) (*Call, error) {
	conn, _, err := c.dial()
	if err != nil {
		return nil, err
	}
	return beginCall(ctx, conn, m)
}

// beginCall takes over conn. It waits for the first answer if that brings descriptors.
func beginCall(ctx context.Context, conn *net.UnixConn, m message) (_ *Call, err error) {
	events := make(chan Event, 3) // no call has more
	call := &Call{Events: events, conn: conn}
	if err = send(conn, m); errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET) {
		err = nil // as if it had died a moment later
	} else if err != nil {
		err = fmt.Errorf("sending %s to the keeper: %w", m.Op, err)
	}

	if err == nil && (m.Op == opExec || m.Op == opAttach) {
		err = call.awaitInput(ctx)
	}

	if err != nil {
		conn.Close()
		return nil, err
	}

	go func() {
		defer close(events)
		for range cap(events) {
			m, err := receive(conn)
			m.files.close()
			if err != nil {
				return
			}
			events <- m.Event
		}
	}()

	return call, nil
}

func (c *Call) awaitInput(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { c.conn.Close() })
	m, err := receive(c.conn)
	defer m.files.close()

	switch {
	case !stop():
		return context.Cause(ctx)
	case err != nil:
		return ErrGone
	case m.Event.Error != "":
		return m.Event.err()
	}

	c.Input = m.files.take(fileTerminal)
	if c.Input != nil {
		c.IsTerminal = true
	} else {
		c.Input = m.files.take(fileStdin)
	}

	return nil
}

// Start starts the run whose directory has a SpecFile and a Plan. The files may be nil, and stay the caller's.
// admit, unless nil, learns which keeper is about to start it, and may refuse.
func (c *Client) Start(
	ctx context.Context, ref Ref, deadline Deadline, log Log, netNS *os.File, admit func(keeperID string) error,
) (*Call, error) {
	mountNS, err := os.Open("/proc/thread-self/ns/mnt")
	if err != nil {
		return nil, fmt.Errorf("opening the node's mount namespace: %w", err)
	}
	defer mountNS.Close()

	conn, keeperID, err := c.dial()
	if err != nil {
		return nil, err
	}
	if admit != nil {
		if err := admit(keeperID); err != nil {
			conn.Close()
			return nil, err
		}
	}

	handed := files{fileLog: log.File, fileNetNS: netNS, fileMountNS: mountNS}
	return beginCall(ctx, conn, message{
		Op:       opStart,
		Ref:      ref,
		Deadline: deadline,
		Rotation: log.Rotation,
		Records:  log.Records,
		files:    handed,
	})
}

// Watch follows a run that may have been started. Its output goes to log from now on, unless that is zero.
func (c *Client) Watch(ctx context.Context, ref Ref, deadline Deadline, log Log) (*Call, error) {
	return c.call(ctx, message{
		Op:       opWatch,
		Ref:      ref,
		Deadline: deadline,
		Rotation: log.Rotation,
		Records:  log.Records,
		files:    files{fileLog: log.File},
	})
}

// ExecOptions are for [Client.Exec]. The files may be nil, and stay the caller's.
type ExecOptions struct {
	Command               Command // only TTY and Size count. With TTY, Call.Input has the output too.
	Stdin, Stdout, Stderr *os.File

	// Descendants lets a kill find all descendants of the command, and lets them go on writing after the call.
	// It needs TTY, or the other ends of the pipes.
	Descendants                bool
	StdoutSource, StderrSource *os.File
}

// Exec starts the process that a file in the run's directory describes.
func (c *Client) Exec(ctx context.Context, ref Ref, process string, o ExecOptions) (*Call, error) {
	handed := files{fileStdin: o.Stdin, fileStdout: o.Stdout, fileStderr: o.Stderr}
	handed[fileStdoutSource], handed[fileStderrSource] = o.StdoutSource, o.StderrSource

	return c.call(ctx, message{
		Op:          opExec,
		Ref:         ref,
		Process:     process,
		Command:     o.Command,
		TTY:         o.Command.TTY,
		Descendants: o.Descendants,
		files:       handed,
	})
}

// Attach has the run's output copied to pipes, which may be nil. With Plan.StdinOnce, only the first who writes gets
// the Input.
func (c *Client) Attach(ctx context.Context, ref Ref, writes bool, stdout, stderr *os.File) (*Call, error) {
	return c.call(ctx, message{
		Op:     opAttach,
		Ref:    ref,
		Writes: writes,
		files:  files{fileStdout: stdout, fileStderr: stderr},
	})
}

// Remove kills a run, and removes all of it.
func (c *Client) Remove(ctx context.Context, ref Ref) error {
	return c.await(ctx, message{Op: opRemove, Ref: ref})
}

// Release removes all runs of a pod, and what they have shared.
func (c *Client) Release(ctx context.Context, pod string) error {
	return c.await(ctx, message{Op: opRelease, Ref: Ref{Pod: pod}})
}

// await is for calls that may be repeated, as it does if the keeper dies.
func (c *Client) await(ctx context.Context, m message) error {
	for range 3 {
		call, err := c.call(ctx, m)
		if err != nil {
			return err
		}

		stop := context.AfterFunc(ctx, func() { call.conn.Close() })
		e, answered := <-call.Events
		stop()
		call.Close()

		switch {
		case e.Error != "":
			return errors.New(e.Error)
		case answered:
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		}
	}

	return ErrGone
}

// Stop asks a run to end.
func (c *Call) Stop() { c.tell(message{Op: opStop}) }

// Kill ends a run or a command at once.
func (c *Call) Kill() { c.tell(message{Op: opKill}) }

// Renew moves the deadline of a Tethered run.
func (c *Call) Renew(deadline Deadline) { c.tell(message{Op: opRenew, Deadline: deadline}) }

func (c *Call) tell(m message) {
	_ = c.conn.SetWriteDeadline(time.Now().Add(time.Second)) // a stalled keeper must not hold up the node
	_ = send(c.conn, m)
}

// Close kills a command or a Tethered run. Any other runs on.
func (c *Call) Close() {
	c.conn.Close()
	c.Input.Close()
	for range c.Events {
	}
}
