package keeper

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"golang.org/x/sys/unix"
)

// The files of a process that the runtime makes begin with spawnPrefix and a random name. The name alone is the socket
// for a terminal.
const (
	spawnPrefix    = "spawn-"
	pidSuffix      = ".pid"   // the runtime writes it
	innerPIDSuffix = ".inner" // gVisor writes the pid that the command has in its kernel
	idSuffix       = ".id"    // of a command: empty before the runtime is called, and then an executionID

	runtimeLogPrefix = "runtime-"
)

func newSpawnName() string { return spawnPrefix + rand.Text()[:8] }

// execution is the process of a command. Its files let the next keeper kill it.
type execution struct {
	*process
	run      *run
	name     string   // of its files
	terminal *os.File // may be nil
	mark     Mark

	earlierOOMKills int64       // of the run, before the command
	wasKilled       atomic.Bool // by the keeper
}

type executionID struct {
	processID
	Mark Mark `json:"mark,omitempty"`
}

// serveExec runs a command that is killed when its client sends a message or hangs up.
func (s *server) serveExec(c *net.UnixConn, m message) error {
	r, err := s.running(m.Ref)
	if err != nil {
		return err
	}

	ctx := whileConnected(c)
	stdio := files{}
	for _, name := range []string{fileStdin, fileStdout, fileStderr} {
		stdio[name] = m.files.take(name)
	}

	m.Command.TTY = m.TTY
	if m.Descendants {
		m.Command.Mark = r.newMark()
	}

	e, err := r.execute(m.Process, m.Command, stdio)
	stdio.close()
	if err != nil {
		return err
	}

	m.files[fileTerminal] = e.terminal // it is closed with the message's files
	_ = send(c, message{Event: Event{PID: e.pid}, files: files{fileTerminal: e.terminal}})

	var sources []*os.File
	for name, source := range m.files {
		if m.Descendants && source != nil {
			sources = append(sources, m.files.take(name))
		}
	}

	exit := e.superviseUntil(ctx, sources)
	s.reach("command ended")
	answer(c, Event{Exit: &exit, IsQuiet: m.Descendants})
	e.removeFiles()

	// The client reads the rest of the output before it hangs up. Its first message may have been a kill.
	<-ctx.Done()
	<-whileConnected(c).Done()
	for _, source := range sources {
		r.commands.drain.add(source)
	}

	return nil
}

// superviseUntil returns when sources have the command's whole output. It kills the command if ctx ends before that.
func (e *execution) superviseUntil(ctx context.Context, sources []*os.File) Exit {
	killed := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(killed)
		_ = e.kill() // what stays ends with the container
	})

	exit := e.awaitExit()
	e.awaitQuiet(sources)
	if !stop() {
		<-killed
	}

	return exit
}

// isInGVisor reports whether the processes that the keeper sees only stand for those of the run.
func (r *run) isInGVisor() bool { return IsGVisor(r.plan.Runtime) }

// execute starts the process that a file in the run's directory describes, and removes that file. The caller closes
// the terminal.
func (r *run) execute(description string, c Command, stdio files) (*execution, error) {
	description = r.path(filepath.Base(description))
	defer os.Remove(description) //nolint:errcheck // it goes with the run's directory

	go cgroup.ExpectMove() // while the runtime starts

	e := &execution{run: r, name: newSpawnName(), mark: c.Mark, earlierOOMKills: r.plan.Cgroup.OOMKills()}
	r.commands.ooms.noteSurvivors(e.earlierOOMKills)

	args := []string{"exec", "--detach", "--process", description}
	if r.isInGVisor() {
		args = append(args, "--internal-pid-file", e.path(innerPIDSuffix))
	} else if c.TTY {
		args = append(args, "--tty")
	}

	id, err := os.OpenFile(e.path(idSuffix), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("recording the command's process: %w", err)
	}
	defer id.Close()

	// The runtime is not cut short, or it could leave a process that nobody knows.
	err = r.whileThawed(func() error {
		return r.withRunDir(func() (err error) {
			e.process, e.terminal, err = r.spawn(context.Background(), e.name, e.mark, stdio, c.TTY, args...)
			return err
		})
	})
	if err != nil {
		e.removeFiles()
		return nil, err
	}

	if c.TTY && r.isInGVisor() { // runsc does not take the size from the description
		ResizeTerminal(e.terminal, c.Size)
	}

	r.server.reach("command spawned")
	// On a full disk, the next keeper has the runtime's file.
	_ = json.NewEncoder(id).Encode(executionID{processID{e.pid, procfs.ReadStat(e.pid).Start}, e.mark})
	r.server.reach("command started")
	return e, nil
}

