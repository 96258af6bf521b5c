// Package rules defines the parts of the proxy's nftables table that do not depend on the services: its sets, its base
// chains, and the chains that classes of frontends share. It does no I/O.
//
// A frontend is (VIP . protocol . port), an endpoint (address . port). Each IP family has these sets. Their names, like
// those of chains and rules, are stored in the kernel: a process adopts only a table whose names it knows.
//
//	ports     every frontend, with a counter
//	services  frontend with endpoints -> class, and the port and addresses of the inline slots 0 to 2
//	slots     (frontend . slot) -> endpoint, from slot 3 on, or from slot 1 on if the ports differ
//	refused   frontends without endpoints
//	members   (frontend . endpoint) -> endpoint ID, for frontends with session affinity
//	seats     endpoint ID -> endpoint
//	vips      VIPs that are not in virtual
//	virtual   ranges of VIPs
//	hairpin   (address . address) of each local endpoint
//	published frontends whose address is not a VIP
//	inside    pod networks
//	ranged    frontends with source ranges
//	ranges    (frontend . allowed sources)
//	keeps     frontend -> the class for its affinity timeout, and the frontend's ID
//	foreign   frontends within virtual that another proxy serves
//	unplaced  (frontend . address) of endpoints that are in hairpin, but may be on another machine
//	affinity  (hash of the client . frontend ID) -> endpoint ID; written by the rules
//
// The first six exist a second time, with the suffix "out", for frontends that give external clients other endpoints.
// The set known4out or known6out lists these frontends. Both families share two verdict maps:
//
//	classes   class -> goto the chain that picks one of N slots
//	keepers   class -> goto the chain that writes to affinity
//
// There are no other verdict maps, and classes has just one element for each number of slots in use, because the kernel
// walks a whole verdict map when one of its elements changes.
//
// The first packet of a connection finds its class in services. The class's chain draws a slot and looks it up in
// slots; if it is not there, the chain uses an inline slot. So if a change between the two lookups removes the slot,
// the packet still reaches an existing endpoint. A lookup can even miss an element that is being replaced, so each
// lookup in services is tried twice. A packet for a frontend in ports that finds no endpoint is dropped, and the client
// retransmits it. No packet for a VIP leaves untranslated, because the client's retries would follow its conntrack
// entry.
//
// With session affinity, the chain first looks up the client in affinity. The endpoint ID there, a digest of frontend
// and endpoint, is valid only while it is in seats. Removing an endpoint thus invalidates its clients' entries in the
// same transaction, without a search. The endpoint of each new connection is recorded after translation, however it was
// chosen.
package rules
