package membership

import (
	"net/netip"
	"slices"
	"strconv"
	"time"
)

// State is a member's liveness as one observer sees it; observers may disagree for a while. Only Left means that the
// member will not return under its current boot.
type State uint8

// The states of a member.
const (
	Alive   State = 1 + iota // answers probes
	Suspect                  // missed a probe, and has some time to refute the suspicion
	Failed                   // did not refute in time; it is dead or partitioned, and may return
	Stopped                  // called Shutdown, and expects to return
	Left                     // called Leave, or an operator called Forget for it
)

// Up reports whether the state is Alive or Suspect.
func (s State) Up() bool { return s == Alive || s == Suspect }

// String returns the state's name in lower case.
func (s State) String() string {
	switch s {
	case Alive:
		return "alive"
	case Suspect:
		return "suspect"
	case Failed:
		return "failed"
	case Stopped:
		return "stopped"
	case Left:
		return "left"
	}

	return "State(" + strconv.Itoa(int(s)) + ")"
}

// Member is a node as gossip sees it. A Member is a value; the maps and slices of its Attributes are shared with others
// and must not be changed (Clone them first).
//
// An observer without UDP sets Degraded. It clears Degraded and sets Agreed for a Failed member while its probes over
// TCP work, and another member confirms its view over TCP.
type Member struct {
	Name        string
	Boot        string         // identifies one start of the member at one address
	Addr        netip.AddrPort // gossip address; invalid if only the member's departure is known
	State       State
	Health      uint8      // self-reported, from 0 (healthy) to 7 (probes and acks are late or lost)
	Degraded    bool       // the observer itself is slow or badly connected: do not act on its view alone
	Agreed      bool       // within ten probe intervals, another member saw the same live members as the observer
	Stale       bool       // newer Attributes were announced, and have not arrived within 2 s
	Unreachable bool       // only for the local member: the others report that they cannot reach it at Addr
	Incarnation uint32     // announcements since Boot; a member announces itself on a change or when suspected
	Since       time.Time  // when this observer saw State begin, by its own clock
	Revision    uint64     // of Attributes: counts their changes since Boot
	Attributes  Attributes // published by the member itself
}

// Addrs returns the addresses of the member's machine: its gossip address, then Attributes.Addrs.
func (m Member) Addrs() []netip.Addr {
	var all []netip.Addr
	if m.Addr.IsValid() {
		all = append(all, m.Addr.Addr())
	}

	for _, a := range m.Attributes.Addrs {
		if !slices.Contains(all, a) {
			all = append(all, a)
		}
	}

	return all
}

// Key returns the member's name.
func (m Member) Key() string { return m.Name }
