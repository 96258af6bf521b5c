package mvcc

import (
	"iter"
	"sort"
)

// View is an immutable snapshot of a State. It is safe for concurrent use.
type View struct {
	Rev        uint64
	Floor      uint64 // the oldest revision that can be read, and the oldest in the history
	Keys       int
	Bytes      int64  // of live keys and values
	Memory     int    // bytes, of chunks
	Size       int64  // bytes that count towards the quota
	Version    uint16 // of the entries that the cluster writes
	Settings   Settings
	Applied    uint64 // log index
	Term       uint64 // of the entry applied last
	LeaderTerm uint64 // term of the last BeginTerm applied

	keyspace
	attached index
	expiring tree
	leases   leaseTree
	history  []ref
}

// View returns a view in O(1): the trees are copy-on-write. Its memory stays allocated while the view, or a Version
// from it, is reachable.
func (s *State) View() *View {
	return &View{
		Rev: s.rev, Floor: s.Floor(), Keys: s.live, Bytes: s.bytes, Memory: s.arena.size, Size: s.quotaUsage(),
		Version: s.format, Settings: s.currentSettings(),
		Applied: s.applied, Term: s.term, LeaderTerm: s.leaderTerm,
		keyspace: s.cloneKeyspace(), attached: s.attached.clone(), leases: s.leases.Copy(),
		expiring: s.expiring.clone(), history: s.historyRefs(),
	}
}

// Readable returns the view's oldest readable revision, which never changes, and whether rev is at or above it.
func (v *View) Readable(rev uint64) (oldest uint64, ok bool) { return v.Floor, rev >= v.Floor }

// Get returns a key at a readable revision, or the zero Version if it did not exist.
func (v *View) Get(key string, rev uint64) Version { return v.getAtRevision(key, rev) }

// Walk calls f with each key of a span at a readable revision, in order, until f returns false.
func (v *View) Walk(sp Span, rev uint64, reverse bool, f func(Version) bool) {
	v.walkSpan(sp, rev, reverse, f)
}

// Since yields the versions written after rev, including tombstones, by revision and key. rev must be at least Floor-1.
func (v *View) Since(rev uint64) iter.Seq[Version] {
	// Small enough to be inlined, so that a loop over it allocates nothing.
	return func(yield func(Version) bool) {
		for _, r := range v.historyAfter(rev) {
			if !yield(v.bases.resolve(v.table.versionAt(r))) {
				return
			}
		}
	}
}

// historyAfter searches from the end in growing steps, because watchers are seldom far behind and the history is long.
func (v *View) historyAfter(rev uint64) []ref {
	isAfter := func(i int) bool { return v.table.versionAt(v.history[i]).Mod() > rev }
	end, step := len(v.history), 1
	for ; step <= end && isAfter(end-step); step *= 2 {
		end -= step
	}
	start := max(end-step+1, 0)
	return v.history[start+sort.Search(end-start, func(i int) bool { return isAfter(start + i) }):]
}

// Previous returns the predecessor of a version from Since. It returns the zero Version if the key did not exist or the
// predecessor was compacted.
func (v *View) Previous(ver Version) Version {
	if ver.Mod() <= v.Floor {
		return Version{}
	}
	return v.visibleVersion(ver.previousRef(), v.Rev)
}

// Lease looks up a lease.
func (v *View) Lease(id int64) (Lease, bool) { return v.leases.Get(id) }

// Leases calls f with each lease until f returns false.
func (v *View) Leases(f func(Lease) bool) { v.leases.Scan(f) }

// Attached calls f with each key of a lease, in order, until f returns false.
func (v *View) Attached(id int64, f func(key string) bool) { v.attached.walkLeaseKeys(v.table, id, f) }

// FirstLeaseWithKeys returns the lowest lease, from an ID on, that has a key. It compares IDs as unsigned numbers.
func (v *View) FirstLeaseWithKeys(from int64) (id int64, ok bool) {
	first := leasePosition(v.table, from, "")
	v.attached.tree.root.ascendFrom(&first, func(it item) bool {
		id, ok = int64(it.rank), true
		return false
	})
	return id, ok
}

// LeaseCount returns the number of leases.
func (v *View) LeaseCount() int { return v.leases.Len() }

// NextConfigOp returns the next operation that the leader must propose, or nil. It first raises the entry version to
// common, the highest that all nodes support. From SettingsVersion on, it applies the settings want.
func (v *View) NextConfigOp(common uint16, want Settings) []byte {
	switch {
	case common > v.Version:
		return EncodeRaiseVersion(common)
	case v.Version < SettingsVersion: // older nodes do not know Configure
	case v.Settings != want:
		return EncodeConfigure(want)
	}
	return nil
}
