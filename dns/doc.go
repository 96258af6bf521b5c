// Package dns is an embeddable DNS server, for service discovery in a cluster. The server serves the names of services
// and endpoints according to Kubernetes' DNS specification (kubernetes/dns, docs/specification.md, schema 1.1.0) and
// static records, and forwards other queries.
//
// The package is built on miekg/dns, which encodes messages and parses zone files. It adds zones that change while they
// are served, a server with a fast path for common queries, and a caching forwarder.
//
// A [Zone] holds the names under one origin. There is no cache in front of a zone, so a query that arrives after a
// change has returned always sees that change. Until the zone is synced (by Sync, Apply or Load), it responds with
// SERVFAIL for unknown names, never NXDOMAIN.
//
// A [Server] listens on UDP and TCP, and routes each query by the longest matching suffix:
//
//	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "cluster.local."})
//	…
//	srv, err := dns.Open(dns.Config{
//		Listen: []string{"127.0.0.1:53"},
//		Routes: map[string]dns.Source{"cluster.local.": zone},
//	})
//	…
//	defer srv.Close()
//	return zone.Follow(ctx, tracker.Watch)
//
// A zone also works without services. Set, Delete and Load manage static records; after Set, call Sync(0) to declare
// the zone complete. To serve names for namespaces and pods as well, follow all three kinds with [clusterparts.Follow].
//
// A [Forwarder] forwards queries to upstream resolvers, over UDP, TCP or TLS, and caches the responses. The Forwarder
// takes the resolvers from a list, of which it prefers the fastest, or from a resolv.conf file, whose order it follows
// as the host does; see [UpstreamOrder]. Each route can have its own Forwarder:
//
//	Routes: map[string]dns.Source{"cluster.local.": zone, "corp.test.": corp, ".": world},
//	Recursion: []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}, // the pods; by default no client is allowed
//
// Config.Hosts overrides single names, and leaves the names below them to their routes. [Server.SetRoutes] and
// [Server.SetHosts] change both while the server runs.
//
// [Custom] routes queries to the application's own code, and [Server.Resolve] answers queries that arrive over another
// transport, such as HTTPS. Package adapter does both for github.com/miekg/dns.
//
// # Names
//
// A zone with the origin o serves:
//
//	web.shop.svc.o                 A, AAAA   the service's VIPs, or the ready endpoints of a headless service
//	db-0.db.shop.svc.o             A, AAAA   a ready endpoint, by its hostname or else as 10-1-2-3
//	_http._tcp.web.shop.svc.o      SRV       a named port, with the targets' addresses as additional records;
//	                                         web.shop.svc.o has all named ports
//	4.3.2.10.in-addr.arpa.         PTR       the service of a VIP, or the names of an endpoint
//	alias.shop.svc.o               CNAME     an ExternalName service, with the target's records from a zone or
//	                                         a Forwarder
//	10-1-2-3.shop.pod.o            A, AAAA   a pod, if ZoneConfig.Pods is set
//	west.pin._zone.db.shop.svc.o   A, AAAA   the endpoints of a headless service in a topology zone; "prefer"
//	                                         instead of "pin" falls back to all endpoints
//	ns.dns.o                       A, AAAA   the name server: its listen addresses or, for a wildcard, the address
//	                                         that leads to the client. Behind a VIP, set a static record instead
//	dns-version.o                  TXT       "1.1.0"
//
// [Zone.Search] resolves short names on the server, with one query instead of several.
//
// With ZoneConfig.Fetch, a zone holds only some namespaces, and a query for another namespace waits while the program
// fetches that namespace.
//
// # Access control
//
// Config.Clients limits who may send queries, and Config.Recursion who may use forwarders. Config.View restricts a
// client to some namespaces; the other namespaces do not exist for that client, not even through CNAMEs or reverse
// names. A View can also limit the names that are forwarded. Config.Answered lets a firewall allow external
// addresses before the client learns them. Config.RateLimit mitigates reflection attacks.
//
// # Cost
//
// For each address, a server has one UDP socket and one goroutine per processor, regardless of load. A server has one
// more goroutine per TCP connection. An ordinary query for a service, or for a name's static A or AAAA records,
// allocates nothing and takes no lock. A zone needs up to 64 bytes per endpoint. A forwarder has four UDP sockets per
// upstream and no goroutine per query; a cache hit allocates nothing.
package dns
