package wireguard

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// keepAlive is within the 30 s for which Linux, as a router, remembers a young flow of UDP.
const keepAlive = 25 * time.Second

// mesh works out one node's peers. It does no I/O.
type mesh struct {
	name, site string
	network    cluster.PodNetwork
	log        *slog.Logger
	self       cluster.TunnelNode
	wasUp      bool
	members    map[string]*member // the other nodes
	servers    []*member          // those with a key
	have       peerTable
}

type member struct {
	cluster.TunnelNode
	says   announcement
	key    wgtypes.Key
	proved bool
	hash   uint64 // of its name
}

// peerTable is all or part of a device's configuration.
type peerTable struct {
	peers  map[wgtypes.Key]peer
	routes map[netip.Prefix]wgtypes.Key
}

type peer struct {
	endpoint  netip.AddrPort // as configured; WireGuard then follows the peer's packets
	keepAlive time.Duration
	device    string // of a server that this worker keeps alive
}

func newPeerTable() peerTable {
	return peerTable{map[wgtypes.Key]peer{}, map[netip.Prefix]wgtypes.Key{}}
}

func newMesh(name, site string, network cluster.PodNetwork, log *slog.Logger) *mesh {
	return &mesh{
		name:    name,
		site:    site,
		network: network,
		log:     log,
		members: map[string]*member{},
		have:    newPeerTable(),
	}
}

// adopt takes what was read from the device, which does not show the endpoints that were configured.
func (m *mesh) adopt(found peerTable) {
	for key, p := range found.peers {
		found.peers[key] = peer{m.have.peers[key].endpoint, p.keepAlive, m.have.peers[key].device}
	}
	m.have = found
}

// update takes the arguments of cluster.Tunnel's Apply, and returns what to change in the device.
func (m *mesh) update(nodes []cluster.TunnelNode, all bool) []wgtypes.PeerConfig {
	known, old, want := m.members, newPeerTable(), newPeerTable()
	if all {
		m.members, m.servers, m.self = make(map[string]*member, len(nodes)), nil, cluster.TunnelNode{}
		old, m.have = m.have, newPeerTable()
	}

	for _, node := range nodes {
		was := known[node.Name]
		if !all {
			m.planWayTo(was, old)
		}

		switch {
		case node.Name == m.name:
			m.self, m.wasUp = node, m.wasUp || node.Up
		case len(node.Prefixes) == 0:
			delete(m.members, node.Name)
		default:
			now := m.admit(node, was)
			m.members[node.Name] = now
			if now.proved && !now.Worker {
				m.servers = append(m.servers, now)
			}
		}
	}

	for _, node := range nodes {
		m.planWayTo(m.members[node.Name], want)
	}

	for key := range old.peers {
		delete(m.have.peers, key)
	}

	for prefix := range old.routes {
		delete(m.have.routes, prefix)
	}

	maps.Copy(m.have.peers, want.peers)
	maps.Copy(m.have.routes, want.routes)
	return diffPeers(old, want)
}

// admit verifies each announcement once. was may be nil.
func (m *mesh) admit(node cluster.TunnelNode, was *member) *member {
	if was != nil && was.Announcement == node.Announcement {
		was.TunnelNode = node
		return was
	}
	says, key, err := verifyAnnouncement(node.Name, node.Announcement)
	if err != nil && (was == nil || was.proved) {
		m.log.Warn("no tunnel to a node, so its pods cannot be reached", "node", node.Name, "error", err)
	}
	return &member{node, says, key, err == nil, hashOf([]byte(node.Name))}
}

func hashOf(b []byte) uint64 {
	sum := sha256.Sum256(b)
	return binary.BigEndian.Uint64(sum[:])
}

