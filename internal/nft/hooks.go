package nft

// Table names and hook priorities of all packages that write nftables. They are in one place because they must fit
// together: first the destination is translated (proxy, PriorityDNAT), then the packet is filtered by its translated
// destination and original source (netpolicy and zones, PriorityPolicy), and last its source is translated (proxy and
// zones, PrioritySNAT).
//
// Connection tracking runs at -200 in prerouting and output, so all these chains see the connection's state. The kernel
// translates replies at -100 and 100 regardless of our rules.
const (
	// ProxyTable is the default table of service/proxy.
	ProxyTable = "clusterparts-proxy"
	// PolicyTable is the default table of netpolicy.
	PolicyTable = "clusterparts-policy"
	// ZonesTable is the default table of netpolicy/zones.
	ZonesTable = "clusterparts-zones"

	// PriorityRaw is where netpolicy drops forged packets, in prerouting: before connection tracking.
	PriorityRaw = -300
	// PriorityDNAT is where VIPs become endpoints, in prerouting and output. It is the kernel's dstnat.
	PriorityDNAT = -100
	// PriorityForward is where zones forward ports to inner hosts: after VIPs, before policy.
	PriorityForward = -90
	// PriorityInvalid is where the proxy drops packets of its endpoints that belong to no connection, in forward, input
	// and output, before policy.
	PriorityInvalid = -10
	// PriorityPolicy is where netpolicy and zones filter, in forward, input and output. It is the kernel's filter
	// priority, so in output it follows PriorityDNAT. A filter chain in prerouting would have to follow PriorityForward
	// too.
	PriorityPolicy = 0
	// PriorityPostPolicy is the last place to filter, in postrouting: after routing, before the source is translated.
	PriorityPostPolicy = 90
	// PriorityAffinity is where the proxy records a client's endpoint, in input and postrouting: after filtering, and
	// while the source is still the client's address.
	PriorityAffinity = 99
	// PrioritySNAT is where sources are masqueraded, in postrouting. It is the kernel's srcnat.
	PrioritySNAT = 100
)

// Bits of the conntrack mark. Each package reads and writes only its own bits. The low 16 bits are left to the host.
const (
	// MarkPolicyRevoked marks flows that netpolicy has revoked. Its rules reset or drop their packets.
	MarkPolicyRevoked uint32 = 1 << 31
	// MarkMasquerade is the proxy's bit, with which it marks the flows of removed endpoints.
	MarkMasquerade uint32 = 1 << 30
	// MarkZonesMasquerade marks flows that zones masquerades in postrouting.
	MarkZonesMasquerade uint32 = 1 << 29
	// MarkZonesRevoked marks flows that zones has revoked. It is a separate bit because each package deletes the
	// flows that have its bit and that it allows.
	MarkZonesRevoked uint32 = 1 << 28
	// MarkAll is all bits that clusterparts uses.
	MarkAll = MarkPolicyRevoked | MarkMasquerade | MarkZonesMasquerade | MarkZonesRevoked
)

// LogGroup is the nflog group of denied packets.
const LogGroup uint16 = 0x6370 // "cp"
