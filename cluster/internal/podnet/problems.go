package podnet

import (
	"cmp"
	"context"
	"errors"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/sorting"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// A route in the kernel does not show that packets arrive: a router may lack the way on, and a cloud may drop foreign addresses.
// So each node connects to the address that another has among its pods. A refusal is an answer too.
const (
	reachInterval  = 2 * time.Second
	reachTimeout   = 2 * time.Second // it covers one lost packet
	reachBatch     = 16              // probes at once
	reachRecheck   = 30 * time.Second
	reachTolerance = 2 // failures in a row, of a prefix that has been reached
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
				n.recordReach(prefix, err == nil || errors.Is(err, syscall.ECONNREFUSED))
			})
		}
		if wg.Wait(); !retry.Sleep(ctx, reachInterval) {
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
	live, due := map[netip.Prefix]reach{}, []netip.Prefix{}
	for name, node := range n.nodes {
		for _, prefix := range node.Prefixes {
			if !node.Up || name == n.cfg.Node {
				continue
			}
			r := n.reached[prefix]
			if r.node != name {
				r = reach{node: name}
			}
			if live[prefix] = r; r.due.Before(time.Now()) {
				due = append(due, prefix)
			}
		}
	}
	n.reached = live
	sorting.Func(due, func(a, b netip.Prefix) int { return live[a].due.Compare(live[b].due) })
	probes := map[netip.Prefix]netip.AddrPort{}
	for _, prefix := range due[:min(len(due), reachBatch)] {
		probes[prefix] = netip.AddrPortFrom(addrOfSlot(prefix, 1), n.nodes[live[prefix].node].Port) // a port that firewalls let in
	}
	return probes
}

func (n *Network) recordReach(prefix netip.Prefix, answered bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch r := n.reached[prefix]; {
	case answered:
		n.reached[prefix] = reach{r.node, 0, time.Now().Add(reachRecheck)}
	case r.due.IsZero():
		n.reached[prefix] = reach{r.node, reachTolerance, time.Now()}
	default:
		n.reached[prefix] = reach{r.node, r.failures + 1, time.Now()}
	}
}

// Unreachable returns the names of the nodes that are up, and to whose pods this machine's packets do not get, sorted.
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

// ExplainUnserved returns a reason for each service that has problems. It leaves out the addresses that another node on this machine
// has taken first, and serves.
func (n *Network) ExplainUnserved(ctx context.Context, problems []proxy.Problem) map[string]string {
	reasons, shared := map[string]string{}, len(problems) > 0 && n.sharesMachine()
	// A node listens on single addresses. Where a spare one has the port free, no program listens on all of them.
	hash := crc32.ChecksumIEEE([]byte(n.cfg.Node))
	spare := netip.AddrFrom4([4]byte{127, 254, byte(hash >> 8), byte(hash)})
	for _, p := range problems {
		if shared && errors.Is(p.Err, syscall.EADDRINUSE) &&
			!errors.Is(tryListening(ctx, n.cfg.Network, netip.AddrPortFrom(spare, p.Addr.Port()), p.Protocol), syscall.EADDRINUSE) {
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