// planWayTo plans nothing until this node has a row, since the others would not know its key.
func (m *mesh) planWayTo(to *member, table peerTable) {
	if to == nil || !to.proved || m.self.Name == "" {
		return
	}

	via := to
	switch sameSite := m.site != "" && to.says.Site == m.site; {
	case m.self.Worker && !to.Worker && m.wasUp: // a handshake that comes before the server knows the key costs 5 s
		table.peers[to.key] = peer{m.chooseEndpoint(to), keepAlive, to.says.Device}
	case !to.Worker || sameSite:
		table.peers[to.key] = peer{endpoint: m.chooseEndpoint(to)}
	case !m.self.Worker: // it learns the endpoint from the worker's packets
		table.peers[to.key] = peer{}
	default:
		via = m.chooseRelay(to)
		if via == nil {
			return
		}
	}

	for _, prefix := range to.Prefixes {
		table.routes[prefix] = via.key
	}
}

// chooseEndpoint returns the zero value if the machines have no family in common.
func (m *mesh) chooseEndpoint(to *member) netip.AddrPort {
	if isEndpoint(to.says.Endpoint, m.network) {
		return to.says.Endpoint
	}

	for _, own := range m.self.Addrs {
		for _, addr := range to.Addrs {
			if at := netip.AddrPortFrom(addr, to.says.Port); own.Is4() == addr.Is4() && isEndpoint(at, m.network) {
				return at
			}
		}
	}

	return netip.AddrPort{}
}

// chooseRelay hashes the pair of workers with each server, and prefers those that are up. Both workers must choose the
// same, since WireGuard accepts a prefix only from the peer to which it sends it. So this function cannot change
// between versions.
func (m *mesh) chooseRelay(to *member) (best *member) {
	pair, highest := hashOf([]byte(m.name))+to.hash, uint64(0)
	for _, server := range m.servers {
		score := hashOf(binary.BigEndian.AppendUint64(make([]byte, 0, 8), pair^server.hash)) >> 1
		if server.Up {
			score |= 1 << 63
		}
		if score >= highest {
			best, highest = server, score
		}
	}

	return best
}

// diffPeers leaves the sessions and prefixes of all unchanged peers alone.
func diffPeers(old, want peerTable) (changes []wgtypes.PeerConfig) {
	reset, added := map[wgtypes.Key]bool{}, map[wgtypes.Key][]net.IPNet{}
	for key, p := range want.peers {
		// A server that has lost its sessions cannot call a worker behind NAT, whose keepalives would go unheard for
		// two minutes.
		was, exists := old.peers[key]
		if was.device != "" && p.device != "" && was.device != p.device {
			changes, reset[key], was = append(changes, wgtypes.PeerConfig{PublicKey: key, Remove: true}), true, peer{}
		}

		if !exists || was != p {
			change := wgtypes.PeerConfig{PublicKey: key, PersistentKeepaliveInterval: &p.keepAlive}
			if p.endpoint.IsValid() && p.endpoint != was.endpoint {
				change.Endpoint = net.UDPAddrFromAddrPort(p.endpoint)
			}
			changes = append(changes, change)
		}
	}

	for prefix, key := range want.routes {
		if old.routes[prefix] != key || reset[key] {
			added[key] = append(added[key], toIPNet(prefix))
		}
	}

	// Older kernels can take a prefix from a peer only by replacing all of its prefixes, or by giving it to another.
	// That other has a random key, for which nobody can make a handshake.
	var bin wgtypes.Key
	_, _ = rand.Read(bin[:]) // it never fails
	for prefix := range old.routes {
		if _, stays := want.routes[prefix]; !stays {
			added[bin] = append(added[bin], toIPNet(prefix))
		}
	}

	for key, prefixes := range added {
		for some := range slices.Chunk(prefixes, maxPrefixesPerChange) {
			changes = append(changes, wgtypes.PeerConfig{PublicKey: key, AllowedIPs: some})
		}
	}

	for key := range old.peers {
		if _, stays := want.peers[key]; !stays {
			changes = append(changes, wgtypes.PeerConfig{PublicKey: key, Remove: true})
		}
	}

	if added[bin] != nil {
		changes = append(changes, wgtypes.PeerConfig{PublicKey: bin, Remove: true})
	}

	return changes
}

const maxPrefixesPerChange = 200 // so that each change is one message of netlink

func toIPNet(p netip.Prefix) net.IPNet {
	return net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}
