// Package zones is a firewall between parts of a network: a Linux host or gateway whose rules read as a short table.
//
// A zone is a set of interfaces, address prefixes and pods with one level of trust. Rules say which connections may be
// opened from one zone to another; all others are refused. This gateway has the internet on eth0, servers on dmz and
// users on lan:
//
//	fw, err := zones.Parse(`
//	zone       trust  members
//	external   0      eth0
//	perimeter  50     dmz
//	bastion    60     10.2.0.9 within:perimeter   # one of the servers
//	internal   100    lan
//
//	from       to         action      what
//	external   perimeter  accept      tcp/443
//	external   bastion    accept      tcp/22 limit:10/s log
//	bastion    internal   accept      tcp/22
//	internal   external   accept      all
//	internal   external   masquerade  all
//	internal   host       accept      tcp/22 ping
//	host       any        accept      all
//	`)
//
// So the internal zone can be reached only from the bastion. A firewall can also be written in Go ([New]) or JSON, and
// always prints as such a table.
//
// # Try it, then put it in force
//
// [Firewall.Allowed] returns the decision for a connection and the rule that made it; [Firewall.Explain] describes it
// in words:
//
//	d := fw.Allowed(zones.Packet{In: "eth0", Out: "lan", Src: client, Dst: server, Port: 22})
//	fmt.Println(d) // external > internal: drop: no rule
//
// An [Enforcer] makes the kernel enforce these decisions. An Enforcer needs CAP_NET_ADMIN and Linux 5.7 or later:
//
//	e, err := zones.Open(zones.Config{})
//	defer e.Close()
//	err = e.Apply(ctx, fw)
//
// The log and Stats.HostWarnings name the requirements that the host does not meet. Conntrack must have room. If a rule
// accepts connections through the machine, forwarding must be on, and no other table may drop these connections. If a
// zone selects pods, bridge-nf-call-iptables must be on. The settings of IPv6 are checked if the firewall names an IPv6
// address.
//
// The rules stay when the program ends, unless Config.OnClose says otherwise. A ruleset that was saved with "nft list
// ruleset" and loaded at boot is in force until the program runs again. Before you try this over SSH, add a rule that
// lets you connect to host. Established connections, including yours, continue unless Config.Cut is set. (If no rules
// tracked connections before, one between two other machines is evaluated by its next packet.) Outgoing connections of
// this machine need a rule too, like the last rule above.
//
// # Which zone
//
// Every packet has one source zone and one destination zone. This machine is in the zone host, whatever address it
// uses. Any other source or destination has
//
//  1. the zone of the pod that has the address, if a zone selects it (of several the first);
//  2. else the zone of the longest prefix that the address is in;
//  3. else the zone of the interface that the packet comes in or goes out by.
//
// Two zones cannot have the same member. Packets that arrive on an interface of no zone are dropped. So are spoofed
// packets, whose source zone neither has the input interface nor is within a zone that has it. A network behind another
// gateway that is reached through eth0 is therefore within external:
//
//	branch     80     10.3.0.0/16 within:external
//
// # What rules see
//
// Rules apply to the first packet of a connection, and the first matching rule decides. Replies, related ICMP errors
// and IPv6 neighbour discovery always pass. If no rule matches, the packet is rejected if its source zone is at least
// as trusted as its destination zone, and dropped silently otherwise. Replies to multicast requests, as in DHCPv6
// (udp/546), are not recognised as replies and need a rule to host. Traffic within a zone that is routed through this
// machine needs a rule too. This machine can always reach itself.
//
// Rules match the destination address after translation, and the port before it. So a port that a forward rule or
// another program publishes stays closed until a rule accepts it. These rules send external connections to this
// machine's port 8443 to port 443 of a server:
//
//	external   perimeter  forward     tcp/8443 to:10.2.0.5:443
//	external   perimeter  accept      tcp/8443
//
// A range of ports goes to the same ports or to others: with tcp/9000-9099 to:10.2.0.5:8000 port 9001 goes to 8001.
// When a forward rule changes, UDP flows move with their next datagram, and established connections keep their target.
package zones
