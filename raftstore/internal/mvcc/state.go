package mvcc

import (
	"time"
)

// Lease is the replicated part of a lease. Its timers are in package lease.
type Lease struct {
	ID     int64
	Serial uint64 // unique per grant, since an ID can be reused after its lease has ended
	TTL    time.Duration
	Left   time.Duration // remaining TTL at the last checkpoint; 0 if there is none or the lease was renewed since
	Owner  string        // the node that it was granted to
}

// session deduplicates the groups of one node: see ApplyGroup.
type session struct {
	seq   uint64 // of the last group applied
	index uint64 // log index of that group
}

// InitialHistoryBytes limits the history until a leader configures it. It never changes, since stored logs are replayed
// with it.
const InitialHistoryBytes = 64 << 20

// History and sessions are bounded, by the same rule on every node.
const (
	minHistory            = 1 << 16
	historyBytesPerChange = 1 << 10 // one change is retained per this many bytes of the limit
	maxSetting            = 1 << 60 // bytes
	maxSessions           = 1024
)

// State is the replicated state. One goroutine changes it; all others read views of it.
type State struct {
	arena    arena
	bases    baseTable
	keys     index // each key's newest version, including tombstones until they are purged
	attached index // the keys that have a lease, by lease and key
	expiring tree  // the keys that have an expiry, by expiry and key
	leases   leaseTree
	sessions map[uint64]session
	receipts receiptTable
	opened   uint64  // total sessions opened
	granted  uint64  // total leases granted
	touched  []int64 // leases granted or ended since TakeTouchedLeases

	log          []ref  // writes by revision and key: first those that await purging, then the history
	historyStart int    // index in log of the first write at or above floor
	atFloor      int    // number of writes at floor itself; they stay until it rises and count towards no limit
	historyBytes int64  // of the history above the floor
	rev, floor   uint64 // floor is the oldest readable revision: that of the last compaction, or 0
	live         int    // keys
	bytes        int64  // of live keys and values
	applied      uint64 // log index
	term         uint64 // of the entry applied last
	leaderTerm   uint64 // term of the last BeginTerm applied

	format            uint16 // entry version that the cluster writes
	quota             int64  // bytes; 0: none
	maxHistoryChanges int
	maxHistoryBytes   int64

	hashCheck      *Frozen // the state at the last HashCheck, until TakeHashCheck
	hashCheckIndex uint64

	defrag      defragCursor // not replicated: see defragmentChunks
	sharer      sharer
	prefetch    prefetcher
	attempts    []Attempt    // of the last group
	digits      []byte       // a buffer for addToKey
	decoded     []operation  // a buffer for ApplyGroup
	decodedTxns decodeBuffer // the transactions of decoded
}

// New returns an empty state, at revision 1.
func New() *State { return newState(defaultMemory()) }

func newState(m memory) *State {
	s := &State{
		arena:    newArena(m),
		leases:   newLeaseTree(),
		sessions: map[uint64]session{},
		receipts: receiptTable{clients: map[uint64]*clientReceipts{}},
		rev:      1,
		format:   FirstVersion,
	}

	s.applySettings(Settings{History: InitialHistoryBytes})
	return s
}

// liveKeyspace returns the current keys without cloning the index, for the writer's own reads.
func (s *State) liveKeyspace() keyspace { return keyspace{s.keys, s.arena.table, s.bases.list} }

// cloneKeyspace returns the current keys for readers, in O(1).
func (s *State) cloneKeyspace() keyspace {
	return keyspace{s.keys.clone(), s.arena.table, s.bases.list}
}

// historyRefs returns the writes at or above the floor.
func (s *State) historyRefs() []ref { return s.log[s.historyStart:] }

func (s *State) versionAt(r ref) Version { return s.arena.table.versionAt(r) }

// LastSequence returns the sequence number of a session's last applied group, and whether the session exists.
func (s *State) LastSequence(id uint64) (seq uint64, known bool) {
	x, known := s.sessions[id]
	return x.seq, known
}

// SetApplied records that a log entry of any type was applied.
func (s *State) SetApplied(index, term uint64) { s.applied, s.term = index, term }

