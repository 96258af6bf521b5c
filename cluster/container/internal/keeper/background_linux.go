package keeper

import (
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/podpipe"
	"github.com/clusterparts/clusterparts/cluster/internal/procfs"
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

// awaitHangUp reports whether the last writer has closed a pipe or a terminal.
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
