// Package loadbalancer gives the services of type LoadBalancer their addresses. It is an addon of package cluster:
//
//	cfg.Addons = append(cfg.Addons, loadbalancer.Addon(loadbalancer.Config{
//		Pool: []netip.Prefix{netip.MustParsePrefix("192.168.0.240/28")},
//	}))
//
// An address from a pool is announced by one live node, through ARP and Neighbor Discovery, and that node's proxy takes
// its traffic to the endpoints. Another node takes over when that node shuts down, or has died or been cut off for the
// length of a lease. Connections through the old node break then. A [Provider] gets the addresses elsewhere, such as
// from a cloud. With Config.OnNodes, services get the nodes' own addresses.
//
// A node that has lost touch with the cluster answers for the addresses that it can serve and that no other machine
// answers for. So the addresses stay reachable without a majority.
//
// The addresses appear in Service.LoadBalancerIPs. [Statuses] also says which node announces them, or why there are
// none. https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/networking.md is the guide.
package loadbalancer