// Status is the result code of an operation.
type Status byte

// The result codes.
const (
	OK          Status = iota
	Conflict           // conditions did not hold; Else was run
	NoLease            // a lease that it needs does not exist; nothing was done
	Future             // the revision is in the future
	Compacted          // the revision was compacted
	LeaseTaken         // a lease of that ID exists; nothing was done
	NoKey              // a key whose value or lease it would keep does not exist; nothing was done
	OverQuota          // a put was refused by the quota; nothing was done
	StaleTicket        // the receipt of an earlier copy may have been dropped; this copy was not applied
	ResultLost         // an earlier copy was applied, and its result was too large for a receipt
	NotNumber          // an add found a value that is no number; nothing was done
	Overflow           // an add would overflow; nothing was done
	KeyDue             // see EncodeTxnUnlessDue; nothing was done, and a ticket stays unused
)

// Outcome is what an operation did.
type Outcome struct {
	Status Status
	Rev    uint64  // the store's revision afterwards; for Compacted, the oldest readable one
	Res    *Result // a transaction's result, if requested
	Key    string  // for NoKey, NotNumber and Overflow

	// These are set with Res, unless it comes from a receipt.
	StoreSize   int64 // View.Size before the transaction
	HasWritten  bool
	IsTruncated bool // Res lacks operations, because they read too much; the writes are complete
}

// Result is what a transaction did.
type Result struct {
	Succeeded  bool
	FailedCond int    // otherwise, the index of the first condition that did not hold
	Rev        uint64 // the store's revision at the end of this transaction
	Ops        []OpResult
}

// OpResult is what an operation of a transaction did.
type OpResult struct {
	Read  []Version // the keys read, the previous versions, or the result of an add
	Count int       // of all keys in a span
	More  bool      // the limit cut the result short
	Txn   *Result
}

// ApplyGroup applies a group from the entry at index and term, and reports each operation's outcome to done, which may
// be nil. It returns the session ID, a new one if the group opens a session, or 0 if the group was ignored and always
// will be. An error means that the group cannot be decoded.
//
// A group is ignored if its session has already applied the same or a higher sequence number, or has been evicted;
// session IDs are never reused. So a group is applied at most once, even if it is sent twice, left behind by a deposed
// leader or overtaken. A node that sees one of its groups applied knows that its earlier pending ones never will be
// (Raft thesis, 6.3).
func (s *State) ApplyGroup(index, term uint64, g Group, done func(i int, o Outcome)) (uint64, error) {
	s.attempts = s.attempts[:0]
	id, seq := g.Session, g.Seq
	if id == 0 {
		if len(s.sessions) >= maxSessions {
			s.evictOldestSession()
		}
		s.opened++
		id, seq = s.opened, 0
	} else if last, known := s.LastSequence(id); !known || seq <= last {
		return 0, nil
	}

	s.sessions[id] = session{seq, index}
	s.decoded = s.decoded[:0]
	defer s.decodedTxns.release()

	// stored: v0.6.0. A leader of that release or an earlier one can give an entry the version from before a raise,
	// although its operations need the new one. To reject that entry would stop every replica for good.
	version := max(g.Version, s.format)
	for _, b := range g.Ops {
		op, err := decodeOperation(b, version, &s.decodedTxns)
		if err != nil {
			return 0, err
		}
		s.decoded = append(s.decoded, op)
	}
	defer clear(s.decoded) // they refer to the entry's memory

	s.prefetch.expectGroup(&s.keys, s.decoded)
	for i := range s.decoded {
		var out Outcome
		if o := &s.decoded[i]; o.ticket.Seq != 0 {
			out = s.applyOnce(index, term, o, done != nil)
		} else {
			out = s.applyOperation(index, term, o, done != nil)
		}
		s.noteAttempt(id, &s.decoded[i])
		if done != nil {
			done(i, out)
		}
	}

	s.trimHistory()
	s.reclaimMemory()
	return id, nil
}

