package membership

import (
	"maps"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/membership/internal/identity"
)

const (
	maxPendingPublications = 4096 // published messages in the inbox; further ones are dropped
	maxQueuedBroadcasts    = 1024 // above this Publish fails, because gossip is slow and memory is finite
)

// inbox buffers the events from memberlist's callbacks. The callbacks run on memberlist's goroutines, mostly under its
// lock, so each only stores the latest value (at most one entry per boot) and wakes the event loop. After stopAccepting
// they store nothing.
type inbox struct {
	self          string
	wake          chan struct{} // capacity 1
	queue         broadcastQueue
	pushPullState func(isNew bool) []byte // our payload for a push/pull
	quietPeriod   time.Duration           // after this long without a change, view hashes should be equal
	onPingSent    func(seq uint32)
	onMalformed   func() // counts a malformed message
	auth          *identity.Authenticator
	meta          atomic.Pointer[[]byte]

	sawOtherMember atomic.Bool // a push/pull involved a member other than this one

	createdAt time.Time

	mu           sync.Mutex
	closed       bool
	updates      map[string]nodeUpdate
	records      map[string]attributeRecord
	intents      map[string]intent
	publications []publication
	seen         dedupWindows
	joined       bool   // a push/pull with another member has completed
	accused      bool   // another member suspects us
	repairAddr   string // address of a member whose view differs; empty: none

	coordinates *coordinateMap            // of live members
	admissions  map[string]admission      // nil without Config.Admit
	applicants  map[string]netip.AddrPort // boots that wait for Config.Admit
	up          map[string]uint64         // memberlist's live members, with the hash of name and meta
	suspicions  map[string]suspicion      // of live members
	suspects    int                       // number of suspicions with suspect set
	namesHash   uint64                    // hash of the live members' names
	stateHash   uint64                    // hash of their names, metas and suspicions
	intentsHash uint64                    // hash of recent intents
	changedAt   time.Time                 // last change of any of the hashes
	agreedAt    time.Time                 // last ack that had the same namesHash
	ackedAt     time.Time                 // last ack over UDP, however late

	accusations map[string]*accusation // against live members
	verdicts    map[string]verdict     // our own, on members that are down
	roll        map[uint32]rollEntry   // by the sequence number of their pings; nil unless a roll call runs
	unacked     map[uint32]bool        // the sequence numbers of the pings of examinations
	rollPings   uint32
}

func newInbox(self string, quiet time.Duration, wake chan struct{}) *inbox {
	in := &inbox{
		self: self, quietPeriod: quiet, createdAt: time.Now(), wake: wake,
		updates: map[string]nodeUpdate{}, records: map[string]attributeRecord{},
		intents: map[string]intent{}, seen: dedupWindows{}, coordinates: newCoordinateMap(self),
		up: map[string]uint64{}, suspicions: map[string]suspicion{},
		accusations: map[string]*accusation{}, verdicts: map[string]verdict{}, unacked: map[uint32]bool{},
	}

	in.queue = &memberlist.TransmitLimitedQueue{RetransmitMult: retransmitMult, NumNodes: in.countUpMembers}
	// memberlist's queue restarts its message ids whenever it is empty, even while messages are out to be put back, and
	// it treats two messages of equal length and id as one. This anchor is never sent, so the queue is never empty.
	in.queue.QueueBroadcast(&broadcast{name: "anchor", msg: unsendableMessage[:]})
	return in
}

func (in *inbox) countUpMembers() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return len(in.up)
}

func (in *inbox) wakeReader() { chans.Signal(in.wake) }

// inboxBatch is everything that arrived since the inbox was last read.
type inboxBatch struct {
	updates      map[string]nodeUpdate
	records      map[string]attributeRecord
	intents      map[string]intent
	publications []publication
	joined       bool
	accused      bool
	repairAddr   string
	hasSuspects  bool
}

func (in *inbox) takeBatch() inboxBatch {
	in.mu.Lock()
	defer in.mu.Unlock()

	met := in.joined && in.auth.RedeliveriesDone(time.Now())
	c := inboxBatch{
		in.updates, in.records, in.intents, in.publications, met, in.accused, in.repairAddr, in.suspects > 0,
	}
	in.publications = nil
	in.updates, in.records, in.intents = map[string]nodeUpdate{}, map[string]attributeRecord{}, map[string]intent{}
	in.joined, in.accused, in.repairAddr = in.joined && !met, false, ""
	return c
}

func (in *inbox) stopAccepting() {
	in.mu.Lock()
	in.closed = true
	in.mu.Unlock()
	in.queue.Reset()
}

// takeOverFrom closes the inbox of our previous boot, and inherits what does not depend on the boot.
func (in *inbox) takeOverFrom(old *inbox) {
	old.stopAccepting()
	old.mu.Lock()
	defer old.mu.Unlock()
	in.updateAndWake(func() {
		in.seen, old.seen = old.seen, in.seen
		in.publications, old.publications = old.publications, nil
		maps.Copy(in.intents, old.intents)
		maps.Copy(in.admissions, old.admissions)
	})
}

// updateAndWake runs f under the lock and wakes the event loop, unless the inbox is closed.
func (in *inbox) updateAndWake(f func()) {
	in.mu.Lock()
	if in.closed {
		in.mu.Unlock()
		return
	}
	f()
	in.mu.Unlock()
	in.wakeReader()
}

