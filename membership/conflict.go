package membership

import (
	"net"
	"time"

	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// defendOwnName returns a new intent if the cluster's intent for this boot is not ours, for example after a Forget. It
// also raises our generation to claim the name from an earlier boot. m.mu must be held.
func (m *Members) defendOwnName(now time.Time) (i intent, ok bool) {
	own, rival := m.view.ownAndRivalBoot()
	if own == nil {
		return intent{}, false
	}

	if own.intentKind != m.departing {
		i = m.newSignedIntent(own, m.departing)
		_, ok = m.view.applyIntent(i, now)
	}

	// An earlier boot never claims the name back. A rival that does is a second live node, and the later of the two
	// wins.
	if rival != nil && rival.supersedes(own) && now.Sub(m.claimedAt) >= time.Second &&
		(!rival.memberState().Up() ||
			now.Sub(m.started) < nameClaimWindow && (m.gen == 0 || own.bootID() > rival.bootID())) {
		m.claimedAt = now
		m.gen = rival.meta.gen + 1
		own.meta.gen = m.gen
		m.needsAnnounce = true
	}

	return i, ok
}

// countNameConflicts counts other live nodes with our name. An earlier boot of this node would not stay up so long.
func (m *Members) countNameConflicts(now time.Time) {
	own, _ := m.view.ownAndRivalBoot()
	if own == nil {
		return
	}

	for _, b := range m.view.bootsByName[own.memberName()] {
		second := b.supersedes(own) && now.Sub(m.started) > nameClaimWindow || now.Sub(b.since) > conflictAfter
		if b != own && !b.conflictCounted && b.swim == swimUp && second {
			b.conflictCounted = true
			m.drops.countDrop(packet.Conflict, net.TCPAddrFromAddrPort(b.addr))
		}
	}
}
