package copier

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"runtime"
	"runtime/debug"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/session"
)

const (
	// memoryStep is how many bytes are written between two looks at the cgroups.
	memoryStep = 1 << 20
	// memoryMargin stays free, so that a copy is refused before the kernel kills a process for it.
	memoryMargin = 4 << 20
	// entryCost is about what a file costs a tmpfs beyond its bytes: an inode, and the rest of its last page.
	entryCost = 6 << 10
)

// writtenToMemory counts the bytes of all calls, since those use up the same room.
var writtenToMemory atomic.Int64

// memoryAccount makes what a call writes to a tmpfs count against the pod, even if the copier began outside the pod's
// cgroup. The kernel charges a page to the cgroup of the process that first writes it.
type memoryAccount struct {
	turn      *turn
	group     cgroup.Path
	hasJoined bool
	credit    int64 // what writtenToMemory may reach
}

// charge comes before a write of at most memoryStep.
func (a *memoryAccount) charge(bytes int64) (err error) {
	if writtenToMemory.Add(bytes) > a.credit {
		a.turn.without(func() { err = a.renewCredit() })
	}
	return cmp.Or(a.turn.err, err)
}

func (a *memoryAccount) renewCredit() error {
	if !a.group.HasRoom(memoryStep+memoryMargin, 0) {
		return fmt.Errorf("the place is in memory, and the pod has too little left: %w", session.ErrLimit)
	}

	if !a.hasJoined {
		// If the pod runs out all the same, the copy is to end rather than a container.
		setOOMScore(os.Getpid(), killedFirst)
		if err := a.group.Charge(os.Getpid()); err != nil {
			return fmt.Errorf("joining the pod's cgroup: %s", err.Error()) // its errno says nothing of the user's file
		}
	}

	a.hasJoined, a.credit = true, writtenToMemory.Load()+memoryStep
	return nil
}

// chargedWriter writes to a file of a tmpfs.
type chargedWriter struct {
	to      io.Writer
	account *memoryAccount
}

func (w chargedWriter) Write(p []byte) (int, error) {
	if err := w.account.charge(int64(len(p))); err != nil {
		return 0, err
	}
	return w.to.Write(p)
}

// heap is the copier's own memory. A page stays charged to the pod for which it was first used, until it is given back.
type heap struct{ allocatedAtShrink atomic.Uint64 }

// shrink lets a little garbage stay, since a collection costs more than a small call.
func (h *heap) shrink() {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	if stats.TotalAlloc-h.allocatedAtShrink.Load() < 512<<10 {
		return
	}

	h.allocatedAtShrink.Store(stats.TotalAlloc)
	runtime.GC() // the buffers of a sync.Pool outlast one collection
	debug.FreeOSMemory()
}
