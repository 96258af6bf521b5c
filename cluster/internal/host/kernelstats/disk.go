package kernelstats

import (
	"context"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/nodestats"
)

// diskPatience is how long a summary waits for the disk.
const diskPatience = 2 * time.Second

// Disk measures one file system. A disk that fails may never answer, and the other figures are most needed then. The
// zero value is ready, and is safe for concurrent use.
type Disk struct {
	stat func(dir string) *nodestats.Filesystem // default: statFilesystem

	mu      sync.Mutex
	pending *measurement // shared, so that a disk that hangs holds only one thread
}

type measurement struct {
	deadline time.Time
	done     chan struct{}
	result   *nodestats.Filesystem
}

// Measure returns the file system of dir, which is the same in each call. The result is nil if the disk does not answer
// in time, and then at once for as long as the disk hangs.
func (d *Disk) Measure(ctx context.Context, dir string) *nodestats.Filesystem {
	m := d.begin(dir)

	ctx, cancel := context.WithDeadline(ctx, m.deadline)
	defer cancel()

	select {
	case <-m.done:
	case <-ctx.Done():
		return nil
	}

	if m.result == nil {
		return nil
	}
	return new(*m.result) // another summary may have the same
}

func (d *Disk) begin(dir string) *measurement {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.pending != nil {
		return d.pending
	}
	if d.stat == nil {
		d.stat = statFilesystem
	}

	m := &measurement{deadline: time.Now().Add(diskPatience), done: make(chan struct{})}
	d.pending = m

	go func() { // nobody joins it, since nothing can interrupt the call
		defer close(m.done)
		m.result = d.stat(dir)

		d.mu.Lock()
		defer d.mu.Unlock()
		d.pending = nil
	}()

	return m
}
