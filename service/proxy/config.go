package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Mode selects the data plane of a Proxy.
type Mode uint8

// The modes.
const (
	Auto      Mode = iota // NFTables if available, otherwise Userspace
	NFTables              // kernel rules; needs Linux and CAP_NET_ADMIN in the network namespace
	Userspace             // listeners that relay traffic; the VIPs must be local addresses
)

func (m Mode) String() string {
	switch m {
	case Auto:
		return "auto"
	case NFTables:
		return "nftables"
	case Userspace:
		return "userspace"
	}
	return "mode(?)"
}

// OnClose says what Close does with rules in the kernel.
type OnClose uint8

// The values of OnClose.
const (
	Remove OnClose = iota // delete the rules
	Keep                  // leave the rules for the next Open with the same Table to adopt
)

// Config configures a Proxy. The zero value works. Fields that are only for NFTables are an error with Mode Userspace,
// and are ignored if Auto falls back to Userspace.
type Config struct {
	// Mode selects the data plane. Default Auto; Proxy.Mode reports the result. With a NetNS, Auto never falls back to
	// Userspace, whose sockets would be in the wrong namespace.
	Mode Mode

	// Node is the name of this node, as in Endpoint.Node. If Node is empty, the default, every endpoint is treated as
	// possibly local, and none is preferred or required for being on this node. See the package comment for endpoints
	// that name no node.
	Node string
	// Zone is this node's topology zone. Default empty: none.
	Zone string

	// NodeAddrs are the local addresses at which node ports are served. Default: none, so node ports are not served.
	// Loopback addresses are always served in userspace, for TCP and UDP.
	NodeAddrs []netip.Addr
	// External lists the ranges in which the services' external IPs are served. Default: none, because anyone who can
	// write a service could otherwise hijack any address (CVE-2020-8554). Load-balancer addresses come from a service's
	// status and are always served.
	External []netip.Prefix
	// VIPs are the ranges from which virtual IPs are allocated, usually the ranges of a service.Pool. A service with a
	// VIP elsewhere is rejected, because it could hijack any address. Traffic to unused addresses in these ranges is
	// rejected at once instead of leaving the machine, and the kernel needs a fifth less memory. Default: none, which
	// allows any VIP that is neither a special nor a local address. The field applies only to NFTables.
	VIPs []netip.Prefix
	// Inside lists the pod networks, like kube-proxy's cluster CIDR. Traffic from elsewhere to an external IP, a
	// load-balancer address or a node port is external: the service's ExternalPolicy applies, and the traffic is
	// masqueraded if its endpoint is on another node. Default: none, so all traffic except the node's own is external.
	// A family without prefixes has that default.
	Inside []netip.Prefix

	// NetNS is the path of the network namespace to work in (/run/netns/x, /proc/self/fd/7). Default empty: the
	// namespace of the thread that calls Open. Only for NFTables; Userspace has Network.
	NetNS string
	// Table is the name of the nftables table (family inet), 1 to 100 letters, digits, '-' and '_'; the table belongs
	// to one Proxy at a time. Default "clusterparts-proxy". Only for NFTables.
	Table string
	// VerifyEvery is the interval, at least 1 s, at which the kernel's table is read back and changes by other programs
	// are repaired. A missing table, as after "nft flush ruleset", is restored within a second or two. A negative value
	// disables both. Default 5 minutes. Only for NFTables.
	VerifyEvery time.Duration
	// OnClose says whether rules survive the Proxy. Default Remove. Keep is only for NFTables.
	OnClose OnClose
	// RaiseCloseWait makes Open raise net.netfilter.nf_conntrack_tcp_timeout_close_wait, a setting of the whole network
	// namespace, from the kernel's default of a minute to an hour, as kube-proxy does. Otherwise a client that has
	// half-closed its connection gets no response that follows a silent minute. Any other value is left alone, and
	// Close does not restore the setting. Default false: Open logs the problem. The field applies only to NFTables.
	RaiseCloseWait bool

	// ResetRemoved resets the TCP connections to an endpoint once the endpoint is removed from its service, or the
	// service or its port is. Connections to an endpoint that is unready or terminating are never reset. In NFTables
	// mode the resets follow shortly after the change; they also cover what was removed while no Proxy ran, and reach
	// a client that sends nothing only if the process has CAP_NET_RAW. Default false: connections stay, and hang if
	// their endpoint's machine is gone.
	ResetRemoved bool

	// Admit is called before the Userspace mode relays a connection or UDP flow; an error rejects the connection or
	// flow. Admit is called concurrently, and blocks only that connection. The ctx is cancelled when the Proxy closes
	// or the client closes its side of the connection (for UDP: when the service is deleted, or after a minute).
	// Default nil: all are relayed. NFTables does not call Admit; netpolicy's own rules decide there.
	Admit func(context.Context, Flow) error
	// ClientAddress makes the Userspace mode dial endpoints from the client's address if that address is local, as all
	// of 127.0.0.0/8 is, so that endpoints see the real client. Default false: the system chooses the source. NFTables
	// preserves the client's address regardless.
	ClientAddress bool
	// Extra returns the options of a service that Kubernetes has no field for. Extra is called whenever a service is
	// set, and must return the same result for the same service. Default nil: no options.
	Extra func(*clusterparts.Service) Extra
	// Network is where the Userspace mode listens and dials, and where the NFTables mode serves health checks and
	// loopback node ports. Default nil: the operating system's network. With a NetNS, those two features require a
	// Network.
	Network clusterparts.Network

	// Logger gets the chosen mode, rejected services and repairs. Default: no logging.
	Logger *slog.Logger
}

