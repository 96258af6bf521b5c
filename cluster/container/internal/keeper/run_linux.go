package keeper

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"golang.org/x/sys/unix"
)

// killPatience is how long a killed process may take to end before it is reported. One that takes longer is stuck in
// the kernel.
const killPatience = 2 * time.Second

// killedStartPatience is how long the runtime may go on starting a container that has been killed.
const killedStartPatience = 5 * time.Second

var (
	errKilled  = errors.New("it was killed")
	errExpired = errors.New("its deadline has passed")
	errAbsent  = errors.New("it was never started, or before the machine was")
)

// run is one run of a container, from its start until its directory is removed.
type run struct {
	server  *server
	ref     Ref
	dir     string
	place   fs.FileInfo // of dir
	plan    Plan
	streams streams
	freezer freezer
	doomed  context.Context // ends when it is to be killed
	kill    context.CancelCauseFunc

	commands commandTable

	begun    chan struct{} // then these four are set
	process  *process
	startErr error
	adopted  bool
	mountNS  *os.File // see holdMountNS; may be nil

	over chan struct{} // nothing runs, and exit is set unless startErr is
	exit Exit

	// Held across the runtime's kill and delete, so that none writes to a directory that is being removed.
	calling sync.Mutex

	mu       sync.Mutex
	released bool // its program may have begun
	watchdog *time.Timer
}

func (r *run) path(name string) string { return filepath.Join(r.dir, name) }

// launch follows a run in the background, from begin, which starts or finds its process, to its end.
func (r *run) launch(begin func() error) {
	r.server.busy.RLock()
	go func() {
		r.startErr = begin()
		close(r.begun)
		r.server.busy.RUnlock()

		r.live()
	}()
}

// live follows a run that has begun to its end.
func (r *run) live() {
	if r.process != nil {
		stop := context.AfterFunc(r.doomed, func() {
			r.process.signal(unix.SIGKILL)
			r.plan.Cgroup.KillFrozen()
		})
		if r.startErr != nil {
			r.kill(r.startErr)
		}
		<-r.process.ended
		stop()
	}

	r.server.busy.RLock()
	defer r.server.busy.RUnlock()
	defer close(r.over)

	if r.startErr == nil && !readJSON(r.path(exitFile), &r.exit) {
		r.exit = r.process.exit
		r.exit.OOMKilled = r.hasEndedForMemory(r.exit.Code)
		r.exit.BelowLimit = r.exit.OOMKilled && !r.plan.Cgroup.HasHitLimit(cgroup.LimitMark{})
		r.exit.Expired = r.exit.Code == killedCode && errors.Is(context.Cause(r.doomed), errExpired)
		_ = writeJSON(r.path(exitFile), r.exit) // on a full disk only this keeper knows it
	}

	r.server.reach("ended")
	r.destroy()
	r.commands.close()
	r.streams.close()
}

func (r *run) start(p *pod, fromNode files) error {
	defer fromNode.close()
	if r.plan.Runtime == "" {
		return errAbsent
	}

	if err := r.server.prepareSandbox(p, r, fromNode[fileNetNS]); err != nil {
		return err
	}

	if r.plan.PIDsOf != "" {
		var err error
		fromNode["pid"], err = r.server.openPIDNS(Ref{r.ref.Pod, r.plan.PIDsOf})
		if err != nil {
			return err
		}
	}

	if err := r.withMounts(p, fromNode, r.create); err != nil {
		return err
	}

	if err := r.checkUserNamespace(p); err != nil {
		return err
	}

	r.server.reach("created")
	r.holdMountNS()
	id := processID{r.process.pid, procfs.ReadStat(r.process.pid).Start}
	if err := writeJSON(r.path(processFile), id); err != nil {
		return fmt.Errorf("recording the container's process: %w", err)
	}

	r.server.reach("recorded")
	if err := r.release(); err != nil {
		_ = os.Remove(r.path(processFile)) // if it stays, the next keeper takes the run for lost
		return err
	}

	r.server.reach("started")
	return nil
}

// openPIDNS refuses a run that is being killed, as prepareSandbox does with those of an earlier keeper.
func (s *server) openPIDNS(ref Ref) (*os.File, error) {
	if r, err := s.running(ref); err == nil && !r.adopted && r.doomed.Err() == nil {
		if ns, err := os.Open(procfs.Path(r.process.pid, "ns/pid")); err == nil && !chans.IsClosed(r.process.ended) {
			return ns, nil
		} else if err == nil {
			ns.Close()
		}
	}
	return nil, errors.New("the container whose processes it is to see has ended")
}

