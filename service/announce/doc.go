// Package announce attracts the traffic for load-balancer addresses to a node, by ARP and Neighbor Discovery. Such an
// address is assigned to no interface, and one node at a time answers for it.
//
// An [Announcer] answers neighbours' requests for an address with the MAC of the interface that received them, so
// routers and clients on the same network send the address's traffic to this node. Delivering the traffic is up to the
// data plane, such as service/proxy.
//
//	a, err := announce.Open(announce.Config{})
//	...
//	defer a.Close()
//	err = a.Set(ctx, addrs) // all addresses that this node answers for, from now on
//
// # Choosing the node
//
// The application chooses, by calling Set on that node. If the nodes share a raftstore, an elected leader can announce
// all addresses:
//
//	g.Go(func() error {
//		return store.Lead(ctx, "/announce", nil, func(ctx context.Context, _ *raftstore.Held) error {
//			defer a.Set(context.WithoutCancel(ctx), nil) // stop when leadership ends
//			if err := a.Set(ctx, addrs); err != nil {
//				return err
//			}
//			<-ctx.Done()
//			return nil
//		})
//	})
//
// One election for each address ("/announce/203.0.113.7") spreads the addresses over the nodes. A node that is cut off
// from the store stops when its lease expires, before another node can be elected.
//
// If a service's ExternalPolicy is Local, a node without local endpoints drops its traffic. A node should then campaign
// only while Service.For, with clusterparts.FromOutside, returns Serve.
//
// # Moving an address
//
// A node announces a new address at once, and four more times at intervals of a second: by a gratuitous ARP request and
// reply, or by an unsolicited neighbour advertisement with the override flag. Set returns after the first announcement.
// The old node only has to stop, before or after that: its proxy serves the traffic until the new node announces.
// Existing connections break when the address moves, because the new node has no state for them.
//
// No address is added to an interface, so a process that dies stops answering and leaves nothing behind.
//
// # Without an election
//
// While the store has no majority, no node is elected. To keep the addresses answered, call [Announcer.SetStandby] on
// each node that could serve them, before Set removes them. The nodes then settle on the link which of them answers:
// the node that has an address keeps it, and another node takes over within 5 s of its last answer. A node that has the
// address by Set always wins. This needs nodes that receive each other's ARP and Neighbor Discovery.
//
// # Conflicts
//
// If another machine claims an address that this machine answers for, [Config].Notify is called and Stats counts the
// conflict. The Announcer neither defends the address nor gives it up: it answers requests until Set removes the
// address.
//
// # Requirements and limits
//
// On a machine that routes IPv6, give the process CAP_NET_ADMIN, so that it can clear the kernel's neighbour cache.
// Otherwise the kernel may redirect clients to the former holder of an address.
//
// The package needs Linux, CAP_NET_RAW in the network namespace, and Ethernet, which includes bridges, bonds, VLANs and
// veth. An Announcer follows interfaces as they appear, disappear, or change their MAC or subnets, and announces again
// after a loss of carrier.
//
// The addresses must not be assigned to an interface of any node, or the kernel would answer for them itself. The
// exception is a program that listens on them, such as service/proxy in Userspace mode. In that case, put the addresses
// on the loopback interface of every node, and set net.ipv4.conf.all.arp_ignore to 1 and arp_announce to 2. Without
// arp_announce, a node that still sends from an address that has moved would reclaim it with its next ARP request.
//
// Pings to the addresses are not answered. An address outside the machine's subnets is answered for only if
// Config.Interfaces names the interface, and a router must then route it onto that link.
//
// Each IPv6 address needs a multicast group, which addresses with the same last 24 bits share. net.core.optmem_max
// limits the groups of a socket: to 2,340 with the default of 128 KiB, and to about 360 with the 20 KiB of older
// kernels. Stats.Unjoined counts the groups beyond that.
package announce
