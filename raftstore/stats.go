package raftstore

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Stats is a snapshot of a node's status and counters.
type Stats struct {
	Name    string
	ID      string // the node's name and a random number; it changes if the directory is wiped
	Cluster string // the cluster's ID; "" if there is none yet
	Leader  string // the leader's name; "" if none is known
	Leading bool
	Term    uint64
	Waiting string // what the node waits for before it can serve; "" if it is ready
	Voters  int
	Peers   int // voters and learners

	// HealthyVoters and FailureTolerance are those of [Store.Quorum]. Both are 0 while that view is unknown.
	HealthyVoters    int
	FailureTolerance int

	DiskFull bool // writes fail with ErrDiskFull
	Synced   bool // [Local] reads do not wait; it stays true until the node stops

	Revision Revision
	Oldest   Revision // the oldest revision that can be read
	Keys     int
	Expiring int   // keys with a TTL
	Bytes    int64 // of live keys and values
	Memory   int   // off-heap bytes for keys, values and history; what similar values share is on the heap
	Size     int64 // bytes that count against Config.Quota
	Quota    int64 // the quota in effect, in bytes; 0 for none
	Leases   int
	Watchers int    // running calls of Watch and History
	Applied  uint64 // log index
	Commit   uint64 // log index, as far as this node knows

	Entries       uint64 // log entries applied
	Operations    uint64 // operations applied
	Proposed      uint64 // log entries that this node proposed
	Retried       uint64 // operations sent again after the first attempt was known to be lost
	Unknown       uint64 // operations that ended with ErrUnknownOutcome
	Shed          uint64 // writes that ended with ErrOverloaded
	Rounds        uint64 // read-index rounds
	RoundsServed  uint64 // reads that these rounds served
	Snapshots     uint64 // taken
	Restored      uint64 // snapshots loaded, at Open or from the leader
	LogBytes      int64  // applied since the last snapshot
	QueuedOps     int    // operations that wait to be sent to the leader
	LogBatches    uint64 // durable writes of the log
	Connections   int    // to and from nodes
	Clients       int    // connected: see package client
	FreshContacts int    // peers heard from within four heartbeat timeouts

	// Relists counts the watches and caches that had to read their whole range again, because changes were compacted
	// before they got them: each Reset of a Watch of this node or of its clients, and each CompactedError of
	// [Store.History], which etcd's clients get too.
	Relists uint64

	RejectedClients uint64 // connections of clients beyond the limit, which follows the limit on file descriptors

	PeersRefused uint64 // invalid peers that Discover ignored
	// Denied counts what this node has rejected with ErrDenied: the calls and connections of clients other than guests,
	// the connections of nodes without an entry in Permissions, and, as leader, forwarded operations.
	Denied uint64

	// RefusedCertificates, RefusedClusters and RefusedVersions count the inbound and outbound connections that were
	// refused, by cause.
	RefusedCertificates uint64 // ErrCertificate
	RefusedClusters     uint64 // ErrCluster
	RefusedVersions     uint64 // ErrVersion

	NameConflicts int  // other running nodes with this node's name; on the leader, duplicates of any name
	NameTaken     bool // this node has run beside an earlier one with its name, and gets no vote with this directory

	// DirBytes is the size of the files in Config.Dir. DiskFreeBytes and DiskBytes are the free space and the capacity
	// of their file system, or both 0 if unknown, as on Windows. All are measured every 10 s. If Config.FS is no
	// wal.UsageFS, only the size of the log is known.
	DirBytes, DiskFreeBytes, DiskBytes int64

	SnapshotsFailed uint64    // attempts; the log grows until one succeeds
	Fsync           Histogram `prom:"omit=Sum"` // the LogWrites of [IOStats]

	// ClockSkew is the largest proven difference between the leader's clock and another voter's. It is 0 on followers.
	// Unless TTLs are being set, it can be a second too low.
	ClockSkew time.Duration

	// CertificateExpiry is when the first of this node's certificates expires, and CAExpiry is when the first of their
	// intermediates and roots does. Both follow a renewal within a minute. They are zero if nothing expires, as without
	// TLS or with a shared secret.
	CertificateExpiry, CAExpiry time.Time
	// CertificateExpiring means that one of those certificates has expired, or has less than a tenth of its life and
	// less than 30 days left. The log then warns.
	CertificateExpiring bool
}