// evictOldestSession drops the least recently used session. If its node is still running, it sees its next group
// ignored and opens a new session.
func (s *State) evictOldestSession() {
	id, low := uint64(0), ^uint64(0)
	for k, x := range s.sessions { // ties go to the lower ID, so map order does not matter
		if x.index < low || x.index == low && k < id {
			id, low = k, x.index
		}
	}
	delete(s.sessions, id)
}

// Version returns the entry version that the cluster writes.
func (s *State) Version() uint16 { return s.format }

// TakeHashCheck returns the state frozen by the last HashCheck and its log index, or nil if there was none since the
// previous call. The caller must release it.
func (s *State) TakeHashCheck() (*Frozen, uint64) {
	f := s.hashCheck
	s.hashCheck = nil
	return f, s.hashCheckIndex
}

func (s *State) applyOperation(index, term uint64, o *operation, wantResult bool) Outcome {
	switch o.kind {
	case Transaction:
		if o.now != 0 && s.dependsOnDueKey(o.txn, o.now) {
			return Outcome{Status: KeyDue, Rev: s.rev}
		}
		return s.applyTxn(o.txn, wantResult, o.ticket.Seq != 0)
	case BeginTerm:
		s.leaderTerm = term
	case Grant:
		if s.leaseExists(o.lease) {
			return Outcome{Status: LeaseTaken, Rev: s.rev}
		}
		s.granted++
		s.leases.Set(Lease{ID: o.lease, Serial: s.granted, TTL: time.Duration(o.ttl), Owner: o.owner})
		s.touched = append(s.touched, o.lease)
	case Revoke:
		if l, ok := s.leases.Get(o.lease); !ok || o.owner != "" && o.owner != l.Owner {
			return Outcome{Status: NoLease, Rev: s.rev}
		}
		s.revokeLease(o.lease)
	case Expire:
		if o.term == term { // otherwise a newer leader has restarted the timers
			for _, m := range o.leaseRefs {
				if l, ok := s.leases.Get(m.ID); ok && l.Serial == m.Serial {
					s.revokeLease(m.ID)
				}
			}
		}
	case Checkpoint:
		if o.term == term { // otherwise it may undercut a renewal by a newer leader
			for _, m := range o.leaseRefs {
				if l, ok := s.leases.Get(m.ID); ok && l.Serial == m.Serial {
					l.Left = min(max(m.Left, 0), l.TTL)
					s.leases.Set(l)
				}
			}
		}
	case ExpireKeys:
		if o.term == term { // otherwise its time may come from clocks that have been corrected since
			s.expireKeys(o.now, o.limit)
		}
	case Compact:
		if o.rev > s.rev {
			return Outcome{Status: Future, Rev: s.rev}
		}
		if o.rev <= s.floor {
			return Outcome{Status: Compacted, Rev: max(s.floor, 1)}
		}
		s.compactHistory(o.rev)
	case Advance:
		s.AdvanceRevision(o.rev)
	case RaiseVersion:
		s.format = max(s.format, uint16(o.version))
	case Configure:
		s.applySettings(o.settings)
	case HashCheck:
		if old, _ := s.TakeHashCheck(); old != nil {
			old.Release()
		}
		s.hashCheck, s.hashCheckIndex = s.Freeze(), index
	}

	return Outcome{Rev: s.rev}
}

// TakeTouchedLeases returns the leases granted or ended since the last call. Views made afterwards reflect these
// changes.
func (s *State) TakeTouchedLeases() []int64 {
	t := s.touched
	s.touched = nil
	return t
}

func (s *State) leaseExists(id int64) bool {
	_, ok := s.leases.Get(id)
	return ok
}

// revokeLease ends a lease and deletes its keys, in one revision.
func (s *State) revokeLease(id int64) {
	if _, ok := s.leases.Delete(id); !ok {
		return
	}

	s.touched = append(s.touched, id)
	var keys []string
	s.attached.walkLeaseKeys(s.arena.table, id, func(key string) bool { keys = append(keys, key); return true })

	w := txnWriter{s: s, rev: s.rev + 1}
	for _, k := range keys {
		w.deleteKey(k)
	}

	s.rev = w.currentRevision()
}
