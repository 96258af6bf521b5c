package autopilot

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// State is a peer's state according to a discovery source.
type State int

// The states have the same numbers as in package membership.
const (
	Unknown State = iota
	Alive
	Suspect
	Failed
	Stopped
	Left
)

// Hint is what a discovery source reports about a peer.
type Hint struct {
	Addr       string // "" if unknown
	Boot       string
	State      State
	Learner    bool
	Gone       bool
	Degraded   bool // the source itself is unhealthy
	ViewAgrees bool // other nodes share the source's view
	Zone       string

	// A hint that is Gone, or that its source has deleted, is only about the nodes that had the name at that time.
	// For other hints, subjects is nil.
	subjects *[]datadir.NodeID
	// bearer is the first member that had the name while the source reported it as present at Addr, or "".
	bearer datadir.NodeID
}

// concerns reports whether the hint is about this node with the hint's name.
func (h Hint) concerns(id datadir.NodeID) bool {
	return h.subjects == nil || slices.Contains(*h.subjects, id)
}

// Vouches reports whether the peer must not be considered dead: it is up, it will return, or the source is unreliable.
func (h Hint) Vouches() bool {
	switch h.State {
	case Alive, Suspect, Stopped:
		return !h.Gone
	case Failed:
		return h.Degraded || !h.ViewAgrees
	}
	return false
}

const (
	maxPeers           = 1024 // limit of each collection that other nodes can fill
	maxAnnounceTargets = 256  // addresses per round of announcements
	statusRetention    = 10 * time.Minute
)

// PeerTable holds what a node knows about its peers: their announcements, hints from discovery sources, and addresses
// learned from other peers. It is safe for concurrent use.
type PeerTable struct {
	mu             sync.Mutex
	hints          map[string]Hint   // by name
	refusedHints   map[string]string // why, by name
	forgotten      map[datadir.NodeID]bool
	forgottenOrder []datadir.NodeID // oldest first
	statuses       map[datadir.NodeID]PeerStatus
	indirectAddrs  map[string]time.Time // learned from other peers, and when
	ownQuorum      Quorum               // zero unless this node leads
	voters         []datadir.NodeID     // see KeepStopsOf
	applied        []appliedSample      // oldest first; see AppliedBefore
}

// NewPeerTable returns an empty table.
func NewPeerTable() *PeerTable {
	return &PeerTable{
		hints: map[string]Hint{}, refusedHints: map[string]string{}, forgotten: map[datadir.NodeID]bool{},
		statuses: map[datadir.NodeID]PeerStatus{}, indirectAddrs: map[string]time.Time{},
	}
}

// CompleteOwnStatus fills in the fields of this node's status that come from hints and Forget.
func (t *PeerTable) CompleteOwnStatus(c *PeerStatus, servers []Server) {
	t.mu.Lock()
	defer t.mu.Unlock()

	me := c.ID.Name()
	for name, h := range t.hints {
		if h.Gone {
			c.Gone = appendGone(c.Gone, *h.subjects)
		}

		if name != me {
			c.Degraded = c.Degraded || h.Degraded
		} else if h.concerns(c.ID) {
			c.Learner = c.Learner || h.Learner && !h.Gone
			c.Zone = h.Zone
		}
	}

	for _, m := range servers {
		if name := m.ID.Name(); m.Voter && t.hints[name].Vouches() {
			c.Vouched = append(c.Vouched, name)
		}
	}

	slices.Sort(c.Gone)
	c.Forgotten = t.listNewlyForgotten(servers)
	c.Seats, c.Findings = t.ownQuorum.Seats, t.ownQuorum.Findings
}

// SetOwnQuorum stores the view that this node announces. The table keeps the slices.
func (t *PeerTable) SetOwnQuorum(q Quorum) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ownQuorum = q
}

// OwnQuorum returns what SetOwnQuorum has stored. Callers must not modify it.
func (t *PeerTable) OwnQuorum() Quorum {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ownQuorum
}

// QuorumFrom returns the view that a peer has announced within ttl. Callers must not modify it.
func (t *PeerTable) QuorumFrom(id datadir.NodeID, now time.Time, ttl time.Duration) Quorum {
	if c := t.StatusOf(id); now.Sub(c.ReceivedAt) <= ttl {
		return Quorum{c.Seats, c.Findings}
	}
	return Quorum{}
}

// StatusOf returns a peer's last status, however old, or the zero status. Callers must not modify its slices.
func (t *PeerTable) StatusOf(id datadir.NodeID) PeerStatus {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.statuses[id]
}

