package podnet

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// A route in the kernel does not show that packets arrive: a router may lack the way on, and a cloud may drop foreign
// addresses. So each node connects to the address that another has among its pods. A refusal is an answer too.
const (
	reachInterval   = 2 * time.Second
	reachTimeout    = 2 * time.Second // it covers one lost packet
	reachBatch      = 16              // probes at once
	reachRecheck    = 30 * time.Second
	reachTolerance  = 2  // failures in a row, of a prefix that has been reached
	reachFanOut     = 16 // the servers that a node probes, and the workers
	reachWorkerPort = 9  // discard; a worker has no port of the cluster's
)

// reach is what the probes have shown of a prefix.
type reach struct {
	node     string
	failures int
	due      time.Time
}

// CheckReach probes the prefixes of the nodes that are up, until ctx ends.
func (n *Network) CheckReach(ctx context.Context) error {
	for n.namespaces != nil {
		var wg sync.WaitGroup
		for prefix, to := range n.takeDueProbes() {
			wg.Go(func() {
				attempt, cancel := context.WithTimeout(ctx, reachTimeout)
				defer cancel()
				c, err := n.cfg.Network.DialContext(attempt, "tcp", to.String())
				if err == nil {
					c.Close()
				}
				n.recordReach(prefix, err == nil || platform.IsConnRefused(err))
			})
		}

		wg.Wait()
		if !retry.Sleep(ctx, reachInterval) {
			break
		}
	}

	<-ctx.Done()
	return nil
}

// takeDueProbes returns where to connect, for the prefixes that have waited longest.
func (n *Network) takeDueProbes() map[netip.Prefix]netip.AddrPort {
	n.mu.Lock()
	defer n.mu.Unlock()

	if !n.chosen && n.routed { // or a probe would take the default route
		n.reached, n.chosen = n.chooseProbed(), true
	}

	var due []netip.Prefix
	for prefix, r := range n.reached {
		if r.due.Before(time.Now()) {
			due = append(due, prefix)
		}
	}

	slices.SortFunc(due, func(a, b netip.Prefix) int { return n.reached[a].due.Compare(n.reached[b].due) })
	probes := map[netip.Prefix]netip.AddrPort{}
	for _, prefix := range due[:min(len(due), reachBatch)] {
		port := cmp.Or(n.nodes[n.reached[prefix].node].Port, reachWorkerPort) // one that firewalls let in
		probes[prefix] = netip.AddrPortFrom(addrOfSlot(prefix, 1), port)
	}

	return probes
}

// chooseProbed takes the servers and the workers that follow this node on a ring of hashed names. So every node is
// probed, from all over the cluster, and one that fails changes the rows of few others. The caller holds mu.
func (n *Network) chooseProbed() map[netip.Prefix]reach {
	type follower struct {
		name     string
		distance uint64
	}

	place := func(name string) uint64 { sum := sha256.Sum256([]byte(name)); return binary.BigEndian.Uint64(sum[:]) }
	own, nearest := place(n.cfg.Node), map[bool][]follower{} // by whether they are workers
	for name, node := range n.nodes {
		if !node.Up || name == n.cfg.Node || len(node.Prefixes) == 0 {
			continue
		}
		list, distance := nearest[node.Worker], place(name)-own
		if i := sort.Search(len(list), func(i int) bool { return list[i].distance > distance }); i < reachFanOut {
			nearest[node.Worker] = slices.Insert(list[:min(len(list), reachFanOut-1)], i, follower{name, distance})
		}
	}

	probed := map[netip.Prefix]reach{}
	for _, f := range append(nearest[false], nearest[true]...) {
		for _, prefix := range n.nodes[f.name].Prefixes {
			probed[prefix] = n.reached[prefix]
			if probed[prefix].node != f.name {
				probed[prefix] = reach{node: f.name}
			}
		}
	}

	return probed
}

func (n *Network) recordReach(prefix netip.Prefix, answered bool) {
	n.mu.Lock()
	defer n.mu.Unlock()

	switch r := n.reached[prefix]; {
	case answered:
		n.reached[prefix] = reach{r.node, 0, time.Now().Add(reachRecheck)}
	case r.due.IsZero() && !n.cfg.carrier.exists(): // a carrier may have to repeat its handshake
		n.reached[prefix] = reach{r.node, reachTolerance, time.Now()}
	default:
		n.reached[prefix] = reach{r.node, r.failures + 1, time.Now()}
	}
}

// Unreachable returns the names of the probed nodes that are up, and to whose pods this machine's packets do not get,
// sorted.
func (n *Network) Unreachable() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	names := map[string]bool{}
	for _, r := range n.reached {
		if r.failures >= reachTolerance && n.nodes[r.node].Up {
			names[r.node] = true
		}
	}
	return slices.Sorted(maps.Keys(names))
}

// HostWarnings returns a line for each setting of the machine that is in the pod network's way.
func (n *Network) HostWarnings() string {
	if n.namespaces == nil {
		return ""
	}
	return n.namespaces.hostWarnings()
}

// ExplainUnserved returns a reason for each service that has problems. It leaves out the addresses that another node on
// this machine has taken first, and serves.
func (n *Network) ExplainUnserved(ctx context.Context, problems []proxy.Problem) map[string]string {
	reasons, shared := map[string]string{}, len(problems) > 0 && n.sharesMachine()
	// A node listens on single addresses. Where a spare one has the port free, no program listens on all of them.
	hash := crc32.ChecksumIEEE([]byte(n.cfg.Node))

	spare := netip.AddrFrom4([4]byte{127, 254, byte(hash >> 8), byte(hash)})
	for _, p := range problems {
		atSpare := netip.AddrPortFrom(spare, p.Addr.Port())
		if shared && platform.IsAddrInUse(p.Err) &&
			!platform.IsAddrInUse(tryListening(ctx, n.cfg.Network, atSpare, p.Protocol)) {
			continue
		}
		reasons[p.Service] = cmp.Or(reasons[p.Service], p.Reason)
	}

	return reasons
}

func (n *Network) sharesMachine() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	for name, node := range n.nodes {
		sameMachine := func(a netip.Addr) bool { return a.IsLoopback() || a == n.cfg.NodeAddr }
		if name != n.cfg.Node && (n.cfg.Mode == state.Loopback || slices.ContainsFunc(node.Addrs, sameMachine)) {
			return true
		}
	}
	return false
}
