package copier

import (
	"fmt"
	"io"
	"os"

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

// memoryAccount makes what is written to a tmpfs count against the pod. The kernel charges a page to the cgroup of the
// process that first writes it. A move between cgroups takes milliseconds, so a copy to a disk does without.
type memoryAccount struct {
	group     cgroup.Path
	hasJoined bool
	credit    int64
}

// charge comes before a write of at most memoryStep.
func (a *memoryAccount) charge(bytes int64) (err error) {
	if a.credit < bytes {
		withOwnRights(func() { err = a.renewCredit() })
	}

	a.credit -= bytes
	return err
}

func (a *memoryAccount) renewCredit() error {
	if a.group.MemoryRoom() < memoryStep+memoryMargin {
		return fmt.Errorf("the place is in memory, and the pod has too little left: %w", session.ErrLimit)
	}

	if !a.hasJoined {
		// If the pod runs out all the same, the copy is to end rather than a container.
		_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0)
		if err := a.group.ChargeMemoryOf(os.Getpid()); err != nil {
			return fmt.Errorf("joining the pod's cgroup: %s", err.Error()) // its errno says nothing of the user's file
		}
	}

	a.hasJoined, a.credit = true, memoryStep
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
