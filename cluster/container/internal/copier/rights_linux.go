package copier

import (
	"fmt"
	"math"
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
var fileCapabilities = map[string]uint64{
	"CAP_CHOWN":           1 << unix.CAP_CHOWN,
	"CAP_DAC_OVERRIDE":    1 << unix.CAP_DAC_OVERRIDE,
	"CAP_DAC_READ_SEARCH": 1 << unix.CAP_DAC_READ_SEARCH,
	"CAP_FOWNER":          1 << unix.CAP_FOWNER,
}

// assumeIDs gives the calling thread these IDs for files. The process stays the node's, so the user cannot trace it.
func (r Rights) assumeIDs() error {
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

	return nil
}

// restoreOwnRights gives the calling thread the rights of the process, but for further groups, which it never needs.
func restoreOwnRights() error {
	if err := useCapabilities(math.MaxUint64); err != nil {
		return err
	}
	return Rights{UID: os.Geteuid(), GID: os.Getegid()}.assumeIDs()
}

func (r Rights) capabilityBits() (bits uint64) {
	for _, name := range r.Capabilities {
		bits |= fileCapabilities[name]
	}
	return bits
}

// useCapabilities makes these the calling thread's only effective ones, as far as the process has them.
func useCapabilities(bits uint64) error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return os.NewSyscallError("capget", err)
	}

	sets[0].Effective = uint32(bits) & sets[0].Permitted
	sets[1].Effective = uint32(bits>>32) & sets[1].Permitted
	return os.NewSyscallError("capset", unix.Capset(&header, &sets[0]))
}

func (r Rights) hasID(id uint32) bool { return r.FirstID == 0 || id-uint32(r.FirstID) < userns.Size }

// hasOwnerOf reports whether the container's user namespace has the user and the group of a file.
func (r Rights) hasOwnerOf(f *os.File) bool {
	var stat unix.Stat_t
	return r.FirstID == 0 || unix.Fstat(int(f.Fd()), &stat) == nil && r.hasID(stat.Uid) && r.hasID(stat.Gid)
}

// innerID returns an ID of the node as the container sees it.
func (r Rights) innerID(id uint32) int {
	const nobody = 65534
	if !r.hasID(id) {
		return nobody
	}
	return int(id) - r.FirstID
}
