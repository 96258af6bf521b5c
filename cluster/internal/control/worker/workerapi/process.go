package workerapi

import (
	"net/netip"

	"github.com/clusterparts/clusterparts/raftstore"
)

// HolderRequest names a request of package peer. A server sends a [Rival], and the worker answers with its [Process].
const HolderRequest = "holder"

// Process tells apart the processes that have one worker's key.
type Process struct {
	ID    string            `json:"id"`              // random, and new each time that the worker is opened
	Lease raftstore.LeaseID `json:"lease,omitempty"` // of its latest session, or 0
}

// Excludes reports whether p has had a lease, and is another process than other.
func (p Process) Excludes(other Process) bool { return p.Lease != 0 && p.ID != other.ID }

// Rival is a process that wants a worker's lease.
type Rival struct {
	Process
	From netip.Addr `json:"from"` // as its server sees it
}
