package proxy

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
)

// dataPlane forwards traffic, by nftables or in userspace. It knows only frontends, whose endpoints are already chosen,
// and no two services share a frontend. Proxy calls its methods one at a time, except readCounters, addStats and
// listProblems.
type dataPlane interface {
	// applyChange returns when c is in effect for new connections. After an error nothing has changed, and the change
	// may be retried.
	applyChange(ctx context.Context, c change) error

	// readCounters returns the connections (TCP, SCTP) or flows (UDP) that clients have started, by frontend.
	readCounters(ctx context.Context) (map[frontendKey]uint64, error)

	// findDrift compares the actual state with the given frontends, and changes nothing.
	findDrift(ctx context.Context, all []frontend) ([]Drift, error)

	// wasAdopted reports whether an earlier process left this frontend with one of f's endpoints. Before the first full
	// sync, that identifies the service that owned it.
	wasAdopted(f *frontend) bool

	// localAddrChecker returns a function, valid for one change, that reports local and broadcast addresses that the
	// plane must not capture.
	localAddrChecker() func(netip.Addr) bool

	// localAddrsVersion returns a number that grows whenever an address may have become local.
	localAddrsVersion() uint64

	// addStats fills in the plane's own counters.
	addStats(*Stats)

	// listProblems returns the frontends that the plane has accepted and does not serve.
	listProblems() []Problem

	// close joins the plane's goroutines and closes its sockets. Config.OnClose decides about its rules.
	close() error
}

// lockFunc is Proxy.lockChanges. A plane that works in the background uses it to exclude calls of its methods.
type lockFunc func(context.Context) (_ context.Context, unlock func(), err error)

// change is a change to the set of frontends. No key is in both set and removed.
type change struct {
	set     []frontend // new or changed, in any order
	removed []frontendKey

	// fullSync means that the frontends are complete after this change. The plane removes everything else, including
	// what an earlier process left, and restores what is missing. It removes nothing adopted before the first full
	// sync.
	fullSync bool

	// all returns all frontends after the change, sorted by key. It is expensive.
	all func() []frontend
}

// frontendKey is an address and port that clients connect to.
type frontendKey struct {
	proto clusterparts.Protocol // TCP, UDP or SCTP, never empty
	addr  netip.AddrPort        // never an IPv4 address in IPv6 form

	// outside marks the variant for external clients, which exists only if they are served differently.
	outside bool
}

// frontend is a frontendKey with the handling of its traffic. It is immutable, and shared by the Proxy and its plane.
type frontend struct {
	frontendKey
	service string // key of the service
	port    string // name of the service port

	targets   []target             // take new connections, by weight; sorted by address, without duplicates
	verdict   clusterparts.Verdict // Drop or Reject, if there are no targets
	field     string               // the service's field that the address is from
	published bool                 // not a VIP: an external IP, load-balancer address or node port
	foreign   bool                 // another proxy serves it within Config.VIPs, so its traffic passes untouched
	sources   []netip.Prefix       // allowed sources, disjoint and sorted; nil allows all

	byClient      bool // Extra.ByClient
	proxyProtocol bool // Extra.ProxyProtocol

	affinity time.Duration // session affinity timeout, from a client's last new connection; 0 for none

	// held lists the endpoints that only a new suspicion keeps from being targets. They still take the clients that
	// have affinity to them. It is set only with affinity.
	held []target

	// serving lists, sorted, the endpoints that may still have flows, whether or not they take new ones. A flow to any
	// other is stale. It is set for UDP, and for TCP with Config.ResetRemoved; see servingEndpoints.
	serving []netip.AddrPort
}

// targetsAndHeld returns the endpoints that a new connection may reach, sorted by address.
func (f *frontend) targetsAndHeld() []target {
	if len(f.held) == 0 {
		return f.targets
	}
	return sortTargets(slices.Concat(f.targets, f.held))
}

// keepsFlowsTo reports whether an endpoint is in f.serving.
func (f *frontend) keepsFlowsTo(endpoint netip.AddrPort) bool { return hasSorted(f.serving, endpoint) }

func hasSorted(sorted []netip.AddrPort, a netip.AddrPort) bool {
	_, has := slices.BinarySearchFunc(sorted, a, netip.AddrPort.Compare)
	return has
}

// target is an endpoint of a frontend.
type target struct {
	addr   netip.AddrPort // of the frontend's family
	weight uint8          // 1 to 100
	local  bool           // it is on this node, or the node is not known
	pod    string         // namespace/name, if the endpoint is a pod

	// mayBeRemote means that a local target is masqueraded like one on another node, since it names no node.
	mayBeRemote bool
}

func compareFrontendKeys(a, b frontendKey) int {
	if c := a.addr.Compare(b.addr); c != 0 {
		return c
	}

	switch {
	case a.proto < b.proto:
		return -1
	case a.proto > b.proto:
		return 1
	case a.outside == b.outside:
		return 0
	case b.outside:
		return -1
	}

	return 1
}

func (k frontendKey) String() string {
	if k.outside {
		return fmt.Sprintf("%s %s from outside", k.proto, k.addr)
	}
	return fmt.Sprintf("%s %s", k.proto, k.addr)
}