// Extra holds per-service options that are not fields of a Service.
type Extra struct {
	// ByClient chooses the endpoint by a consistent hash of the client's address instead of at random. A client returns
	// to the same endpoint without any per-client state, and a change moves only the share of the endpoint that is
	// added or removed. Different nodes may choose differently. In the kernel, an endpoint that returns gets its
	// clients back if nothing else has changed meanwhile and there was no restart or Apply. Up to 160 endpoints of
	// equal weight get within 1 % of their share of addresses; beyond that, see Stats.Imbalance. In the kernel a
	// frontend then takes 256 to 16,384 slots of about 100 bytes, 100 or more for each endpoint. Session affinity takes
	// precedence.
	ByClient bool
	// ProxyProtocol starts each connection to an endpoint with a PROXY protocol (version 2) header that has the
	// client's address. The endpoints must expect the header. The option applies only to TCP in the Userspace mode; the
	// kernel preserves the client's address itself.
	ProxyProtocol bool
}

func (c *Config) extraFor(s *clusterparts.Service) Extra {
	if c.Extra == nil {
		return Extra{}
	}
	return c.Extra(s)
}

// Flow is a connection, or the first packet of a UDP flow, that Admit decides about.
type Flow struct {
	Protocol clusterparts.Protocol
	Client   netip.AddrPort
	VIP      netip.AddrPort // the address that the client connected to
	Endpoint netip.AddrPort // the chosen endpoint
	Service  string         // namespace/name
	Pod      string         // namespace/name of the endpoint's pod, if it has one
}

func (c Config) validate() error {
	errs := validation.FieldErrors{Object: "proxy.Config"}
	if c.Mode > Userspace {
		errs.Add("Mode", "must be Auto, NFTables or Userspace")
	}
	if c.OnClose > Keep {
		errs.Add("OnClose", "must be Remove or Keep")
	}

	for _, f := range [...]struct {
		path   string
		given  bool
		reason string
	}{
		{"NetNS", c.NetNS != "", "must be empty in Userspace mode: use Network instead"},
		{"VIPs", len(c.VIPs) > 0, "must be empty in Userspace mode: it receives only traffic to its listeners"},
		{"Table", c.Table != "", "must be empty in Userspace mode: it has no nftables table"},
		{"VerifyEvery", c.VerifyEvery != 0, "must be 0 in Userspace mode: it has no nftables table, and retries missing listeners every second"},
		{"OnClose", c.OnClose == Keep, "must be Remove in Userspace mode: its listeners end with the process"},
	} {
		if c.Mode == Userspace && f.given {
			errs.Add(f.path, f.reason)
		}
	}

	if c.Mode != Userspace && c.NetNS != "" {
		if _, err := os.Stat(c.NetNS); err != nil {
			errs.Add("NetNS", "no network namespace: "+err.Error())
		}
	}

	for i, a := range c.NodeAddrs {
		if !a.IsValid() || a.IsUnspecified() || a.IsMulticast() || a.Zone() != "" {
			errs.Add(fmt.Sprintf("NodeAddrs[%d]", i), "must be a unicast address")
		} else if a.IsLoopback() && c.NetNS != "" && c.Network == nil {
			errs.Add(fmt.Sprintf("NodeAddrs[%d]", i), "a loopback address in a NetNS needs its Network")
		}
	}

	for name, list := range map[string][]netip.Prefix{"External": c.External, "Inside": c.Inside, "VIPs": c.VIPs} {
		for i, p := range list {
			if !p.IsValid() {
				errs.Add(fmt.Sprintf("%s[%d]", name, i), "must be a prefix")
			}
		}
	}

	if c.VerifyEvery > 0 && c.VerifyEvery < time.Second {
		errs.Add("VerifyEvery", fmt.Sprintf("%v is below 1 s", c.VerifyEvery))
	}
	if c.Table != "" && !nft.ValidTableName(c.Table) {
		errs.Add("Table", "must be 1 to 100 letters, digits, '-' and '_'")
	}

	return errs.Err()
}