func (e *execution) path(suffix string) string { return e.run.path(e.name + suffix) }

// readInnerPID returns the pid that the command has in its container, or 0.
func (e *execution) readInnerPID() int {
	if e.run.isInGVisor() {
		return readPID(e.path(innerPIDSuffix))
	}

	pid, _ := strconv.Atoi(readStatus(e.pid, "NSpid")) // it may have ended
	return pid
}

func (e *execution) removeFiles() {
	for _, suffix := range []string{pidSuffix, innerPIDSuffix, idSuffix} {
		_ = unix.Unlink(e.path(suffix)) // it goes with the run's directory
	}
}

// signalGroup does nothing once the command has ended.
func (e *execution) signalGroup(signal unix.Signal) error {
	if !e.run.isInGVisor() {
		return e.run.server.reaper.signalGroup(e.process, signal)
	}

	e.run.calling.Lock()
	defer e.run.calling.Unlock()

	pid := readPID(e.path(innerPIDSuffix))
	if pid == 0 || chans.IsClosed(e.ended) { // runsc would take 0 for the container's own process
		return nil
	}

	if err := e.run.signalInGVisor(pid, signal); !chans.IsClosed(e.ended) {
		return err
	}

	return nil
}

// kill ends a command with its descendants. It waits only for those that have its mark.
func (e *execution) kill() error {
	e.wasKilled.Store(true)
	if e.run.isInGVisor() {
		_ = e.signalGroup(unix.SIGKILL) // it fails if the sandbox has ended
		e.signal(unix.SIGKILL)
	} else if !chans.IsClosed(e.ended) {
		e.killTree()
	}

	return e.run.killMarked(e.mark)
}

// readPID returns 0 unless the file names a process other than the first.
func readPID(path string) int {
	text, _ := os.ReadFile(path)
	if pid, _ := strconv.Atoi(strings.TrimSpace(string(text))); pid > 1 {
		return pid
	}
	return 0
}

// killLostExecutions ends the commands of a dead keeper, which has taken their streams and exit codes with it.
func (r *run) killLostExecutions() {
	for _, file := range r.listFiles(spawnPrefix) {
		if name, isCommand := strings.CutSuffix(file, idSuffix); isCommand {
			e := &execution{run: r, name: name}
			e.process, e.mark = e.findLostProcess()
			if e.process != nil {
				_ = e.kill() // what stays ends with the container
			}
		}
	}

	for _, file := range slices.Concat(r.listFiles(spawnPrefix), r.listFiles(runtimeLogPrefix)) {
		_ = os.Remove(r.path(file)) // it goes with the run's directory
	}
}

// findLostProcess returns nil if the command has no process.
func (e *execution) findLostProcess() (*process, Mark) {
	var id executionID
	if !readJSON(e.path(idSuffix), &id) {
		e.awaitLostRuntime()
		id.PID = readPID(e.path(pidSuffix))
		id.Start = procfs.ReadStat(id.PID).Start
		if !e.run.hasInMountNS(id.PID) && !e.isRuntime(id.PID) { // the pid may be another's by now
			return nil, 0
		}
	}

	if id.PID <= 1 || id.Start == "" {
		return nil, 0
	}

	p, _ := adoptProcess(id.processID) // then it ends with its container
	return p, id.Mark
}

// awaitLostRuntime waits for a runtime that was starting the command when its keeper died.
func (e *execution) awaitLostRuntime() {
	ctx, cancel := context.WithTimeout(e.run.doomed, killedStartPatience)
	defer cancel()

	// A process shows no arguments during an exec, as when crun starts its own copy, so one look is not enough.
	for misses := 0; misses < 3 && readPID(e.path(pidSuffix)) == 0; {
		if !slices.ContainsFunc(procfs.PIDs(), e.isRuntime) {
			misses++
		}
		if !retry.Sleep(ctx, 50*time.Millisecond) {
			return
		}
	}
}

// isRuntime reports whether a process is the runtime's exec for this command.
func (e *execution) isRuntime(pid int) bool {
	args, _ := os.ReadFile(procfs.Path(pid, "cmdline")) // it may have ended
	return bytes.Contains(args, []byte(e.path(pidSuffix)))
}

func (r *run) hasInMountNS(pid int) bool {
	ns, err := os.Open(procfs.Path(r.process.pid, "ns/mnt"))
	if err != nil {
		return false
	}
	defer ns.Close()

	return isMountNSOf(ns, pid)
}

// listFiles returns the names in the run's directory that have a prefix.
func (r *run) listFiles(prefix string) (names []string) {
	entries, _ := os.ReadDir(r.dir) // then it has none
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), prefix) {
			names = append(names, entry.Name())
		}
	}
	return names
}