// NodeMeta returns the meta for our next announcement.
func (in *inbox) NodeMeta(limit int) []byte {
	if m := in.meta.Load(); m != nil && len(*m) <= limit {
		return *m
	}
	return nil
}

// NotifyMsg receives one of our own gossip messages.
func (in *inbox) NotifyMsg(b []byte) {
	b = in.auth.FilterMessage(b)
	if b == nil {
		return
	}

	m, err := decodeGossipMessage(b)
	if err != nil {
		in.onMalformed()
		return
	}

	in.updateAndWake(func() { in.storeMessage(m) })
}

func (in *inbox) storeMessage(m any) {
	switch m := m.(type) {
	case attributeRecord:
		if old, ok := in.records[m.wire]; (!ok || m.rev > old.rev) && len(in.records) < 2*maxMembers {
			in.records[m.wire] = m
		}
	case intent:
		if old, ok := in.intents[m.wire]; (!ok || m.overrides(old.kind, old.seq)) && len(in.intents) < 2*maxMembers {
			in.intents[m.wire] = m
		}
	case publication:
		if len(in.publications) < maxPendingPublications && in.seen.markIfNew(m.wire, m.seq) {
			in.publications = append(in.publications, m)
		}
	case coordinateReport:
		if _, up := in.up[m.wire]; up {
			in.coordinates.applyReport(m.wire, m.at)
		}
	case verdict:
		if a := in.accusationOf(m.wire, m.incarnation); a != nil {
			a.hasVerdict = true
		}
	}
}

// LocalState returns our push/pull payload. Coordinates are included only in a join: they are bulky, and established
// members have their own measurements.
func (in *inbox) LocalState(join bool) []byte {
	b := in.pushPullState(join)
	in.mu.Lock()
	for _, v := range in.verdicts { // memberlist takes another member's "dead" for a mere suspicion
		if len(b) < maxPushPullBytes {
			b = appendToPushPull(b, v.encodeMessage())
		}
	}

	if join {
		in.coordinates.forEachReliable(func(wire string, at compactCoordinate) {
			if len(b) < maxPushPullBytes {
				b = appendToPushPull(b, coordinateReport{wire, at}.encodeMessage())
			}
		})
	}
	in.mu.Unlock()

	return in.auth.AppendProofs(b, join)
}

func (in *inbox) MergeRemoteState(b []byte, _ bool) {
	var ms []any
	sender, err := decodePushPull(in.auth.FilterPushPull(b), func(m any) { ms = append(ms, m) })
	if err == nil && sender == in.self { // one of our seeds is ourselves
		return
	}

	in.sawOtherMember.Store(true)
	if err != nil {
		in.onMalformed()
		return
	}

	in.updateAndWake(func() {
		for _, m := range ms {
			in.storeMessage(m)
		}
		in.joined = true
	})
}

func (in *inbox) NotifyJoin(n *memberlist.Node)   { in.storeNodeEvent(n, swimUp, true) }
func (in *inbox) NotifyUpdate(n *memberlist.Node) { in.storeNodeEvent(n, swimUp, false) }
func (in *inbox) NotifyLeave(n *memberlist.Node)  { in.storeNodeEvent(n, swimDown, false) }

// storeNodeEvent records a join, update or leave. A join clears any suspicion from before the node went down.
func (in *inbox) storeNodeEvent(n *memberlist.Node, s swimState, joins bool) {
	addr, _ := gossipAddrOf(n)
	m, _ := decodeMeta(n.Meta)
	in.updateAndWake(func() {
		was := in.stateHash
		x := in.updates[n.Name]

		x.swim, x.addr, x.meta = s, addr, m
		if joins {
			x.suspectChanged, x.suspect = true, false
		}

		if h, ok := in.up[n.Name]; ok {
			in.stateHash ^= h
			in.namesHash ^= hashViewEntry(n.Name, nil)
			delete(in.up, n.Name)
		}

		if s == swimUp {
			h := hashViewEntry(n.Name, m.encodeForViewHash())
			in.up[n.Name] = h
			delete(in.verdicts, n.Name)
			in.stateHash ^= h
			in.namesHash ^= hashViewEntry(n.Name, nil)
		} else {
			x.hasExited = in.noteFailure(n.Name)
			in.setSuspicion(n.Name, suspicion{})
			delete(in.suspicions, n.Name)
			in.coordinates.forgetMember(n.Name)
		}

		in.updates[n.Name] = x
		if in.stateHash != was {
			in.changedAt = time.Now()
		}
	})
}

func gossipAddrOf(n *memberlist.Node) (netip.AddrPort, bool) {
	a, ok := netip.AddrFromSlice(n.Addr)
	a = a.Unmap()
	return netip.AddrPortFrom(a, n.Port), ok && n.Port != 0 && !a.IsUnspecified()
}

var (
	_ memberlist.Delegate       = (*inbox)(nil)
	_ memberlist.EventDelegate  = (*inbox)(nil)
	_ memberlist.AliveDelegate  = (*inbox)(nil)
	_ memberlist.PingDelegate   = (*inbox)(nil)
	_ memberlist.NamedBroadcast = (*broadcast)(nil)
)