func (r *run) create() (err error) {
	stdio := files{}
	defer stdio.close()

	for _, name := range r.fifos() {
		// Any user may open it, as /dev/stdout needs. The container has both ends, so that it survives the time without
		// a keeper.
		if err := errors.Join(unix.Mkfifo(r.path(name), 0o666), os.Chmod(r.path(name), 0o666)); err != nil {
			return fmt.Errorf("making the container's %s: %w", name, err)
		}
		fd, err := unix.Open(r.path(name), unix.O_RDWR|unix.O_CLOEXEC, 0) // os would make it non-blocking
		if err != nil {
			return fmt.Errorf("opening the container's %s: %w", name, err)
		}
		stdio[name] = os.NewFile(uintptr(fd), name)
	}

	if err := r.openFIFOs(); err != nil {
		return err
	}

	if r.plan.StdinOnce && stdio[fileStdin] != nil { // with both ends it would never see the end
		fd, err := unix.Open(r.path(fileStdin), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("opening the container's stdin for reading: %w", err)
		}
		stdio[fileStdin].Close()
		stdio[fileStdin] = os.NewFile(uintptr(fd), fileStdin)
	}

	name := newSpawnName()
	defer os.Remove(r.path(name + pidSuffix)) //nolint:errcheck // it goes with the run's directory

	var terminal *os.File
	r.process, terminal, err = r.spawn(r.doomed, name, 0, stdio, r.plan.TTY, "create", "--bundle", r.dir)
	if terminal != nil {
		r.streams.setInput(fileTerminal, terminal)
		r.streams.copyFrom(fileStdout, terminal)
	}

	return err
}

func (r *run) fifos() []string {
	switch {
	case r.plan.TTY:
		return nil
	case r.plan.Stdin && (!r.plan.StdinOnce || !r.adopted): // otherwise it has ended with the earlier keeper
		return []string{fileStdout, fileStderr, fileStdin}
	}
	return []string{fileStdout, fileStderr}
}

func (r *run) openFIFOs() error {
	for _, name := range r.fifos() {
		mode := os.O_RDONLY
		if name == fileStdin {
			mode = os.O_WRONLY
		}

		f, err := os.OpenFile(r.path(name), mode|unix.O_NONBLOCK, 0)
		if err != nil {
			return fmt.Errorf("connecting to the container's %s: %w", name, err)
		}

		if name == fileStdin {
			r.streams.setInput(name, f)
		} else {
			r.streams.copyFrom(name, f)
		}
	}

	return nil
}

// release lets the program of a created container begin.
func (r *run) release() error {
	r.mu.Lock()
	r.released = r.doomed.Err() == nil
	released := r.released
	r.mu.Unlock()

	if !released {
		return context.Cause(r.doomed)
	}

	// crun waits for ever if the process dies just before crun opens its FIFO. But the runtime is not cut short at
	// once: crun mounts itself for a moment as it begins, and would leave that on the machine.
	starting, giveUp := context.WithCancel(context.Background())
	defer giveUp()
	defer context.AfterFunc(r.doomed, func() {
		r.process.signal(unix.SIGKILL)
		retry.Sleep(starting, killedStartPatience)
		giveUp()
	})()

	if err := r.callRuntime(starting, nil, "start", r.ref.ID()); r.doomed.Err() == nil {
		return err
	}

	return nil // it may have begun
}

// adopt takes over what an earlier keeper has left.
func (r *run) adopt() (err error) {
	var id processID
	if readJSON(r.path(exitFile), new(Exit)) {
		return nil
	}
	if r.plan.Boot != bootid.Read() || !readJSON(r.path(processFile), &id) || id.PID <= 1 {
		return errAbsent
	}

	r.process, err = adoptProcess(id)
	if err != nil || chans.IsClosed(r.process.ended) {
		return err
	}

	r.adopted = true
	r.adoptBackgroundOutput()
	r.adoptFreezer()
	r.holdMountNS()
	_ = r.openFIFOs() // it may have closed its input
	_ = r.release()   // fails unless that keeper died just before it

	r.killLostExecutions()
	r.adoptCommands()
	return nil
}

// isLoose reports whether neither a cgroup nor a PID namespace holds the run's processes together.
func (r *run) isLoose() bool { return r.plan.Cgroup == "" && r.plan.SharesPIDs }

