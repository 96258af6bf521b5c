package copier

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
)

// Rights are those of a process in the container, with the IDs as the node sees them.
type Rights struct {
	UID, GID     int
	Groups       []int
	Capabilities []string // such as "CAP_FOWNER"
	FirstID      int      // of the container's user namespace; 0 without one
}

// fileCapabilities are the only ones that a copier keeps. CAP_SYS_RESOURCE, above all, would lift quotas.
var fileCapabilities = map[string]uint32{
	"CAP_DAC_OVERRIDE":    1 << unix.CAP_DAC_OVERRIDE,
	"CAP_DAC_READ_SEARCH": 1 << unix.CAP_DAC_READ_SEARCH,
	"CAP_FOWNER":          1 << unix.CAP_FOWNER,
}

// assume gives the calling thread these rights to files. The process stays the node's, so the user cannot trace it.
func (r Rights) assume() error {
	if ids := userns.Current(); ids.MaySetGroups || !ids.Nested {
		if err := unix.Setgroups(r.Groups); err != nil {
			return os.NewSyscallError("setgroups", err)
		}
	}

	// These two report no failure. Only a further call tells what they have done.
	_ = unix.Setfsgid(r.GID)
	_ = unix.Setfsuid(r.UID)
	gid, _ := unix.SetfsgidRetGid(-1)
	uid, _ := unix.SetfsuidRetUid(-1)
	if uid != r.UID || gid != r.GID {
		return fmt.Errorf("the node cannot act as %d:%d", r.UID, r.GID)
	}

	return r.useCapabilities()
}

// useCapabilities makes these the calling thread's only effective ones.
func (r Rights) useCapabilities() error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return os.NewSyscallError("capget", err)
	}

	sets[0].Effective, sets[1].Effective = 0, 0
	for _, name := range r.Capabilities {
		sets[0].Effective |= fileCapabilities[name] & sets[0].Permitted
	}

	return os.NewSyscallError("capset", unix.Capset(&header, &sets[0]))
}

// hasOwnerOf reports whether the container's user namespace has the user and the group of a file.
func (r Rights) hasOwnerOf(f *os.File) bool {
	has := func(id uint32) bool { return id-uint32(r.FirstID) < userns.Size }

	var stat unix.Stat_t
	return unix.Fstat(int(f.Fd()), &stat) == nil && has(stat.Uid) && has(stat.Gid)
}

// withOwnRights calls f on another thread than the one that has assumed a user's rights. Go clones no thread from a
// locked one.
func withOwnRights(f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	<-done
}