// Stats returns the node's status and counters.
func (s *Store) Stats() Stats {
	n := s.node
	v, l, m, refusals := n.fsm.View(), n.leadership.Load(), n.fsm.Stats(), n.rpc.Refusals()
	st := Stats{
		Name:                n.cfg.Name,
		ID:                  string(n.id),
		Leader:              l.leader.Name(),
		Leading:             l.self,
		Term:                l.term,
		Waiting:             s.peers.bootstrapper.WaitingFor(),
		FreshContacts:       len(s.peers.bootstrapper.RecentPeers()),
		Revision:            v.Rev,
		Oldest:              v.Floor,
		Keys:                v.Keys,
		Expiring:            v.ExpiringKeys(),
		Bytes:               v.Bytes,
		Memory:              v.Memory,
		Size:                v.Size,
		Quota:               int64(v.Settings.Quota),
		Leases:              v.LeaseCount(),
		Watchers:            n.fsm.Hub.Count(),
		Relists:             n.fsm.Hub.Relists.Load(),
		Applied:             v.Applied,
		Commit:              max(n.raft.CommitIndex(), v.Applied),
		Synced:              n.replica.isSynced(),
		Entries:             m.Entries,
		Operations:          m.Ops,
		Proposed:            s.writes.proposed.Load(),
		Denied:              n.denials.countDenied() + n.rpc.DeniedNodes.Load(),
		Snapshots:           s.snapshots.taken.Load(),
		SnapshotsFailed:     s.snapshots.failed.Load(),
		Fsync:               readHistogram(&n.logs.AppendTimes),
		ClockSkew:           n.skew.largestSkew(),
		Restored:            m.Restored,
		LogBytes:            m.LogBytes,
		LogBatches:          n.dir.Log.Stats().Batches,
		Connections:         n.rpc.Connections(),
		Clients:             n.rpc.Sessions(),
		RejectedClients:     n.rpc.RejectedClients.Load(),
		PeersRefused:        s.peers.invalidHints.Load(),
		RefusedCertificates: refusals.Certificate,
		RefusedClusters:     refusals.Cluster,
		RefusedVersions:     refusals.Version,
	}
	if c := n.dir.Identity.Get().Cluster; !c.IsZero() {
		st.Cluster = c.String()
	}

	for _, m := range n.raftServers() {
		st.Peers++
		if m.Suffrage == raft.Voter {
			st.Voters++
		}
	}

	quorum := s.Quorum()
	st.HealthyVoters = quorum.HealthyVoters()
	st.FailureTolerance = quorum.FailureTolerance()

	usage, expiry := s.snapshots.usage.Load(), s.snapshots.expiry.latest.Load()
	st.DirBytes, st.DiskFreeBytes, st.DiskBytes = usage.Used, usage.Free, usage.Total
	st.CertificateExpiry, st.CAExpiry = expiry.Leaf, expiry.CA
	st.CertificateExpiring = expiry.IsDue(n.certificateTime())

	st.DiskFull = n.space.isFull.Load()
	st.QueuedOps, st.Retried, st.Unknown = s.writes.queue.Stats()
	waiting, shed := s.writes.gate.Stats()
	st.QueuedOps, st.Shed = st.QueuedOps+waiting, shed+s.writes.lag.shed.Load()+s.life.shedUpdates.Load()
	st.Rounds, st.RoundsServed = s.reads.rounds.roundCounts()
	st.NameConflicts, st.NameTaken = s.peers.names.countConflicts(), n.dir.HasVerdict(datadir.NameTaken)
	return st
}
