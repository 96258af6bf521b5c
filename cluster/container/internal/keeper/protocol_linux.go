package keeper

import (
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"golang.org/x/sys/unix"
)

// Each call is a connection, whose first message says what it is for.
const (
	opHello = "hello" // it lasts while the node's program runs, and keeps an idle keeper from ending
	// Answered with the PID and later the Exit; the client may send stop, kill and renew meanwhile.
	opStart   = "start"
	opWatch   = "watch"   // the same for a run that was started before
	opExec    = "exec"    // the same for a command in a run; it is killed when the connection ends
	opAttach  = "attach"  // answered once; the files get the run's output until the connection ends
	opRemove  = "remove"  // kills a run and removes it
	opRelease = "release" // does so for all runs of a pod, and lets go of what they have shared
	opResize  = "resize"  // gives the pod's tmpfs with the name Tmpfs a size of Bytes

	opLeave, opStop, opKill, opRenew = "leave", "stop", "kill", "renew"
)

// The calls for started commands. Each answer but the last has a Command.
const (
	opCommandPrefix = "command."
	opStartCommand  = opCommandPrefix + "start"
	opFollowCommand = opCommandPrefix + "follow" // fileFrames gets the output; the client may send closeInput meanwhile
	opSignalCommand = opCommandPrefix + "signal"
	opRemoveCommand = opCommandPrefix + "remove"
	opListCommands  = opCommandPrefix + "list"

	opCloseInput = "closeInput"
)

// The names of the descriptors that go with messages.
const (
	fileLog, fileNetNS, fileMountNS   = "log", "net", "mnt"
	fileStdin, fileStdout, fileStderr = "stdin", "stdout", "stderr"
	fileTerminal                      = "terminal"
	fileFrames                        = "frames"

	// Of exec: the ends that the client reads. The keeper drains them after the call.
	fileStdoutSource, fileStderrSource = "stdoutSource", "stderrSource"
)

// Event is an answer of the keeper.
type Event struct {
	PID     int   `json:"pid,omitempty"`     // the process runs
	Adopted bool  `json:"adopted,omitempty"` // with PID: an earlier keeper has started it
	Exit    *Exit `json:"exit,omitempty"`    // nothing of it runs any more, and the log has its output
	// Error ends the call. NotStarted says that the container's program has not run, and ByRuntime that the runtime has
	// refused it.
	Error      string `json:"error,omitempty"`
	NotStarted bool   `json:"notStarted,omitempty"`
	ByRuntime  bool   `json:"byRuntime,omitempty"`
	Cause      string `json:"cause,omitempty"` // of Error: one of causes

	// With the Exit of exec: the pipes or the terminal have the whole output, so the client need not wait for more.
	IsQuiet bool `json:"isQuiet,omitempty"`

	Command *CommandState `json:"command,omitempty"`

	Features []string `json:"features,omitempty"` // in the answer to a hello
}

type message struct {
	Version     int             `json:"version"`
	Op          string          `json:"op,omitempty"`
	Ref         Ref             `json:"ref,omitzero"`
	Deadline    Deadline        `json:"deadline,omitempty"`
	Process     string          `json:"process,omitempty"` // of exec: its description's name in the run's directory
	TTY         bool            `json:"tty,omitempty"`
	Descendants bool            `json:"descendants,omitempty"` // of exec: see ExecOptions
	Writes      bool            `json:"writes,omitempty"`      // of attach: the client has input
	Rotation    podlog.Rotation `json:"rotation,omitzero"`     // of fileLog
	Records     crilog.Target   `json:"records,omitzero"`      // in place of fileLog
	Tmpfs       string          `json:"tmpfs,omitempty"`
	Bytes       int64           `json:"bytes,omitempty"`
	Command     Command         `json:"command,omitzero"`
	Follow      Follow          `json:"follow,omitzero"`
	Signal      int             `json:"signal,omitempty"`
	Event       Event           `json:"event,omitzero"`
	Names       []string        `json:"files,omitempty"`

	files files
}

// takeLog leaves it to the caller to close the log's file.
func (m message) takeLog() Log {
	return Log{Records: m.Records, File: m.files.take(fileLog), Rotation: m.Rotation}
}

// Deadline is a time in nanoseconds of CLOCK_MONOTONIC, which all processes share and nobody sets.
type Deadline int64

// DeadlineAt errs on the early side if this process is held up.
func DeadlineAt(t time.Time) Deadline {
	now := monotonicNow()
	return now + Deadline(time.Until(t))
}

func monotonicNow() Deadline {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // the clock exists
	return Deadline(now.Nano())
}

type files map[string]*os.File

// take leaves it to the caller to close the file, which may be nil.
func (f files) take(name string) *os.File {
	defer delete(f, name)
	return f[name]
}

func (f files) close() {
	for _, file := range f {
		file.Close()
	}
}

// descriptor is Fd without its change to blocking mode, which would reach every process that has the file.
func descriptor(f *os.File) (fd int) {
	fd = -1
	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Control(func(d uintptr) { fd = int(d) })
	}
	return fd
}

// shortPath names a file in an open directory, since the address of a socket has at most 107 bytes.
func shortPath(dir *os.File, name string) string {
	return procfs.Path(os.Getpid(), "fd/"+strconv.Itoa(descriptor(dir))+"/"+name)
}

// send leaves out files that are nil.
func send(c *net.UnixConn, m message) error {
	var fds []int
	for name, f := range m.files {
		if f != nil {
			m.Names, fds = append(m.Names, name), append(fds, descriptor(f))
		}
	}

	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}

	// JSON makes six bytes of some.
	m.Version, m.Event.Error = Version, m.Event.Error[:min(len(m.Event.Error), maxMessage/8)]
	data, _ := json.Marshal(m) // plain fields
	_, _, err := c.WriteMsgUnix(data, rights, nil)
	runtime.KeepAlive(m.files)
	return err
}

const maxMessage = 8 << 10

func receive(c *net.UnixConn) (m message, err error) {
	data, fds, err := receivePacket(c)
	if err == nil {
		err = json.Unmarshal(data, &m)
	}
	if err == nil && len(fds) != len(m.Names) {
		err = errors.New("descriptors were lost; the process may have too many")
	}

	m.files = files{}
	for i, fd := range fds {
		if err != nil {
			unix.Close(fd)
		} else {
			m.files[m.Names[i]] = os.NewFile(uintptr(fd), m.Names[i])
		}
	}

	return m, err
}

func receivePacket(c *net.UnixConn) (data []byte, fds []int, err error) {
	data, control := make([]byte, maxMessage), make([]byte, unix.CmsgSpace(8*4))
	n, controlLen, _, _, err := c.ReadMsgUnix(data, control)
	if errors.Is(err, unix.ECONNRESET) {
		// A peer that leaves a message unread gives this first, and what it has sent after it.
		n, controlLen, _, _, err = c.ReadMsgUnix(data, control)
	}
	if err != nil {
		return nil, nil, err
	}

	messages, _ := unix.ParseSocketControlMessage(control[:controlLen]) // the kernel has written them
	for _, m := range messages {
		rights, _ := unix.ParseUnixRights(&m)
		fds = append(fds, rights...)
	}

	if n == 0 && len(fds) == 0 {
		err = io.EOF
	}

	return data[:n], fds, err
}
