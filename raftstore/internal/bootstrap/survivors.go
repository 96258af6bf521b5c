package bootstrap

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/seedwait"
	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// A founder that has lost its directory cannot tell that from a first start, and its Join need not list those who can.
// So the survivors keep calling the addresses at which a founder can reappear, and a founder listens first.
//
// The times do not follow the heartbeat timeout, which would make a first start take minutes. With TLS, a hello arrives
// 2.5 round trips after its dial began. So at a round trip of 400 ms a founder still gets two or three calls.
const (
	listenTime   = 1800 * time.Millisecond
	tellInterval = 300 * time.Millisecond
	tellDelay    = 100 * time.Millisecond // before the first call: on a LAN, nodes that are up have connected by then

	maxTold         = 32          // addresses of members, and of seeds, that are called in one round
	maxAliases      = 1024        // see Bootstrapper.aliases
	followerLookups = time.Minute // how often a follower looks up a name in Join that leads to no member
)

// StartListening is called once the node accepts connections.
func (b *Bootstrapper) StartListening() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.listensUntil = time.Now().Add(listenTime)
}

// ListenTimeLeft returns for how long this node has yet to listen before it may found a cluster.
func (b *Bootstrapper) ListenTimeLeft() time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()

	switch {
	case !b.Listens:
		return 0
	case b.listensUntil.IsZero():
		return listenTime
	}
	return max(time.Until(b.listensUntil), 0)
}

