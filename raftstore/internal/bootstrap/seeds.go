package bootstrap

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/seedwait"
	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
)

// listAwaitedSeeds returns the addresses and peers that have yet to answer before this node may propose a cluster.
func (b *Bootstrapper) listAwaitedSeeds(recent []autopilot.PeerStatus) (silent []string) {
	own, empty := b.RPC.Advertise(), b.EmptySeeds()
	hasAnswered := func(addr string) bool {
		return addr == own || slices.Contains(empty, addr) || b.isHeard(b.RPC.ClientAt(addr).Peer(), recent)
	}
	for _, seed := range b.Join {
		silent = append(silent, seedwait.Silent(b.RPC.ExpandSeed(seed), b.RPC.Addr(), hasAnswered)...)
	}

	silent = append(silent, b.listAwaitedByDiscovery(recent)...)
	slices.Sort(silent)
	return slices.Compact(silent)
}

func (b *Bootstrapper) listAwaitedByDiscovery(recent []autopilot.PeerStatus) []string {
	silent := slices.Clone(b.SilentSeeds())

	b.mu.Lock()
	if len(silent) > 0 {
		b.seedsSilentAt = time.Now()
	} else if time.Since(b.seedsSilentAt) < b.Timeout { // the source has yet to report what its last seed knows
		silent = []string{"the peers of the seeds"}
	}
	b.mu.Unlock()

	hints, _ := b.Peers.HintsAndForgotten()
	delete(hints, b.Identity.Get().ID.Name())
	for _, c := range recent {
		delete(hints, c.ID.Name())
	}

	for name, h := range hints {
		if !h.Gone && (h.State == autopilot.Alive || h.State == autopilot.Suspect) {
			silent = append(silent, name)
		}
	}

	return silent
}

func (b *Bootstrapper) awaitsDiscovery() bool {
	return (b.ExpectsDiscovery || b.HasDiscovery()) && b.IsDiscoveryPending()
}

// mayMissCluster reports whether a cluster may exist where this node has yet to look, or has made itself heard.
func (b *Bootstrapper) mayMissCluster(recent []autopilot.PeerStatus) bool {
	hasUnaskedPeers := b.awaitsDiscovery() || len(b.listAwaitedSeeds(recent)) > 0
	return hasUnaskedPeers || b.ListenTimeLeft() > 0 || b.describeSurvivor() != ""
}