// ExpireStatus makes a peer's status older than ttl.
func (t *PeerTable) ExpireStatus(id datadir.NodeID, now time.Time, ttl time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c, known := t.statuses[id]; known && now.Sub(c.ReceivedAt) <= ttl {
		c.ReceivedAt = now.Add(-ttl - time.Nanosecond)
		t.statuses[id] = c
	}
}

// RecordStatus stores a peer's status, and reports whether the peer is new, has returned, is about to stop, or has
// another address or cluster. applied is the index that it should have reached, and ttl is how long a status is valid.
func (t *PeerTable) RecordStatus(c PeerStatus, now time.Time, applied uint64, ttl time.Duration) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	c.ReceivedAt = now
	old, known := t.statuses[c.ID]
	if !known && len(t.statuses) >= maxPeers {
		return false
	}

	for _, id := range c.Forgotten {
		if !c.Cluster.IsZero() { // then it is this node's cluster, or this node has none yet
			t.markForgotten(id)
		}
	}

	c.Forgotten = nil
	if old.NameTaken {
		c.NameTaken, c.Learner = true, true
	}

	if c.Applied+MaxLag >= applied {
		c.CaughtUpSince = old.CaughtUpSince

		// A node that stops again and again must never count as stable, however quickly it is restarted.
		if c.CaughtUpSince.IsZero() || now.Sub(old.ReceivedAt) > ttl || c.Boot != old.Boot {
			c.CaughtUpSince = now
		}
	}

	t.statuses[c.ID] = c
	return !known || old.Cluster != c.Cluster || old.Addr != c.Addr || old.YieldsVote != c.YieldsVote ||
		now.Sub(old.ReceivedAt) > ttl
}

// MarkNameTaken sets NameTaken in a peer's present and future statuses, before the peer announces it itself.
func (t *PeerTable) MarkNameTaken(id datadir.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c, known := t.statuses[id]; known {
		c.NameTaken, c.Learner = true, true
		t.statuses[id] = c
	}
}

// CommonEntryVersion returns the highest version of log entries that all these nodes support, or 0 if one has not
// announced itself.
func (t *PeerTable) CommonEntryVersion(ids []datadir.NodeID) (v uint16) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, id := range ids {
		if c := t.statuses[id]; i == 0 || c.MaxEntryVersion < v {
			v = c.MaxEntryVersion
		}
	}
	return v
}

// Forget marks a node ID as removed for good.
func (t *PeerTable) Forget(id datadir.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.markForgotten(id)
}

// IsForgotten reports whether this node or a peer has marked a node ID with Forget.
func (t *PeerTable) IsForgotten(id datadir.NodeID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.forgotten[id]
}

// Forgotten returns all marked IDs, oldest first. Callers must not modify the slice.
func (t *PeerTable) Forgotten() []datadir.NodeID {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clip(t.forgottenOrder)
}

// listNewlyForgotten returns the marks that each status repeats: those that the leader has yet to act on, and the last
// few, since a removal can be over between two announcements. t.mu is held.
func (t *PeerTable) listNewlyForgotten(servers []Server) (ids []datadir.NodeID) {
	latest := t.forgottenOrder[max(0, len(t.forgottenOrder)-datadir.MaxVoters):]
	for _, m := range servers {
		if t.forgotten[m.ID] && !slices.Contains(latest, m.ID) {
			ids = append(ids, m.ID)
		}
	}
	return append(ids, latest...)
}

func (t *PeerTable) markForgotten(id datadir.NodeID) {
	if !id.Valid() || t.forgotten[id] {
		return
	}
	if len(t.forgottenOrder) >= maxPeers { // the oldest was removed long ago
		delete(t.forgotten, t.forgottenOrder[0])
		t.forgottenOrder = t.forgottenOrder[1:]
	}
	t.forgotten[id] = true
	t.forgottenOrder = append(t.forgottenOrder, id)
}

// KeepStopsOf makes the table remember which of these voters have said that they stop, however long ago. Otherwise they
// would count as silent after a while. The table keeps the slice.
func (t *PeerTable) KeepStopsOf(voters []datadir.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.voters = voters
}