// NoteCaller keeps a founder from founding for as long as it runs: a survivor that falls silent still has its data. Any
// node calls back, and joins unless the response is that of a stranger.
func (b *Bootstrapper) NoteCaller(c rpc.Caller) {
	if c.Untrusted == nil {
		b.Peers.AddIndirectAddresses(time.Now(), c.Addr)
	}
	if !b.Listens || c.Untrusted != nil && (b.IsSurvivor == nil || !b.IsSurvivor(c.Untrusted)) {
		return
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if b.survivor.Addr == "" || b.survivor.Untrusted != nil && c.Untrusted == nil {
		b.survivor = c
	}
}

// describeSurvivor returns "" if no survivor has called.
func (b *Bootstrapper) describeSurvivor() string {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.survivor.Addr == "" {
		return ""
	}
	return "to join the cluster that has called from " + b.survivor.Addr + ", since this node may have lost its " +
		"data; if this lasts, restart it with a node of that cluster among the addresses to join, or after you have " +
		"stopped that cluster"
}

// RunTellLoop calls the addresses at which a founder can reappear, until the node stops. It has no timer while there
// are none. recheck signals that the members or the leader may have changed.
func (b *Bootstrapper) RunTellLoop(recheck <-chan struct{}) {
	for {
		select {
		case <-recheck:
		case <-b.RPC.Disruptions():
		case <-b.Stop:
			return
		}

		if len(b.listAddressesToTell()) > 0 {
			b.tellWhileNeeded()
		}
	}
}

// tellWhileNeeded does not wait for a call before the next: a dial to a machine that was down may hang.
func (b *Bootstrapper) tellWhileNeeded() {
	timer := time.NewTimer(tellDelay)
	defer timer.Stop()

	for {
		select {
		case <-timer.C:
		case <-b.Stop:
			return
		}

		addrs := b.listAddressesToTell()
		if len(addrs) == 0 {
			return
		}

		for _, addr := range addrs {
			b.Go(func() {
				if advertised, err := b.RPC.Tell(addr); err == nil {
					b.noteAlias(addr, advertised)
				}
			})
		}
		timer.Reset(tellInterval)
	}
}

// listAddressesToTell returns nothing on a follower that hears its leader. Such a follower only updates the seeds that
// it passes to the leader, whose own Join may lack them.
func (b *Bootstrapper) listAddressesToTell() []string {
	servers := b.Servers()
	if len(servers) == 0 {
		return nil
	}

	isMemberAt, isSilent := b.matchMemberAddresses(servers), b.matchSilentMembers()
	leadsToMembers := func(seed string) bool {
		return isMemberAt(seed) || len(seedwait.Silent(b.RPC.LastSeedAddresses(seed), b.RPC.Addr(), isMemberAt)) == 0
	}

	strays := slices.DeleteFunc(slices.Clone(b.Join), leadsToMembers)
	b.setStraySeeds(strays[:min(len(strays), maxTold)])

	leader, leads := b.Node.Leader()
	if leader != "" && !leads && !isSilent(leader) {
		return nil
	}

	members := b.listSilentAddresses(servers, isSilent)
	if len(members) > 0 { // a name may lead to their successors by now
		strays = slices.Clone(b.Join)
	}

	var ofPeers []string
	for _, c := range b.RecentPeers() {
		ofPeers = append(ofPeers, c.StraySeeds...)
	}
	b.RPC.KeepSeeds(slices.Concat(b.Join, ofPeers))
	strays = append(strays, slices.DeleteFunc(ofPeers, leadsToMembers)...)

	var seeds []string
	for _, seed := range slices.Compact(slices.Sorted(slices.Values(strays))) {
		if !isMemberAt(seed) {
			seeds = append(seeds, seedwait.Silent(b.RPC.ExpandSeed(seed), b.RPC.Addr(), isMemberAt)...)
		}
	}

	all := slices.Concat(members[:min(len(members), maxTold)], seeds[:min(len(seeds), maxTold)])
	slices.Sort(all)
	return slices.Compact(all)
}

// listSilentAddresses returns those of voters first.
func (b *Bootstrapper) listSilentAddresses(servers []autopilot.Server, isSilent func(datadir.NodeID) bool) []string {
	var voters, others []string
	for _, m := range servers {
		if !isSilent(m.ID) {
			continue
		}

		addrs := []string{m.Addr}
		if latest := b.RPC.PeerAddress(m.ID); latest != "" && latest != m.Addr {
			addrs = append(addrs, latest)
		}

		if m.Voter {
			voters = append(voters, addrs...)
		} else {
			others = append(others, addrs...)
		}
	}

	return append(voters, others...)
}

// matchSilentMembers goes by connections and heartbeats too, since a node can be back with an empty disk before its
// status expires.
func (b *Bootstrapper) matchSilentMembers() func(datadir.NodeID) bool {
	self, connected := b.Identity.Get().ID, b.RPC.ConnectedPeers()
	late := b.Node.LateLeader()
	return func(id datadir.NodeID) bool {
		c := b.Peers.StatusOf(id)
		isCurrent := time.Since(c.ReceivedAt) <= b.StatusTTL && !b.RPC.HasFailedSince(c.Addr, c.ReceivedAt)
		return id != self && (!connected[id] || !isCurrent || id == late)
	}
}

// matchMemberAddresses also knows a member under another address than the one that it advertises.
func (b *Bootstrapper) matchMemberAddresses(servers []autopilot.Server) func(addr string) bool {
	return func(addr string) bool {
		b.mu.Lock()
		advertised := b.aliases[addr]
		b.mu.Unlock()

		isAt := func(m autopilot.Server) bool { return m.Addr == addr || m.Addr == advertised }
		return addr == b.RPC.Advertise() || slices.ContainsFunc(servers, isAt)
	}
}

func (b *Bootstrapper) noteAlias(addr, advertised string) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.aliases == nil || len(b.aliases) >= maxAliases {
		b.aliases = map[string]string{}
	}
	if addr == advertised {
		delete(b.aliases, addr)
	} else {
		b.aliases[addr] = advertised
	}
}

// setStraySeeds also looks their names up now and then, so that an outdated response does not keep them listed.
func (b *Bootstrapper) setStraySeeds(seeds []string) {
	b.mu.Lock()
	b.straySeeds = slices.Clone(seeds)
	isDue := len(seeds) > 0 && time.Since(b.straysLookedUpAt) >= followerLookups
	if isDue {
		b.straysLookedUpAt = time.Now()
	}
	b.mu.Unlock()

	if isDue {
		for _, seed := range seeds {
			b.RPC.ExpandSeed(seed)
		}
	}
}

func (b *Bootstrapper) currentStraySeeds() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.straySeeds
}
