package membership

import "github.com/clusterparts/clusterparts/membership/internal/packet"

// Stats is a snapshot of a member's gauges and counters. Counters start at Open.
type Stats struct {
	Alive, Suspect, Failed, Stopped, Left int // members by state, this one included

	Synced   bool // this member has joined, or there is no member to join
	Degraded bool // Health is 4 or more, so this member's view is unreliable
	Health   int  // from 0 (healthy) to 7 (probes and acks are late or lost)
	Revision uint64

	// Alone means that this member is synced but has met no other member: there are no seeds, or the seeds lead only to
	// this member.
	Alone            bool
	UDPBlocked       bool // TCP reaches other members and UDP does not; the view is kept by push/pull, and Health is 7
	Unreachable      bool // other members report that they cannot reach the advertised address; Health is 7
	Encrypts         bool // outgoing traffic is encrypted with a key
	AcceptsPlaintext bool // incoming traffic needs no key

	PacketsIn, PacketsOut uint64
	StreamsIn, StreamsOut uint64
	BytesIn, BytesOut     uint64 // including our headers and encryption

	Rejoins      uint64 // rounds of attempts to reach failed members and absent seeds
	JoinFaults   uint64 // attempts to join that failed
	Repairs      uint64 // push/pulls because another member's view differed, or none agreed
	Fetches      uint64 // fetches started for attributes that had not arrived
	FetchFaults  uint64 // fetch requests that failed
	OtherCluster uint64 // packets and streams of another cluster, refused
	BadKey       uint64 // packets and streams that did not decrypt, refused
	Malformed    uint64 // malformed packets, streams and messages, refused
	Conflicts    uint64 // other live nodes with this member's name, after 15 to 30 s
	Refused      uint64 // rejections by Config.Admit
	NoIdentity   uint64 // packets and streams refused because only one side has Config.TLS
	BadIdentity  uint64 // untrusted certificates and invalid signatures, refused
	LinesLost    uint64 // log lines dropped by the rate limit or a full queue
}

// Stats returns the counters. A call costs no more than walking the members once.
func (m *Members) Stats() Stats {
	s := Stats{
		Health:           int(m.currentHealth()),
		Encrypts:         m.cfg.keys.Encrypts(),
		AcceptsPlaintext: m.cfg.keys.AcceptsPlaintext(),
		Rejoins:          m.count.rejoins.Load(),
		JoinFaults:       m.count.joinFaults.Load(),
		Repairs:          m.count.repairs.Load(),
		Fetches:          m.count.fetches.Load(),
		FetchFaults:      m.count.fetchFaults.Load(),
		PacketsIn:        m.traffic.packetsIn.Load(),
		PacketsOut:       m.traffic.packetsOut.Load(),
		StreamsIn:        m.traffic.streamsIn.Load(),
		StreamsOut:       m.traffic.streamsOut.Load(),
		BytesIn:          m.traffic.bytesIn.Load(),
		BytesOut:         m.traffic.bytesOut.Load(),
		OtherCluster:     m.drops.dropsFor(packet.OtherCluster),
		BadKey:           m.drops.dropsFor(packet.BadKey),
		Malformed:        m.drops.dropsFor(packet.Malformed),
		Conflicts:        m.drops.dropsFor(packet.Conflict),
		LinesLost:        m.logs.lostLines(),
		Refused:          m.drops.dropsFor(packet.NotAdmitted),
	}

	s.NoIdentity, s.BadIdentity = m.drops.dropsFor(packet.NoIdentity), m.drops.dropsFor(packet.BadIdentity)
	_, s.Synced = m.feed.Synced()
	m.mu.Lock()
	defer m.mu.Unlock()

	s.Degraded, s.Revision = m.view.degraded, m.ownRecord.rev
	s.Alone, s.UDPBlocked, s.Unreachable = m.isAlone && !m.joined, m.reach.confirmed == udpBlocked, m.view.unreachable
	for _, x := range m.view.members {
		switch x.State {
		case Alive:
			s.Alive++
		case Suspect:
			s.Suspect++
		case Failed:
			s.Failed++
		case Stopped:
			s.Stopped++
		case Left:
			s.Left++
		}
	}

	return s
}