// RecentStatuses returns the statuses received within ttl, sorted by ID.
func (t *PeerTable) RecentStatuses(now time.Time, ttl time.Duration) (out []PeerStatus) {
	t.mu.Lock()
	defer t.mu.Unlock()

	out = make([]PeerStatus, 0, len(t.statuses))
	for id, c := range t.statuses {
		switch age := now.Sub(c.ReceivedAt); {
		case age > statusRetention && !(c.SaysItStops() && slices.Contains(t.voters, id)):
			delete(t.statuses, id)
		case age <= ttl:
			out = append(out, c)
		}
	}

	slices.SortFunc(out, func(a, b PeerStatus) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return out
}

// AddIndirectAddresses records the addresses of another node's peers.
func (t *PeerTable) AddIndirectAddresses(now time.Time, addrs ...string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expireIndirectAddresses(now)
	for _, a := range addrs {
		if _, known := t.indirectAddrs[a]; known || len(t.indirectAddrs) < maxPeers {
			t.indirectAddrs[a] = now
		}
	}
}

// expireIndirectAddresses drops the addresses that peers have stopped naming, which may have passed to other machines.
func (t *PeerTable) expireIndirectAddresses(now time.Time) {
	maps.DeleteFunc(t.indirectAddrs, func(_ string, at time.Time) bool { return now.Sub(at) > statusRetention })
}

// AnnounceTargets adds all known addresses to addrs and returns up to maxAnnounceTargets of them, without except. The
// choice is random, so that each address gets its turn.
func (t *PeerTable) AnnounceTargets(addrs map[string]bool, except string) (out []string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, h := range t.hints {
		if h.Addr != "" && !h.Gone && h.State != Stopped {
			addrs[h.Addr] = true
		}
	}

	// A node that has stopped on purpose calls when it is back. Until then its address would only fill the errors.
	hasStopped := map[string]bool{}
	for _, c := range t.statuses {
		if c.YieldsVote {
			hasStopped[c.Addr] = true
		} else {
			addrs[c.Addr] = true
		}
	}

	for a := range t.indirectAddrs {
		if !hasStopped[a] {
			addrs[a] = true
		}
	}

	for a := range addrs {
		if a != except && len(out) < maxAnnounceTargets {
			out = append(out, a)
		}
	}

	return out
}

// SetHint stores a hint and reports whether it has changed.
func (t *PeerTable) SetHint(name string, h Hint, servers []Server) (changed bool) {
	t.NoteBearers(servers)

	t.mu.Lock()
	defer t.mu.Unlock()

	old, had := t.hints[name]
	if !old.Gone && h.Boot == old.Boot && h.Addr == old.Addr {
		h.bearer = old.bearer
	}

	switch {
	case h.Gone && old.Gone && h.Boot == old.Boot && h.Addr == old.Addr: // the source repeats itself
		h.subjects = old.subjects
	case h.Gone:
		h.subjects = new(t.findSubjects(name, h, servers))
	}

	t.hints[name] = h
	return !had || old != h
}

// HintedAddress returns a peer's address according to discovery, or "".
func (t *PeerTable) HintedAddress(name string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.hints[name].Addr
}

// HintsAndForgotten returns copies of the hints and of the set of forgotten nodes.
func (t *PeerTable) HintsAndForgotten() (hints map[string]Hint, forgotten map[datadir.NodeID]bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.hints), maps.Clone(t.forgotten)
}

// DeleteHint handles a peer that its source has deleted. The Gone and Learner flags remain in force for that node;
// for a former member, only while the table has room.
func (t *PeerTable) DeleteHint(name string, servers []Server) {
	t.mu.Lock()
	defer t.mu.Unlock()

	h := t.hints[name]
	isMember := slices.ContainsFunc(servers, func(m Server) bool { return m.ID.Name() == name })
	if !h.Gone && !h.Learner || !isMember && len(t.hints) > maxPeers {
		delete(t.hints, name)
		return
	}

	if h.subjects == nil {
		h.subjects = new(t.listNamesakes(name, servers))
	}

	t.hints[name] = Hint{Addr: h.Addr, Boot: h.Boot, Gone: h.Gone, Learner: h.Learner, subjects: h.subjects}
}

// SetHintRefusal records why a discovery source's latest report of a peer is invalid. The reason "" clears that.
func (t *PeerTable) SetHintRefusal(name, reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.refusedHints, name)
	if reason != "" && len(t.refusedHints) < maxPeers {
		t.refusedHints[name] = reason
	}
}

// DescribeHintRefusals counts the invalid peers and gives the first one's reason. It returns "" if there are none.
func (t *PeerTable) DescribeHintRefusals() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.refusedHints) == 0 {
		return ""
	}
	name := slices.Min(slices.Collect(maps.Keys(t.refusedHints)))
	return fmt.Sprintf("ignoring %d of the discovered peers, such as %.63q: %s",
		len(t.refusedHints), name, t.refusedHints[name])
}
