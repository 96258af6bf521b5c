// Package proxy forwards the traffic for services' virtual IPs (VIPs) to their endpoints, as kube-proxy does.
//
// The package is built on google/nftables, which encodes rules for the kernel. It adds the rules for services, their
// incremental updates and their repair, and a proxy in user space.
//
// A [Proxy] takes services with their endpoint slices, as a service.Tracker publishes them, and has two modes. In the
// NFTables mode, the Proxy writes nftables rules and the kernel forwards the traffic:
//
//	p, err := proxy.Open(proxy.Config{
//		Mode:    proxy.NFTables,
//		Node:    "n1",
//		VIPs:    []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16")},
//		Inside:  []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}, // the pods
//		OnClose: proxy.Keep,                                             // the rules outlast a restart
//	})
//	...
//	defer p.Close()
//	g.Go(func() error { return p.Follow(ctx, tracker.Watch) })
//
// In the Userspace mode, the Proxy listens on the addresses and relays the traffic, which requires the addresses to be
// local. The default, Auto, falls back to that mode on other systems or without the privilege, and [Proxy.Mode] reports
// the choice. If all clients are Go programs, use a [Dialer] instead, which needs no privileges, and for HTTP a
// [Transport]. With DialerConfig.Fetch, a Dialer holds only some namespaces and asks for other namespaces when they are
// dialled.
//
// # Load balancing
//
// A frontend is one address, port and protocol of a service: IPv4 or IPv6; TCP, UDP or, in the kernel, SCTP. The
// endpoints of a frontend are chosen by clusterparts.Service.For, from readiness, traffic policy and topology hints.
// New connections are spread over the endpoints at random in proportion to their weights. The shares are exact if the
// sum of the weights, divided by their greatest common divisor, is at most 4,096.
//
// Without endpoints, connections are rejected (TCP reset, ICMP port unreachable), or dropped if InternalPolicy is Local
// and other nodes have endpoints. Traffic to other ports of a VIP is rejected too.
//
// When an endpoint becomes unready or is removed, its TCP connections stay; Config.ResetRemoved resets those of a
// removed endpoint. Its UDP flows end, so that the client's next packet reaches another endpoint, unless it serves
// while it terminates. Attempts to connect that it has not answered go to another endpoint within about a second. The
// Userspace mode and the Dialer also avoid an endpoint that has let an attempt time out, until it responds again.
//
// Endpoints see the client's address, with three exceptions for VIPs: an endpoint that reaches itself (hairpin), the
// node's own connections, and clients outside Config.Inside whose endpoint is on another node. An endpoint that
// names no node may be any machine, so it counts as on another node. Without Config.Node that applies only if the
// endpoint is no pod and is outside Config.Inside, and if ExternalPolicy is not Local.
//
// # Changes
//
// Set, Delete and Apply return when the change is in effect for new connections. A change is atomic: a packet sees
// either the old or the new rules, and no connection attempt fails because of it. In the kernel, the cost of a change
// depends only on what changed: 20 to 100 µs for an endpoint, with 30,000 services as with ten.
//
// A Proxy adopts the table that an earlier Proxy left, with Config.OnClose Keep or by being killed. Traffic keeps
// flowing, and Set replaces the entries of its services. Nothing is removed until there is a complete snapshot: the
// first Apply, or the first Synced that Follow sees. Then only the difference is written.
//
// If two services want the same address and port, the present owner keeps it. A new Proxy takes as the owner the
// service whose endpoints are in the adopted table; failing that, as in the Userspace mode, the first service.
//
// Apply also reads the kernel's table back and repairs it, as does a background check every Config.VerifyEvery. Verify
// only reports differences. [Rules] prints the table without installing it, on any system.
//
// # External traffic
//
// Services are also served at their load-balancer addresses, at the external IPs that Config.External allows, and at
// their node ports on Config.NodeAddrs. For clients outside Config.Inside the service's ExternalPolicy applies. With
// Local, only this node's endpoints are used and see the client's address; if the node has no endpoints, the traffic is
// dropped. With Cluster, all endpoints are used, and the endpoints on other nodes see this node's address. SourceRanges
// restrict the clients of load-balancer addresses, as does the older annotation. A family without a range is closed,
// unless a range is /0. A service's HealthCheckNodePort reports whether this node has endpoints in the
// family of the address that is asked.
//
// # Limits
//
// A service with settings that are unsupported, or that Config does not enable, is accepted without them, so that its
// VIPs still work. Stats.Unserved counts such a service, and the service is logged once.
//
// In the NFTables mode a VIP captures all traffic to its address, on any port. A service is therefore rejected if a VIP
// is a loopback, link-local, or the limited broadcast address, or is outside Config.VIPs when that is set. Without
// Config.VIPs, a VIP is withheld while it is a local address, and the rest of the service works. The proxy takes about
// a second to notice that the machine has gained or lost the address.
//
// A service with the label clusterparts.LabelServiceProxyName is left to the other proxy. If its VIPs are in
// Config.VIPs, pass the service to this Proxy too: only the ports of known services are exempt from rejection there.
//
// With session affinity, a client address returns to its endpoint for Service.Affinity after its last new connection to
// the same frontend, as long as that endpoint takes new connections. The NFTables mode remembers 1,048,576 clients per
// address family, also across a restart that keeps the table. The Userspace mode remembers 65,536 per frontend.
//
// # Requirements of the NFTables mode
//
// The mode needs CAP_NET_ADMIN in the network namespace, and nf_tables with NAT (Linux 5.9 or later). Kernels before
// 6.17 may drop the first packet of a connection that coincides with a change; the client retransmits it. The host must
// enable forwarding (net.ipv4.ip_forward). The node's own connections need a route that covers the VIPs, such as a
// default route, which determines only their initial source address.
//
// Open has the kernel check every kind of rule that the proxy uses. The minimum kernel version follows from those
// rules; the oldest tested is 5.10. Open also checks forwarding, other tables that drop forwarded packets, bridges with
// pods (br_netfilter, hairpin) and the free capacity of conntrack, and repeats that every 30 s. The check also follows
// a connection to each local endpoint through the input, forward and raw chains of other programs. Problems are logged
// and listed in Stats.HostWarnings. The kernel routes no other machine's or pod's packets to an endpoint at a loopback
// address; [Proxy.Problems] lists such a service.
//
// The rules drop packets from local endpoints and Config.Inside that conntrack finds invalid, apart from handshakes and
// ICMP, because a client would answer them with a reset. If routes are asymmetric, set
// net.netfilter.nf_conntrack_tcp_be_liberal to 1: the next Open or Apply then omits these rules, as kube-proxy does.
//
// # Requirements of the Userspace mode
//
// The services' addresses must be local, as all of 127.0.0.0/8 is except on macOS, or be added to an interface. Ports
// below 1024 may need a privilege. A frontend that cannot be listened on does not affect the others. Such a frontend is
// retried every second (less often if there are thousands), counted in Stats.Missing and reported by Verify. SCTP is
// not supported.
//
// Endpoints see an address of this machine or, with Config.ClientAddress, the client's address if that address is
// local. A connection that is not allowed or has no endpoint is accepted and reset at once, even where the kernel's
// rules would drop it.
package proxy
