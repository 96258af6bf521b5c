package nft

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// KernelVersion is the major and minor version of Linux.
type KernelVersion [2]int

// RunningKernel returns the version of this machine's Linux, or zero if it is unknown.
func RunningKernel() KernelVersion { return parseKernelRelease(kernelRelease()) }

func parseKernelRelease(release string) (v KernelVersion) {
	if _, err := fmt.Sscanf(release, "%d.%d", &v[0], &v[1]); err != nil {
		return KernelVersion{}
	}
	return v
}

// OlderThan reports whether v is known, and precedes w.
func (v KernelVersion) OlderThan(w KernelVersion) bool {
	return v != KernelVersion{} && slices.Compare(v[:], w[:]) < 0
}

// HostNeeds says what a table needs of its network namespace to have its effect. All tables need room in conntrack.
type HostNeeds struct {
	Kernel       KernelVersion // the oldest that has all features
	IPv4, IPv6   bool          // the families in use; neither: IPv4
	Forwarding   bool          // packets are forwarded, and no other table drops them
	BridgeFilter bool          // packets between pods on one bridge pass the IP hooks
	Ranges       bool          // interval sets of several fields match correctly; only its value in WatchHost counts
	Hairpin      bool          // a bridge sends a packet back to the pod that sent it

	// Input, if set, says what suffers when another table drops packets to the machine itself, and what to do.
	Input string
	// Marks are bytes that a rule compares if it is about our traffic, such as an address or the start of an
	// interface's name. Other programs' rules are not evaluated: a chain that leads to one with a mark is taken to
	// accept that traffic.
	Marks []string

	// Endpoints must be reachable from other machines, through the firewalls of other programs.
	Endpoints []HostEndpoint

	// HasPodIn reports whether a bridge's network has pods, so that the bridges of other programs cause no warning. If
	// it is nil, or the bridge has no address, any veth or tap port counts as a pod.
	HasPodIn func(netip.Prefix) bool

	// LinkProblems are those that the user has found with the links of its pods. They are reported with the others.
	LinkProblems []string
}

// HostEndpoint is where translated connections go.
type HostEndpoint struct {
	Proto uint8
	Addr  netip.AddrPort
}

// hostFacts is the state of a network namespace. Arrays are indexed by IPFamily.Index.
type hostFacts struct {
	release                      string // of the kernel
	mismatchesRanges             bool
	forwardingOff                [2]bool
	bridges                      []bridgeFacts
	drops, inputDrops            []droppingChain
	blockedEndpoints             []hostProblem
	conntrackCount, conntrackMax int
	unread                       error // why some of these are missing
}

// bridgeFacts describes a bridge that has veth or tap ports.
type bridgeFacts struct {
	name           string
	networks       []netip.Prefix
	filtered       [2]bool
	withoutHairpin bool // at least one of these ports
}

// droppingChain is another program's base chain that drops all that it does not accept.
type droppingChain struct {
	name     string // as nft takes it: "ip filter FORWARD"
	families [2]bool
}

// hostProblem is an unmet need. Its text stays the same while it lasts, so that it is logged once.
type hostProblem struct{ name, text string }

var (
	forwardingSysctls   = [2]string{"net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"}
	bridgeFilterSysctls = [2]string{"net.bridge.bridge-nf-call-iptables", "net.bridge.bridge-nf-call-ip6tables"}
)

// A router ignores router advertisements unless accept_ra is 2, so forwarding can cost a machine its routes.
var forwardingAdvice = [2]string{
	"set it to 1",
	"set it to 1, but first set accept_ra=2 on each interface that gets its default route from router advertisements",
}

const (
	conntrackMaxSysctl   = "net.netfilter.nf_conntrack_max"
	conntrackWarnPercent = 90
)

// findProblems returns the needs that the host does not meet.
func (n *HostNeeds) findProblems(h *hostFacts) (problems []hostProblem) {
	addf := func(name, format string, args ...any) {
		problems = append(problems, hostProblem{name, fmt.Sprintf(format, args...)})
	}

	if parseKernelRelease(h.release).OlderThan(n.Kernel) {
		addf("kernel", "Linux %s is older than %d.%d, and may ignore parts of the rules",
			h.release, n.Kernel[0], n.Kernel[1])
	}
	if h.mismatchesRanges {
		addf("ranges",
			"Linux %s lacks the fix for CVE-2024-57947, so it may refuse rules with ranges, "+
				"or apply them to other packets; update it",
			h.release)
	}

	// Only the address families in use matter. IPv4 is the default.
	used := [2]bool{n.IPv4 || !n.IPv6, n.IPv6}
	for i, name := range forwardingSysctls {
		if n.Forwarding && used[i] && h.forwardingOff[i] {
			addf(name, "is 0, so no packet is forwarded; %s", forwardingAdvice[i])
		}
	}

	// A packet must pass the base chains of all tables, so the chain of another program can drop it.
	for _, c := range h.drops {
		if n.Forwarding && (used[0] && c.families[0] || used[1] && c.families[1]) {
			addf("forward chain",
				"%s drops what it does not accept itself, whatever other tables allow; accept the traffic there too",
				c.name)
		}
	}

	problems = append(problems, h.blockedEndpoints...)
	for _, c := range h.inputDrops {
		if used[0] && c.families[0] || used[1] && c.families[1] {
			addf("input chain", "%s drops what it does not accept itself, %s", c.name, n.Input)
		}
	}

	for _, b := range h.bridges {
		// Skip the bridges whose networks contain no pod.
		if n.HasPodIn != nil && len(b.networks) > 0 && !slices.ContainsFunc(b.networks, n.HasPodIn) {
			continue
		}

		for i, name := range bridgeFilterSysctls {
			if n.BridgeFilter && used[i] && !b.filtered[i] {
				addf(name,
					"is off, so packets between pods on bridge %s bypass the rules; load br_netfilter and set it to 1",
					b.name)
			}
		}

		if n.Hairpin && b.withoutHairpin {
			addf("hairpin",
				"is off on a port of bridge %s, whose pod cannot reach itself through a service; turn it on", b.name)
		}
	}

	for _, text := range n.LinkProblems {
		addf("pod links", "%s", text)
	}

	if h.conntrackMax > 0 && 100*int64(h.conntrackCount) >= conntrackWarnPercent*int64(h.conntrackMax) {
		addf(conntrackMaxSysctl,
			"at least %d%% of its %d entries are in use, and a full table drops new connections; raise it",
			conntrackWarnPercent, h.conntrackMax)
	}
	if h.unread != nil {
		addf("unchecked", "%s", strings.ReplaceAll(h.unread.Error(), "\n", "; "))
	}

	return problems
}
