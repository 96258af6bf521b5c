package raftstore

import (
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// waitingFS waits while the process has no file descriptor left, where a failure would stop the node. Such a call has
// had no effect, so it is safe to repeat. To the rest of the node the wait is a disk that hangs: the node fails its
// probes, and a leader gives way if the other voters can do without it.
type waitingFS struct {
	wal.FS
	node *raftNode

	warnedAt atomic.Pointer[time.Time]
}

// Unwrap lets the directory find out whether it can ask the operating system for the free space.
func (f *waitingFS) Unwrap() wal.FS { return f.FS }

func (f *waitingFS) Create(name string) (file wal.File, err error) {
	f.retry(func() error { file, err = f.FS.Create(name); return err })
	return file, err
}

func (f *waitingFS) Open(name string) (file wal.File, err error) {
	f.retry(func() error { file, err = f.FS.Open(name); return err })
	return file, err
}

func (f *waitingFS) List(dir string) (names []string, err error) {
	f.retry(func() error { names, err = f.FS.List(dir); return err })
	return names, err
}

func (f *waitingFS) SyncDir(dir string) (err error) {
	f.retry(func() error { err = f.FS.SyncDir(dir); return err })
	return err
}

// retry gives up when the store stops. It does not wait during Open, whose caller could not cancel that.
func (f *waitingFS) retry(call func() error) {
	n := f.node
	for {
		err := call()
		if !platform.IsOutOfDescriptors(err) || !n.isOpen.Load() {
			return
		}

		if last := f.warnedAt.Load(); last == nil || time.Since(*last) >= time.Minute {
			f.warnedAt.Store(new(time.Now()))
			n.log.Warn("waiting for a file descriptor; raise the process's limit, or find the leak", "error", err)
		}

		if n.life.sleepUnlessStopped(n.life.ctx, n.cfg.HeartbeatTimeout/10) != nil {
			return
		}
	}
}
