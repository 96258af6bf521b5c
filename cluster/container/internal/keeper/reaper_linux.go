package keeper

import (
	"errors"
	"os"
	"os/signal"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"golang.org/x/sys/unix"
)

const killedCode = 128 + int(unix.SIGKILL)

// reaper is the only one that waits for children. A container becomes a child when its runtime ends, and may have ended
// before its pid is known.
type reaper struct {
	mu       sync.Mutex // held across wait4, so that a pid is not reused while somebody signals it
	children map[int]*process
	launches map[*launch]bool
}

// launch has the statuses of the unknown children that have ended since it began.
type launch struct{ statuses map[int]unix.WaitStatus }

// process is a child, or one that an earlier keeper has left.
type process struct {
	pid    int
	signal func(unix.Signal) // does nothing once it has ended
	ended  chan struct{}

	// These are set once ended is closed.
	exit         Exit
	diedOfSignal bool
}

func (p *process) end(status unix.WaitStatus) {
	p.exit.Code, p.diedOfSignal = status.ExitStatus(), status.Signaled()
	if p.diedOfSignal {
		p.exit.Code = 128 + int(status.Signal())
	}

	close(p.ended)
}

func newReaper() *reaper { return &reaper{children: map[int]*process{}, launches: map[*launch]bool{}} }

// start follows the tracking of the children that the keeper had before an upgrade, or their codes would be lost.
func (r *reaper) start() error {
	signals := make(chan os.Signal, 1)

	// With a handler for the other two they neither end the keeper, nor reach containers as ignored because of nohup.
	signal.Notify(signals, unix.SIGCHLD, unix.SIGHUP, unix.SIGINT)
	go func() {
		r.reap() // those that have ended during an upgrade
		for range signals {
			r.reap()
		}
	}()

	return os.NewSyscallError("prctl", unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
}

func (r *reaper) reap() {
	r.mu.Lock()
	defer r.mu.Unlock()

	for {
		var status unix.WaitStatus
		pid, _ := unix.Wait4(-1, &status, unix.WNOHANG, nil)
		if pid <= 0 {
			return
		}
		if status.Stopped() { // see delayProgram
			continue
		}

		if p := r.children[pid]; p != nil {
			delete(r.children, pid)
			p.end(status)
			continue
		}

		for l := range r.launches {
			l.statuses[pid] = status
		}
	}
}

// track returns the child that start makes, directly or through a runtime.
func (r *reaper) track(start func() (pid int, err error)) (*process, error) {
	l := &launch{statuses: map[int]unix.WaitStatus{}}
	r.mu.Lock()
	r.launches[l] = true
	r.mu.Unlock()

	pid, err := start()
	r.mu.Lock()
	defer r.mu.Unlock()

	delete(r.launches, l)
	if err != nil {
		return nil, err
	}

	p := &process{pid: pid, ended: make(chan struct{})}
	p.signal = func(s unix.Signal) {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.children[pid] == p {
			_ = unix.Kill(pid, s) // it is ours
		}
	}

	if status, hasEnded := l.statuses[pid]; hasEnded {
		p.end(status)
	} else {
		r.children[pid] = p
	}

	return p, nil
}

// signalGroup sends a signal to the process group of a child, unless the child has ended.
func (r *reaper) signalGroup(p *process, signal unix.Signal) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.children[p.pid] != p {
		return nil
	}

	receiver := p.pid // alone, if a runtime has left it in the keeper's group
	if group, err := unix.Getpgid(p.pid); err == nil && group > 1 && group != unix.Getpgrp() {
		receiver = -group
	}

	return os.NewSyscallError("kill", unix.Kill(receiver, signal))
}

// adoptProcess returns a process that is no child. It may have ended already.
func adoptProcess(id processID) (*process, error) {
	p := &process{
		pid:    id.PID,
		signal: func(unix.Signal) {},
		ended:  make(chan struct{}),
		exit:   LostExit,
	}

	fd, err := unix.PidfdOpen(id.PID, 0)
	if stat := procfs.ReadStat(id.PID); stat.Start == "" || stat.Start != id.Start || stat.State == "Z" {
		// After the open, so that the descriptor is of this one.
		if err == nil {
			unix.Close(fd)
		}
		close(p.ended)
		return p, nil
	}

	if err != nil {
		return nil, os.NewSyscallError("pidfd_open", err)
	}

	err = unix.SetNonblock(fd, true)
	f := os.NewFile(uintptr(fd), "pidfd")
	raw, rawErr := f.SyscallConn()
	if err = errors.Join(err, rawErr); err != nil {
		f.Close()
		return nil, err
	}

	p.signal = func(s unix.Signal) {
		_ = raw.Control(func(fd uintptr) { _ = unix.PidfdSendSignal(int(fd), s, nil, 0) })
	}

	go func() {
		defer close(p.ended)
		defer f.Close()

		_ = raw.Read(func(fd uintptr) bool {
			for {
				n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
				if !errors.Is(err, unix.EINTR) {
					return n > 0
				}
			}
		})
	}()

	return p, nil
}
