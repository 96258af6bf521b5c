package holder

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/bootid"
)

// script has the file as descriptor 3 and the lifeline as 4. Its arguments are the record, the number of polls and
// their interval. The holder runs in the background, so that it is no child of the program and needs no Wait. Sleep
// has a subshell, since dash would otherwise move its own descriptor 3 aside meanwhile.
const script = `{
	read -r _ <&4
	n=$2
	while [ -e "$1" ] && [ $n -gt 0 ] && (exec sleep $3 3<&-); do n=$((n - 1)); done
} >/dev/null 2>&1 &
echo $!`

const (
	heldDescriptor = 3
	recordVersion  = 1
)

// record names a holder. A process is that holder only if it has the same file, since process IDs are reused. The zero
// value names none.
type record struct {
	Version int    `json:"version"`
	Boot    string `json:"boot"`
	PID     int    `json:"pid"`
	Device  uint64 `json:"device"`
	Inode   uint64 `json:"inode"`
}

// readRecord takes a record that it cannot read for none. That holder then ends at its limit.
func readRecord(path string) record {
	var r record
	data, _ := os.ReadFile(path)
	if json.Unmarshal(data, &r) != nil || r.Version != recordVersion || r.Boot != bootid.Read() {
		return record{}
	}

	return r
}

// describeProcess returns the record that a process would have now.
func describeProcess(pid int) (record, error) {
	var stat unix.Stat_t
	if err := unix.Stat(fmt.Sprintf("/proc/%d/fd/%d", pid, heldDescriptor), &stat); err != nil {
		return record{}, fmt.Errorf("examining process %d: %w", pid, err)
	}

	device := uint64(stat.Dev) //nolint:unconvert // it has 32 bits on some systems
	return record{Version: recordVersion, Boot: bootid.Read(), PID: pid, Device: device, Inode: stat.Ino}, nil
}

func (r record) isAlive() bool {
	now, err := describeProcess(r.PID)
	return err == nil && now == r
}

// openProcess checks the holder after it has the descriptor, which then cannot mean another process.
func (r record) openProcess() (pidfd int, err error) {
	pidfd, err = unix.PidfdOpen(r.PID, 0)
	if err != nil {
		return 0, fmt.Errorf("opening process %d: %w", r.PID, err)
	}

	if !r.isAlive() {
		unix.Close(pidfd)
		return 0, fmt.Errorf("process %d has ended", r.PID)
	}

	return pidfd, nil
}

// copyFile returns the file that the holder has.
func (r record) copyFile() (*os.File, error) {
	pidfd, err := r.openProcess()
	if err != nil {
		return nil, err
	}
	defer unix.Close(pidfd)

	fd, err := unix.PidfdGetfd(pidfd, heldDescriptor, 0)
	if err != nil {
		return nil, fmt.Errorf("copying a descriptor from process %d, which needs the right to trace it: %w",
			r.PID, err)
	}

	return os.NewFile(uintptr(fd), "held"), nil
}

// end kills the holder, if there is one, and waits until the holder has closed its file.
func (r record) end() {
	pidfd, err := r.openProcess()
	if err != nil {
		return
	}
	defer unix.Close(pidfd)

	if unix.PidfdSendSignal(pidfd, unix.SIGKILL, nil, 0) != nil {
		return
	}

	const patience = 10_000 // milliseconds
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		_, err = unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, patience)
	}
}

// startHolder starts a holder and writes its record. The limit begins when the lifeline is closed. After an error there
// is neither a new holder nor a record.
func startHolder(file syscall.Conn, path string, limit time.Duration) (lifeline *os.File, err error) {
	watched, lifeline, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("making a pipe: %w", err), removeRecord(path))
	}
	defer watched.Close()

	pid, err := runScript(file, watched, path, limit)
	if err == nil {
		err = writeRecord(path, pid)
	}

	if err != nil {
		err = errors.Join(err, removeRecord(path))
		lifeline.Close() // without a record the holder ends at once
		return nil, err
	}

	return lifeline, nil
}

func runScript(file syscall.Conn, watched *os.File, path string, limit time.Duration) (pid int, err error) {
	held, err := duplicate(file)
	if err != nil {
		return 0, fmt.Errorf("duplicating a descriptor: %w", err)
	}
	defer held.Close()

	polls := strconv.FormatInt(int64(max(limit/pollInterval, 1)), 10)
	cmd := exec.Command("/bin/sh", "-c", script, "port-holder", path, polls, fmt.Sprint(pollInterval.Seconds()))
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=" + pathOfScript()}
	cmd.ExtraFiles = []*os.File{held, watched}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a terminal's signals are for the program alone

	out, err := cmd.Output()
	if err == nil {
		pid, err = strconv.Atoi(strings.TrimSpace(string(out)))
	}
	if err != nil {
		return 0, fmt.Errorf("starting a holder: %w", err)
	}

	return pid, nil
}

// pathOfScript also finds sleep on systems that keep their programs elsewhere.
func pathOfScript() string {
	const usual = "/usr/bin:/bin"
	sleep, err := exec.LookPath("sleep")
	if err != nil {
		return usual
	}

	return filepath.Dir(sleep) + ":" + usual
}

// duplicate avoids the method File of a listener, whose result makes the socket blocking when a process inherits it.
func duplicate(file syscall.Conn) (*os.File, error) {
	raw, err := file.SyscallConn()
	if err != nil {
		return nil, err
	}

	var copied int
	var copyErr error
	err = raw.Control(func(fd uintptr) { copied, copyErr = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
	if err := errors.Join(err, copyErr); err != nil {
		return nil, err
	}

	return os.NewFile(uintptr(copied), "held"), nil
}

// writeRecord first tries what the next program will do, since a socket that cannot be taken back would only be in that
// program's way. The record is not synced: no holder survives the machine.
func writeRecord(path string, pid int) error {
	r, err := describeProcess(pid)
	if err != nil {
		return err
	}

	trial, err := r.copyFile()
	if err != nil {
		return err
	}
	trial.Close()

	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}

	data, _ := json.Marshal(r) // plain fields
	return atomicfile.Write(path, data)
}

func createMemoryFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("key", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("creating a file in memory: %w", err)
	}

	return os.NewFile(uintptr(fd), "key"), nil
}
