package keeper

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/base/podpipe"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
)

const (
	// A command's output ends when its descendants were idle at quietLooks looks in a row, or after quietPatience.
	quietLooks    = 3
	quietInterval = 10 * time.Millisecond
	quietPatience = time.Second

	// drainInterval is the least time between two reads of 32 KiB that are dropped for one container.
	drainInterval = 5 * time.Millisecond
)

// awaitQuiet follows the end of a command's process, and returns when sources have the command's whole output. A child
// such as tee may still pass some on, whereas a server holds the sources for ever, and soon idles.
func (e *execution) awaitQuiet(sources []*os.File) {
	isHeld := func(source *os.File) bool { return !awaitHangUp(source, quietInterval) }

	deadline := time.Now().Add(quietPatience)
	for looks := 0; looks < quietLooks && time.Now().Before(deadline) && slices.ContainsFunc(sources, isHeld); {
		looks++
		if slices.ContainsFunc(sources, hasUnread) || e.mayHaveBusyDescendants() {
			looks = 0
		}
	}
}

func (e *execution) mayHaveBusyDescendants() bool {
	if e.mark == 0 {
		return true
	}

	marked, _ := e.run.findMarked(e.mark)
	return slices.ContainsFunc(marked, isBusy)
}

// isBusy reports whether a thread of a process runs, or waits for a processor or a disk.
func isBusy(pid int) bool {
	threads, err := os.ReadDir(procfs.Path(pid, "task"))
	return err != nil || slices.ContainsFunc(threads, func(thread os.DirEntry) bool {
		id, _ := strconv.Atoi(thread.Name())
		state := procfs.ReadStat(id).State
		return state == "R" || state == "D"
	})
}

// awaitHangUp reports whether the last writer has closed a pipe or a terminal, or the last reader its end.
func awaitHangUp(source *os.File, patience time.Duration) bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(descriptor(source))}}, int(patience.Milliseconds()))
	return n > 0
}

func hasUnread(source *os.File) bool {
	fds := []unix.PollFd{{Fd: int32(descriptor(source)), Events: unix.POLLIN}}
	_, _ = unix.Poll(fds, 0) // then it has no events
	return fds[0].Revents&unix.POLLIN != 0
}

// drain drops what the descendants of a run's ended commands write, who would otherwise get SIGPIPE. The zero value
// works.
type drain struct {
	pace sync.Mutex // held across a sleep, since the pod does not pay for the keeper's CPU

	mu      sync.Mutex
	sources map[*os.File]bool
	closed  bool
}

// add takes a pipe or a terminal, and closes it after its last writer.
func (d *drain) add(source *os.File) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.closed || awaitHangUp(source, 0) {
		source.Close()
		return
	}

	if d.sources == nil {
		d.sources = map[*os.File]bool{}
	}
	d.sources[source] = true

	go func() {
		defer source.Close()

		_ = source.SetReadDeadline(time.Time{})
		podpipe.Copy(d, source)

		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.sources, source)
	}()
}

func (d *drain) Write(p []byte) (int, error) {
	d.pace.Lock()
	defer d.pace.Unlock()

	time.Sleep(drainInterval)
	return len(p), nil
}

func (d *drain) pass(passed *passedFiles) (sources []passedFile) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for source := range d.sources {
		sources = append(sources, passed.add(source))
	}
	return sources
}

// close follows the end of the run, whose processes may have handed their output to another container.
func (d *drain) close() {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.closed = true
	for source := range d.sources {
		source.Close()
	}
	clear(d.sources)
}

// adoptBackgroundOutput gives a reader again to the pipes that a dead keeper was draining.
func (r *run) adoptBackgroundOutput() {
	for _, pid := range r.listPIDs() {
		if mark, _ := readMark(pid); mark == 0 {
			continue
		}

		for _, stream := range []string{"fd/1", "fd/2"} {
			if source := reopenLostPipe(procfs.Path(pid, stream)); source != nil {
				r.commands.drain.add(source)
			}
		}
	}
}

// reopenLostPipe returns nil unless a process's descriptor is from Pipe, and has no reader.
func reopenLostPipe(path string) *os.File {
	// The container chooses the file, so nothing may reach its driver or file system before it is known.
	pipe, err := os.OpenFile(path, unix.O_PATH, 0)
	if err != nil {
		return nil
	}
	defer pipe.Close()

	if name, _ := os.Readlink(fdPath(pipe)); !strings.HasPrefix(name, "pipe:") {
		return nil
	}
	if info, err := pipe.Stat(); err != nil || info.Mode().Perm() != pipeMode {
		return nil
	}

	writer, err := os.OpenFile(fdPath(pipe), os.O_WRONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil
	}
	defer writer.Close()

	if !awaitHangUp(writer, 0) {
		return nil
	}

	reader, _ := os.OpenFile(fdPath(pipe), os.O_RDONLY|unix.O_NONBLOCK, 0) // then it stays lost
	return reader
}