// holdMountNS lets the keeper find the processes of a loose run. It is also for a kept layer, whose last unmount syncs
// the whole disk: a process that did so as it ends would seem to be stuck.
func (r *run) holdMountNS() {
	if r.isLoose() || r.ref.IsKept() {
		r.mountNS, _ = os.Open(procfs.Path(r.process.pid, "ns/mnt")) // it may have ended
	}
}

// findMountNS is for a run whose first process had ended before this keeper came. The others still have its writable
// layer as their root.
func (r *run) findMountNS() {
	for _, pid := range procfs.PIDs() {
		ns, err := os.Open(procfs.Path(pid, "ns/mnt"))
		if err != nil { // it has ended, or is another user's
			continue
		}

		if hasLayerAsRoot(pid, r.ref) && isMountNSOf(ns, pid) {
			r.mountNS = ns
			return
		}

		ns.Close()
	}
}

func isMountNSOf(ns *os.File, pid int) bool {
	own, err := ns.Stat()
	other, otherErr := os.Stat(procfs.Path(pid, "ns/mnt"))
	return err == nil && otherErr == nil && os.SameFile(own, other)
}

// stop asks the container to end. One whose program has not begun is killed.
func (r *run) stop() {
	r.server.busy.RLock()
	defer r.server.busy.RUnlock()

	r.mu.Lock()
	if !r.released && !readJSON(r.path(processFile), new(processID)) {
		r.kill(errKilled)
	}
	r.mu.Unlock()

	<-r.begun
	r.thawForGood()

	r.calling.Lock()
	defer r.calling.Unlock()

	if r.process == nil || chans.IsClosed(r.process.ended) {
		return
	}

	// It goes through the runtime, since the process may be only a sandbox's.
	if r.callRuntime(context.Background(), nil, "kill", r.ref.ID(), cmp.Or(r.plan.StopSignal, "SIGTERM")) != nil {
		r.process.signal(unix.SIGTERM)
	}
}

// renew sets the time at which a Tethered run is killed.
func (r *run) renew(deadline Deadline) {
	if !r.plan.Tethered {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if r.watchdog != nil {
		r.watchdog.Stop()
	}

	if left := time.Duration(deadline - monotonicNow()); left > 0 {
		r.watchdog = time.AfterFunc(left, func() { r.kill(errExpired) })
	} else {
		r.kill(errExpired)
	}
}

// destroy removes all of the run but its directory, also what a runtime has left that was killed itself.
func (r *run) destroy() {
	r.calling.Lock()
	defer r.calling.Unlock()

	if r.plan.Runtime == "" {
		return
	}
	if r.plan.Boot == bootid.Read() { // or the runtime could take another process for the container
		_ = r.callRuntime(context.Background(), nil, "delete", "--force", r.ref.ID()) // it may know none
	}

	_ = os.RemoveAll(filepath.Join(r.stateDir(), r.ref.ID()))
	if r.isLoose() && r.mountNS == nil {
		r.findMountNS()
	}

	_ = r.killRemains() // remove tries again, and reports it
	r.mountNS.Close()
}

func (r *run) killRemains() (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), killPatience)
	defer cancel()
	for wait := (retry.Backoff{First: time.Millisecond, Max: 50 * time.Millisecond}); ; {
		if err = errors.Join(r.plan.Cgroup.Destroy(), r.killByMountNS()); err == nil || !retry.Sleep(ctx, wait.Next()) {
			return err
		}
	}
}

func (r *run) killByMountNS() (err error) {
	if _, err := r.mountNS.Stat(); err != nil || !r.isLoose() { // it has none, or none any more
		return nil
	}
	for _, pid := range procfs.PIDs() {
		if isMountNSOf(r.mountNS, pid) {
			_, err = unix.Kill(pid, unix.SIGKILL), stuckError(pid)
		}
	}
	return err
}

func stuckError(pid int) error {
	stat := procfs.ReadStat(pid)
	return fmt.Errorf("process %d (%s, in state %s) does not end after SIGKILL", pid, stat.Name, stat.State)
}

// awaitKilled follows kill. It returns when the run is over, or names the process that stays.
func (r *run) awaitKilled() error {
	<-r.begun
	if r.process != nil {
		select {
		case <-r.process.ended:
		case <-time.After(killPatience):
			return stuckError(r.process.pid)
		}
	}

	<-r.over
	return nil
}
